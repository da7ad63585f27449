"""Feed the decoders of test_decoders.py with bytes that reach ever more of their code: `make fuzz`.

Inputs that reached something new are kept in build/fuzz and are where the next run starts.
"""

import argparse
import contextlib
import io
import logging
import os
import subprocess
import sys
from pathlib import Path

import atheris

with (
    contextlib.redirect_stderr(io.StringIO()),  # a line for each module
    atheris.instrument_imports(include=["serfd", "plugins"]),
):
    from tests.decoders import DECODERS

KEPT = Path(__file__).parents[1] / "build/fuzz"
INPUT_MAX = 4096
"""Bytes of an input."""


def main() -> int:
    """Fuzz one decoder, or each in a process of its own; return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("decoder", nargs="?", choices=[[], *DECODERS], default=[])
    parser.add_argument("input", nargs="?", type=Path, help="only decode this file")
    parser.add_argument("--minutes", type=float, default=10.0, help="for all decoders together")
    args = parser.parse_args()
    if args.input:
        DECODERS[args.decoder].decode(args.input.read_bytes())
    elif args.decoder:
        _fuzz(args.decoder, int(60 * args.minutes))
    else:
        minutes = args.minutes / len(DECODERS)
        command = [sys.executable, "-m", "tests.fuzz", "--minutes", str(minutes)]
        failed = [name for name in DECODERS if subprocess.run([*command, name]).returncode]
        if failed:
            print(f"Failed: {', '.join(failed)}. The inputs are in {KEPT}; to repeat one:")
            print("  .venv/bin/python -m tests.fuzz DECODER FILE")
            return 1
    return 0


def _fuzz(name: str, seconds: int) -> None:
    """Fuzz one decoder. This ends the process: with an error at the first bug."""
    decoder, corpus = DECODERS[name], KEPT / name
    corpus.mkdir(parents=True, exist_ok=True)
    for number, seed in enumerate(decoder.seeds):
        (corpus / f"seed-{number}").write_bytes(seed)
    print(f"\n{name}", flush=True)
    # Log lines are formatted, but not shown.
    logging.basicConfig(level=logging.DEBUG, stream=open(os.devnull, "w"))  # noqa: SIM115
    options = [
        f"-max_total_time={seconds}", f"-max_len={INPUT_MAX}", f"-artifact_prefix={KEPT}/{name}-",
        "-timeout=20", "-verbosity=0", "-print_final_stats=1",
    ]  # fmt: skip
    atheris.Setup([sys.argv[0], *options, str(corpus)], decoder.decode)
    atheris.Fuzz()


if __name__ == "__main__":
    sys.exit(main())

"""Where the second week's `push` stops, by the tags of real daemons.

Scripts stand in for SSH and rsync. `make test-site` runs it with those, and with `apply`.
"""

import os
import subprocess
from pathlib import Path

import pytest

from tests.end_to_end.processes import LIMIT, LOCAL, SERFCTL

PUSH = Path(__file__).parents[2] / "conf/examples/second-week/push"


@pytest.fixture
def push(agents, tmp_path):
    """Return a function that pushes to three hosts, of which the second is unfit."""
    harmless = ("-tag=health=warning", "-tag=note=unfit-once", "-tag=unfit-backup=drained")
    fit = agents.start("serfd", "n1", LOCAL, *harmless)
    unfit = agents.start("serfd", "n2", LOCAL, "-tag=unfit-db=1")
    scripts = {
        "push": PUSH.read_text().replace("patience=20", "patience=$PATIENCE"),
        "rsync": "",
        "serfctl": """[ $1 != members ] || printf 'n%s  127.0.0.%s:7946  alive\\n' 3 3 1 1 2 2""",
        "ssh": f"""
            case "$*" in
                *apply) echo "applied $1" ;;
                127.0.0.2*) export SERF_RPC_ADDR={unfit.rpc_addr}; {SERFCTL} $3; $AFTER_A_LOOK ;;
                *) {SERFCTL} $3 -rpc-addr={fit.rpc_addr} ;;
            esac""",
    }
    for name, text in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)

    def run(*arguments, patience=0, after_a_look="true"):
        env = {"PATIENCE": f"{patience:.0f}", "AFTER_A_LOOK": after_a_look}
        env["PATH"] = f"{tmp_path}:{os.environ['PATH']}"
        argv = [tmp_path / "push", *arguments]
        done = subprocess.run(argv, env=env, capture_output=True, text=True, timeout=LIMIT)
        applied = [int(line[-1]) for line in done.stdout.splitlines() if "applied" in line]
        return done.returncode, applied, done.stderr

    return run


def test_it_stops_at_an_unfit_host_each_time_unless_it_is_forced(push):
    for _ in range(2):
        status, applied, message = push()
        assert (status, applied) == (1, [1, 2])
        assert all(words in message for words in ("127.0.0.2", "unfit-db", "push --force"))
    assert push("--froce")[:2] == (2, [])
    assert push("--force") == (0, [1, 2, 3], "")


def test_it_waits_for_a_host_to_become_fit_but_does_not_take_silence_for_that(push):
    recover = f"{SERFCTL} tags -delete unfit-db"
    assert push(patience=LIMIT, after_a_look=recover)[:2] == (0, [1, 2, 3])
    status, applied, message = push(after_a_look="false")
    assert (status, applied) == (1, [1, 2])
    assert "does not answer" in message

"""Run Python with its standard files redirected or closed."""

import subprocess
import sys

READY = "import os, sys\nfrom serfd.base import standard_files\nstandard_files.open_closed()\n"


def python(code: str, redirections: str, **more):
    """Run `code` with these shell redirections."""
    return subprocess.run(
        ["sh", "-c", f'exec "$0" -c "$1" {redirections}', sys.executable, READY + code],
        capture_output=True, timeout=60, **more,
    )  # fmt: skip

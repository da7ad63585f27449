"""`python -m serfd.sim | head`."""

import os
import subprocess
import sys

import pytest

from serfd.base.standard_files import EXIT_BROKEN_PIPE


@pytest.mark.slow
@pytest.mark.parametrize("options", ["--nodes 3 --log", "--nodes 3 --seeds 4", "--help"])
def test_a_reader_that_stops_ends_the_simulator_quietly(options):
    argv = [sys.executable, "-m", "serfd.sim", *options.split()]
    buffered = {**os.environ, "PYTHONUNBUFFERED": ""}
    with subprocess.Popen(
        argv, env=buffered, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as process:
        process.stdout.close()
        assert process.stderr.read() == b""
    assert process.returncode == EXIT_BROKEN_PIPE

"""`python -m serfd.sim | head`."""

import subprocess
import sys

import pytest

from serfd.standard_files import EXIT_BROKEN_PIPE


@pytest.mark.slow
def test_a_reader_that_stops_ends_the_simulator_quietly():
    argv = [sys.executable, "-m", "serfd.sim", "--nodes", "3", "--log"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdout.close()
        assert process.stderr.read() == b""
    assert process.returncode == EXIT_BROKEN_PIPE

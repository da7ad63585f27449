"""Scripts saved on Windows, started in each way in which plugins start them."""

import os
import shlex
import sys

import pytest
from twisted.internet.process import reapAllProcesses

from serfd.system.subprocesses.process import run_process


@pytest.fixture(params=[(), ("/bin/sh", "-c"), ("/bin/sh", "-c", 'exec /bin/sh -c "$0" 2>&1')])
def run(request, tmp_path, reactor, run_until):
    def run(content):
        path = tmp_path / "a script"
        path.write_bytes(content)
        path.chmod(0o700)
        argv, results = [str(path), "b c"], []
        if request.param:
            argv = [*request.param, shlex.join(argv)]
        running = run_process(
            reactor, argv, stdin=b"a", env=os.environ, timeout=None, output_max=999
        )
        running.addBoth(results.append)
        run_until(lambda: reapAllProcesses() or results)
        return results[0]

    return run


@pytest.mark.parametrize(
    "script",
    [
        '#!/bin/sh -e\necho "$(cat)" "$1"',
        f"#!{os.path.realpath(sys.executable)} -S\nimport sys; print(input(), sys.argv[1])",
    ],
    ids=["sh", "python"],
)
def test_a_byte_order_mark_changes_nothing(run, script):
    result = run(script.encode("utf-8-sig"))
    assert (result.status, result.stdout, result.stderr) == (0, b"a b c\n", b"")


@pytest.mark.parametrize(("encoding", "cause"), [("utf-8", b"CRLF"), ("utf-16", b"in UTF-16")])
def test_the_cause_of_a_failure_is_named(run, encoding, cause):
    assert cause in run("#!/bin/sh\r\nexit 1\r\n".encode(encoding)).stderr.splitlines()[-1]

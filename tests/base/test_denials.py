import errno

import pytest

from serfd.base.denials import permission_hint
from serfd.config.durations import Seconds
from serfd.system.subprocesses.process import ProcessResult


@pytest.mark.parametrize(
    ("number", "is_named"), [(errno.EROFS, True), (errno.EACCES, True), (errno.ENOSPC, False)]
)
def test_only_a_denial_names_the_command(number, is_named):
    assert ("`serfctl permissions`" in permission_hint(OSError(number, ""))) == is_named


@pytest.mark.parametrize(
    ("stderr", "is_named"),
    [
        (b"Failed to reload a.service: Interactive authentication required.\nSee", True),
        (b"x\nFailed to start a.service: Access denied\n", True),
        (b"Failed to start a.service: Unit a.service not found.\n", False),
        (b"ERROR 1045: Access denied for user 'a'\n", False),
    ],
)
def test_the_status_of_a_program_names_the_command_if_systemd_has_refused(stderr, is_named):
    result = ProcessResult(1, b"", stderr, timed_out=False, seconds=Seconds(0))
    assert ("`serfctl permissions`" in result.status_text) == is_named

"""Only invalid configuration gives the exit status after which systemd does not restart."""

import errno
import os
import ssl
import subprocess
import sys

import pytest

from serfd.base.errors import EXIT_CANNOT, EXIT_CONFIG, ConfigError, UnavailableError


def raised_for(cause: BaseException) -> ConfigError:
    """Return the error of code that has caught `cause`, and of its caller that adds a setting."""

    def read():
        try:
            raise cause
        except OSError, ValueError, ConfigError:
            raise ConfigError("cannot read the file") from None

    with pytest.raises(ConfigError) as caught:
        read()
    outer = ConfigError(f"keyring_file: {caught.value}")
    outer.__cause__ = caught.value
    return outer


@pytest.mark.parametrize(
    ("cause", "may_pass"),
    [
        *((OSError(each, ""), True) for each in (errno.EIO, errno.ENOSPC, errno.ETIMEDOUT)),
        *((OSError(each, ""), False) for each in (errno.ENOENT, errno.EACCES, errno.EISDIR)),
        (UnavailableError(), True),
        (ValueError(), False),
        (ssl.SSLError(errno.EAGAIN, "[X509] no certificate found"), False),
    ],
    ids=repr,
)
def test_the_cause_decides_whether_an_error_may_pass(cause, may_pass):
    assert raised_for(cause).may_pass is may_pass


def test_a_link_whose_target_is_missing_may_get_one(tmp_path):
    (link := tmp_path / "keys").symlink_to(tmp_path / "mounted-later")
    assert raised_for(FileNotFoundError(errno.ENOENT, "", str(link))).may_pass


def test_an_error_that_was_only_being_handled_is_no_cause():
    error = ConfigError("unknown key")
    error.__context__ = UnavailableError("the port is in use")
    assert not error.may_pass


PLUGIN = """
from serfd.hooks import Struct
class Plugin:
    class Settings(Struct):
        file: str
        def __post_init__(self): open(self.file).read()
    def __init__(self, agent, settings): pass
"""


@pytest.mark.daemon
@pytest.mark.parametrize(
    "setting",
    [
        "keyring_file = '{}'",
        "[plugins.reader]\nfile = '{}'",
        "[plugins.reader]\nown_process = true\nfile = '{}'",
    ],
)
def test_a_fault_of_the_disk_is_not_invalid_configuration(tmp_path, setting):
    def status(file):
        config = tmp_path / "serfd.toml"
        config.write_text(
            f"bind = '127.0.0.1'\nplugin_dirs = ['{tmp_path}']\n{setting.format(file)}"
        )
        command = [sys.executable, "-m", "serfd.daemon", "--check", "--config", os.fspath(config)]
        return subprocess.run(command, capture_output=True, check=False).returncode

    (tmp_path / "reader.py").write_text(PLUGIN)
    assert status("/proc/self/mem") == EXIT_CANNOT  # reading its first page fails with EIO
    assert status(tmp_path / "missing") == EXIT_CONFIG

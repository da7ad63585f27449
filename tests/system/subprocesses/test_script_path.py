"""Only the file that an interpreter runs counts as a script's path."""

import pytest

from serfd.system.subprocesses.script_path import script_path_of


@pytest.mark.parametrize(
    ("command", "path"),
    [
        ("bash /opt/deploy.sh --token a.b", "/opt/deploy.sh"),
        ("cd /srv && A=b /usr/bin/python3.12 -u deploy.py>log", "deploy.py"),
        ("sh -eu ./deploy", "./deploy"),
        ("sh -c ./deploy", ""),
        ("sh -s hunter.2", ""),
        ("bash /opt/$NAME.sh", ""),
        ("php https://example.com/hunter2", ""),
        ("notify hunter.2 sh deploy.sh", ""),
    ],
)
def test_the_path_follows_an_interpreter(command, path):
    assert script_path_of(command) == path

"""The package's check. `make test-deb` and end_to_end/test_replaced_files.py run it as a whole."""

import pytest

from serfd.daemon.upgrade_check import check_arguments

KEY = "A" * 43 + "="


@pytest.mark.parametrize(
    ("command_line", "arguments"),
    [
        ("/usr/bin/serfd --config-dir /etc/serfd", "--check --config-dir /etc/serfd"),
        ("python3 /usr/bin/serfd --config my.toml", "--check --config my.toml"),
        ("python3 -m serfd.daemon --config my.toml", "--check --config my.toml"),
        ("serf agent -config-dir=/etc/serf stray", "agent --check -config-dir=/etc/serf stray"),
        ("serfd -encrypt=* --tag a=*", f"--check --encrypt={KEY} --tag a=*"),
        ("serfd --encrypt * --node *", f"--check --encrypt {KEY} --node *"),
        ("runuser -u serfd start-cluster /etc/serfd", "--check --config-dir /etc/serfd"),
    ],
)
def test_the_check_gets_the_daemons_own_arguments(command_line, arguments):
    assert check_arguments(command_line.split()) == arguments.split()

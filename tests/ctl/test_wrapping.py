"""Long rows of `serfctl status` at a terminal."""

import pytest

from serfd.ctl.wrapping import wrapped


def test_a_row_goes_on_below_its_value():
    words = " ".join(["drop-in"] * 9)
    assert wrapped(f"Error:  {words} {words}\n", 80) == f"Error:  {words}\n        {words}\n"


@pytest.mark.parametrize(
    "command",
    [
        "serfctl maint -disable -service 'a, b;  c'",
        "`any program at all`",
        "journalctl -u backup.service",
        "chmod o-r /etc/serfd/site.toml",
        "serfd --check --config-dir /etc/serfd",
        f"/opt/{'long/' * 20}bin/python3 -m pip install requests",
        'retry_join = ["a", "b"]',
        "from serfd.hooks import hookimpl",
    ],
)
def test_a_command_stays_in_one_line_wherever_it_begins(command):
    for count in range(40):
        row = f"Error:  {'a ' * count}{command}; {'then wait ' * 9}\n"
        assert command in wrapped(row, 80)
        assert wrapped(row, 80).split() == row.split()
        assert all(len(line) <= 80 or command in line for line in wrapped(row, 80).splitlines())

"""The output of another member's script stays text on this member's terminal."""

import re

import pytest

from tests.end_to_end.processes import all_see
from tests.interop.released_nodes import serfctl

pytestmark = [pytest.mark.daemon, pytest.mark.slow]

SCRIPT = r"printf 'a\033]0;title\007\033[2J\r\302\233\342\200\256\377\nn9  forged\n' >&2; exit 3"


def test_it_controls_no_terminal_and_forges_no_row(agents, tmp_path):
    (tmp_path / "noisy.sh").write_text(SCRIPT)
    script = {"handlers": ["user=sh noisy.sh"], "wait": True}
    first = agents.start("serfd", "n1")
    second = agents.start(
        "serfd", "n2", config={"share_stderr": True, "plugins": {"script": script}}
    )
    second.join(first)
    all_see([first], n2="alive")
    shown = serfctl(first, "event -wait -coalesce=false go").stdout
    for command in ("deliveries -all", "deliveries -all -format=json", "status -all"):
        shown += serfctl(first, command).stdout
    assert shown.count("title") >= 3
    assert not re.search("(?m)[\0-\t\v-\x1f\x7f-\x9f\u202e]|^n9", shown)

"""`make demo`, and the commands that it prints."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.end_to_end.processes import LIMIT, until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

ROOT = Path(__file__).parents[2]
DEMO = [sys.executable, "-u", "-m", "scripts.demo"]


@pytest.fixture
def screen(tmp_path: Path) -> Iterator[Path]:
    """The file with the output of a live demo."""
    path = tmp_path / "screen"
    with path.open("w") as file, subprocess.Popen([*DEMO, "--live"], cwd=ROOT, stdout=file) as demo:
        yield path
        demo.terminate()


def test_the_demo_ends_after_a_failure_and_a_leave() -> None:
    output = subprocess.check_output(DEMO, cwd=ROOT, text=True)
    last_list = output.rpartition("$ serfctl members")[2]
    statuses = dict(re.findall(r"^agent-(\w+) +\S+ +(\w+)", last_list, re.MULTILINE))
    assert statuses == {"one": "alive", "two": "left", "three": "failed"}


@pytest.mark.interop("dig")
def test_the_printed_addresses_answer_while_a_member_comes_and_goes(screen: Path) -> None:
    until("the live part begins", lambda: "comes back" in screen.read_text())
    member, service = map(str.split, re.findall(r"dig @.*", screen.read_text()))
    [address] = re.findall(r"http://(.*)/", screen.read_text())

    def instances() -> int:
        assert subprocess.check_output(member, text=True) == "127.0.0.1\n"
        for path in "/", "/v1/services/web":
            with closing(HTTPConnection(address, timeout=LIMIT)) as http:
                http.request("GET", path)
                assert http.getresponse().status == 200
        return len(subprocess.check_output(service).splitlines())

    for count in 3, 2, 3:
        until(f"DNS lists {count} instances", lambda count=count: instances() == count)

"""A real daemon with a handler that is missing, hangs, or has an argument in an old encoding."""

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.end_to_end.pages import DOCS, Reader
from tests.end_to_end.processes import until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

DEPLOY = """\
read -r version
sh -c 'trap "" TERM; echo $$ > $0.child; while [ $0 = v2 ]; do sleep 0.1; done' $version
echo $version >> installed
"""


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    with closing(Reader(tmp_path)) as reader:
        yield reader


def test_the_start_a_reload_and_a_check_warn_of_a_missing_handler(reader: Reader) -> None:
    reader.start("web1", "10.0.0.7", 'event_handlers = ["member-failed=./page.sh"]')
    reader.see("$ grep -c \"WARN.*'./page.sh' does not exist\" terminal-0\n1\n")
    reader.type("touch page.sh; serfctl reload")
    reader.see("$ grep -c \"WARN.*'./page.sh' is not executable\" terminal-0\n1\n")
    check = "command serfd --check --config web1.toml > checked 2>&1"
    reader.type(f"{check}; grep 'is not executable' checked")
    reader.type(f"chmod +x page.sh; {check}; test $(wc -l < checked) = 1")


def test_the_start_warns_of_crlf_in_handlers_dir(reader: Reader, tmp_path: Path) -> None:
    script = tmp_path / "handlers.d/member-failed/page"
    script.parent.mkdir(parents=True)
    script.write_bytes(b"#!/bin/sh\r\n")
    script.chmod(0o755)
    reader.start("web1", "10.0.0.7", f'plugins.script.handlers_dir = "{script.parents[1]}"')
    reader.see('$ grep -c "WARN.*page. has CRLF line ends" terminal-0\n1\n')


@pytest.mark.parametrize("own_process", ["false", "true"])
def test_an_argument_that_is_not_utf_8_reaches_the_handler(
    reader: Reader, own_process: str
) -> None:
    (reader.folder / "a.toml").write_text(f"own_process = {own_process}")
    handler = r"$'user=echo http://host/caf\xe9-hooks | tee got >&2; exit 3'"
    options = f"--config a.toml --bind 127.0.0.1 --event-handler {handler}"
    reader.type(f"command serfd --check {options}")
    reader.type(f"serfd {options}")
    reader.type("serfctl event go")
    reader.see("$ serfctl deliveries | grep -c 'exit status 3'\n1\n")
    assert (reader.folder / "got").read_bytes() == b"http://host/caf\xe9-hooks\n"
    reader.type("serfctl info; serfctl plugins; serfctl status; serfctl reload")
    reader.type("test $(cat terminal-* | grep -ac Traceback) = 0")


@pytest.mark.parametrize("durable", ["false", "true"])
def test_the_guides_command_ends_all_that_a_hung_script_has_started(
    reader: Reader, durable: str
) -> None:
    [kill] = re.findall(r"`(kill .*?)`", (DOCS / "guides/failures.md").read_text())
    (reader.folder / "deploy.sh").write_text(DEPLOY)
    table = f'handlers = ["user:deploy=sh deploy.sh"]\nwait = true\ndurable = {durable}\n'
    reader.start("web1", "10.0.0.7", f'[plugins.script]\n{table}hook_timeout = "10m"')
    reader.type("serfctl event deploy v2; until [ -s v2.child ]; do sleep 0.1; done")
    child = Path("/proc", (reader.folder / "v2.child").read_text().strip(), "cwd")
    assert child.exists()
    running = "$(serfctl deliveries script | awk '$3 == \"running\" { print $2 }')"
    reader.type(f"serfctl event deploy v1; serfctl deliveries -skip {running} script")
    listed = "$(serfctl deliveries script | grep -oP 'as process \\K[0-9]+')"
    reader.type(kill.replace("PID", listed))
    until("the script's child has ended", lambda: not child.exists())
    reader.see("$ cat installed\nv1\n")

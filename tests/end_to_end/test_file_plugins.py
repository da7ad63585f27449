"""The bundled plugins that write files, in real daemons."""

import json
import signal
from pathlib import Path
from typing import Any

import pytest

from tests.end_to_end.processes import LOCAL, toml, until, until_is

pytestmark = [pytest.mark.daemon, pytest.mark.long]


def content(path: Path) -> str:
    return path.read_text() if path.exists() else ""


def test_files_follow_joins_failures_and_reloaded_settings(agents, tmp_path):
    hosts, targets, list_, template = (
        tmp_path / name for name in ("hosts", "targets.json", "list", "list.j2")
    )
    hosts.write_text("127.0.0.1 localhost\n")
    template.write_text("{% for m in members %}{{ m.name }}={{ m.tags.get('role') }}\n{% endfor %}")
    plugins: dict[str, dict[str, Any]] = {
        "hosts": {"target": str(hosts), "domain": "one.test", "statuses": ["alive", "failed"]},
        "prometheus_sd": {"target": str(targets), "port": 9100, "tags": {"role": "web"}},
        "list": {
            "plugin": "template", "template": str(template), "target": str(list_),
            "check": ["grep", "-q", "first", "{}"], "reload": f"cp {list_} {list_}.read",
        },
    }  # fmt: skip
    first = agents.start("serfd", "first", LOCAL, config={"plugins": plugins})
    first_line = "127.0.0.1 first.one.test first\n"
    head, end = "127.0.0.1 localhost\n# BEGIN serfd hosts\n", "# END serfd hosts\n"
    until_is("hosts", lambda: content(hosts), head + first_line + end)
    assert not targets.exists()

    web = agents.start("serfd", "web", LOCAL, "-tag=role=web", f"-join={first.bind}")
    both = head + first_line + "127.0.0.1 web.one.test web\n" + end
    until_is("hosts", lambda: content(hosts), both)
    until("there are targets", lambda: content(targets))
    (group,) = json.loads(content(targets))
    assert group["targets"] == ["127.0.0.1:9100"]
    assert group["labels"]["__meta_serf_name"] == "web"
    until_is(
        "the file after a reload", lambda: content(Path(f"{list_}.read")), "first=None\nweb=web\n"
    )

    # A third member, so that the first is not isolated when `web` fails.
    other = agents.start("serfd", "other", LOCAL, f"-join={first.bind}")
    three = "first=None\nother=None\nweb=web\n"
    until_is("the file after a reload", lambda: content(Path(f"{list_}.read")), three)
    both = both.replace("127.0.0.1 web.", "127.0.0.1 other.one.test other\n127.0.0.1 web.")
    web.kill()
    remaining = "first=None\nother=None\n"
    until_is("the list", lambda: content(list_), remaining)
    until_is("the file after a reload", lambda: content(Path(f"{list_}.read")), remaining)
    # The failed member stays a target, and stays in the hosts file.
    group["labels"]["__meta_serf_status"] = "failed"
    until_is("the targets", lambda: json.loads(content(targets)), [group])
    assert content(hosts) == both
    first.wait_for_log("no member is selected")

    plugins["hosts"]["domain"] = "two.test"
    (tmp_path / "first.toml").write_text(toml({"plugins": plugins}))
    first.signal(signal.SIGHUP)
    until_is("hosts", lambda: content(hosts), both.replace("one.test", "two.test"))
    # The check rejects the new file, and the old one stays.
    template.write_text("{{ members | length }}\n")
    first.wait_for_log("its check failed: exit status 1")
    assert content(list_) == remaining
    other.kill()
    first.wait_for_log("no other member answers, leaving it unchanged")
    assert content(list_) == remaining
    # Losing `other` causes another attempt, whose file is there while the check runs.
    until_is("the hidden files", lambda: list(tmp_path.glob(".*")), [])
    first.signal(signal.SIGTERM)
    assert first.exit_code() == 1


def test_a_restart_does_not_empty_a_file_before_the_first_join(agents, tmp_path):
    hosts = tmp_path / "hosts"
    lines = [f"127.0.0.1 {name}\n" for name in ("first", "gone", "second")]
    before = "".join(["# BEGIN serfd hosts\n", *lines, "# END serfd hosts\n"])
    hosts.write_text(before)
    second = agents.prepare("serfd", "second", LOCAL)
    agents.launch(second)
    second.kill()
    config = {
        "retry_join": [second.bind],
        "retry_interval": "1s",
        "plugins": {"hosts": {"target": str(hosts)}},
    }
    first = agents.start("serfd", "first", LOCAL, config=config)
    first.wait_for_log("retrying in")
    first.wait_for_log("no other member has been met yet")
    assert hosts.read_text() == before
    second.restart()
    until_is("hosts", lambda: content(hosts), before.replace("127.0.0.1 gone\n", ""))

"""What `serfctl deliveries` does and stores, beside daemons of the last release."""

import json
import re
import signal

import pytest

from serfd.client import connect
from tests.end_to_end.processes import agents, all_see_exactly, until, until_is
from tests.interop.released_nodes import serfctl, start_release

__all__ = ["agents", "start_release"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

DEPLOYER = """
from pathlib import Path
from serfd.hooks import hookimpl

@hookimpl
async def user_event(agent, event):
    with open("calls", "a") as calls:
        print(event.name, "on", agent.name, file=calls)
    while Path("hold").exists():
        await agent.sleep(0.1)
    if event.name == "broken":
        raise OSError("no such image")
"""


def configuration(folder, **table):
    (folder / "calls").touch()
    (folder / "plugin_dir").mkdir()
    (folder / "plugin_dir/deployer.py").write_text(DEPLOYER)
    return {"plugin_dirs": [str(folder / "plugin_dir")], "plugins": {"deployer": table}}


def send(agent, name):
    with connect(agent.rpc_addr) as serf:
        serf.event(name, coalesce=False)


def status_of(agent):
    return serfctl(agent, "status").stdout


def rows(agent):
    listing = json.loads(serfctl(agent, "deliveries -format=json deployer").stdout)
    return {row["name"]: row for row in listing["deliveries"]}


def test_an_older_member_does_not_repeat_an_event_that_another_has_skipped(
    agents, start_release, tmp_path
):
    config = configuration(tmp_path, once=True, event_retries=2, hook_timeout="10m")
    old = start_release("n1", config=config)
    new = agents.start("serfd", "n2", config=config)
    (hold := tmp_path / "hold").touch()
    send(old, "broken")
    until("the call begins", (tmp_path / "calls").read_text)
    with new.client() as client:  # only now, or the member with the quicker sync makes the call
        client.join([old.bind], replay=True)
    all_see_exactly([old, new], {"n1": "alive", "n2": "alive"})
    send(old, "rollback")
    until("n2 has both events", lambda: len(rows(new)) == 2)

    skipped = serfctl(new, f"deliveries -skip={rows(new)['broken']['id']} deployer")
    assert skipped.returncode == 0, skipped.stdout + skipped.stderr
    hold.unlink()
    for each in old, new:
        each.wait_for_log("user_event('rollback') was handled by")
    first, *later = (tmp_path / "calls").read_text().splitlines()
    assert first == "broken on n1"
    assert later in (["rollback on n1"], ["rollback on n2"])


def test_a_failing_page_beside_an_older_member_can_be_skipped_and_harms_no_rollback(
    agents, start_release, tmp_path
):
    def config(name, handler):
        table = {"plugin": "script", "once": True, "handlers": [handler]}
        return {"state_dir": str(tmp_path / name), "plugins": {"deployer": table}}

    pages = tmp_path / "pages"
    pager = f"member-down,member-up=cut -f1 >> {pages}"
    old = start_release("n1", config=config("n1", "true"))
    new = agents.start("serfd", "n2", config=config("n2", f"{pager}; exit 1"))
    victims = [agents.start("serfd", name) for name in ("n3", "n4")]
    for each in new, *victims:
        each.join(old)
    all_see_exactly([old, new], dict.fromkeys(["n1", "n2", "n3", "n4"], "alive"))
    for each in victims:
        each.kill()

    def failed():
        listing = json.loads(serfctl(new, "deliveries -format=json deployer").stdout)
        return [row for row in listing["deliveries"] if row["state"] == "failed"]

    until("both pages have failed", lambda: len(failed()) == 2)
    first, second = failed()
    skipped = serfctl(new, f"deliveries -skip={first['id']} deployer")
    assert skipped.returncode == 0, skipped.stdout + skipped.stderr
    assert "not answered ('n1'" not in skipped.stdout
    assert set(pages.read_text().split()) == {"n3", "n4"}
    new.kill()
    # n2 returns on another port, which is a conflict of names while n1 lists it as alive.
    until_is("n2 as n1 sees it", lambda: old.statuses()["n2"], "failed")
    earlier_log = new.log()
    pages.write_text("")
    rolled_back = start_release("n2", config=config("n2", pager))
    until("the page that was not skipped is repeated", pages.read_text)
    assert pages.read_text().split() == second["members"]
    for each in old, rolled_back:
        assert "format" not in status_of(each)
        assert "ERR" not in each.log().removeprefix(earlier_log)


def test_each_release_tells_the_other_what_has_finished(agents, start_release, tmp_path):
    config = configuration(tmp_path)
    old = start_release("n1", config=config)
    new = agents.start("serfd", "n2", config=config)
    new.join(old)
    all_see_exactly([old, new], {"n1": "alive", "n2": "alive"})
    assert serfctl(new, "event -wait broken").returncode == 1
    for event in "deploy v1", "-node n2 deploy v2":
        assert serfctl(new, f"event -wait {event}").returncode == 0

    for asker in old, new:
        listing = json.loads(serfctl(asker, "deliveries -json -all -since 1h").stdout)
        listed = [(row["member"], row["state"]) for row in listing["deliveries"]]
        assert listed == [
            ("n1", "handled"),
            ("n1", "failed"),
            ("n2", "handled"),
            ("n2", "handled"),
            ("n2", "failed"),
        ]

    def superseded(asker):
        return json.loads(serfctl(asker, "outcome -json deploy v1").stdout)["superseded"]

    assert superseded(old) == superseded(new) == ["n2"]
    assert serfctl(new, "event -wait deploy v3").returncode == 0
    assert superseded(old) == superseded(new) == ["n1", "n2"]
    assert re.findall("State: +(.*)", status_of(old)) == ["healthy"]


def test_the_last_release_is_healthy_with_the_failures_that_today_has_stored(
    agents, start_release, tmp_path
):
    state = tmp_path / "state"
    config = configuration(tmp_path, durable=True) | {"state_dir": str(state)}
    new = agents.start("serfd", "n1", config=config)
    send(new, "broken")
    new.wait_for_log("set-aside.jsonl")
    new.signal(signal.SIGINT)
    new.exit_code()
    files = state / "deployer/mailbox.sqlite", state / "deployer/set-aside.jsonl"
    assert all(b"no such image" in each.read_bytes() for each in files)

    old = start_release("n1", config=config)
    until_is("the state", lambda: re.findall("State: +(.*)", status_of(old)), ["healthy"])
    send(old, "next")
    until("the plugin works", lambda: "next" in (tmp_path / "calls").read_text())
    old.signal(signal.SIGINT)
    old.exit_code()
    assert all(b"no such image" in each.read_bytes() for each in files)

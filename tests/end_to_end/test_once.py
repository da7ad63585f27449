"""`once` among real daemons."""

import signal

import pytest

from tests.end_to_end.processes import until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

PLUGIN = """
import os, pathlib
from serfd.hooks import hookimpl

FOLDER = pathlib.Path(__file__).parent

@hookimpl
def user_event(agent):
    if not (first := FOLDER / "first").exists():
        first.write_text(agent.name)
    if first.read_text() == agent.name:
        os._exit(1)
    with (FOLDER / "tickets.txt").open("a") as file:
        file.write(agent.name)
"""


def test_another_member_handles_the_event_that_crashes_a_plugins_process(agents, tmp_path):
    (tmp_path / "tickets.py").write_text(PLUGIN)
    table = {"once": True, "own_process": True}
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"tickets": table}}
    pair = agents.cluster({"a": "serfd", "b": "serfd"}, configs={"serfd": config})

    with pair["a"].client() as client:
        client.event("deploy")
    for agent in pair.values():
        agent.wait_for_log("was handled by")

    crashed = (tmp_path / "first").read_text()
    assert {crashed, (tmp_path / "tickets.txt").read_text()} == {"a", "b"}
    with pair[crashed].client() as client:
        (plugin,) = client.plugins()
    assert (plugin["Once"], plugin["Lost"]) == (True, 0)


def test_the_tags_that_a_member_starts_with_are_no_update(agents, tmp_path):
    seen = tmp_path / "seen"
    table = {"once": True, "handlers": [f"member-update,user=echo $SERF_EVENT >>{seen}"]}
    config = {"services": {"web": {"port": 80}}, "plugins": {"script": table}}
    (agent,) = agents.cluster({"a": "serfd"}, configs={"serfd": config}).values()

    with agent.client() as client:
        client.event("deploy")
    agent.wait_for_log("user_event('deploy') was handled by")

    assert seen.read_text() == "user\n"


def test_ctrl_c_lets_a_script_finish_that_outlasts_the_time_of_other_leaves(agents, tmp_path):
    runs = tmp_path / "runs"
    script = f"echo $SERF_SELF_NAME >>{runs}; sleep 5; echo ended >>{runs}"
    table = {"once": True, "hook_timeout": "1m", "handlers": [f"user={script}"]}
    config = {"hook_timeout": "4s", "plugins": {"script": table}}
    pair = agents.cluster({"a": "serfd", "b": "serfd"}, configs={"serfd": config})
    with pair["a"].client() as client:
        client.event("deploy")
    until("the script runs", lambda: runs.exists() and runs.read_text())
    caller = runs.read_text().strip()

    pair.pop(caller).signal(signal.SIGINT)
    (other,) = pair.values()
    other.wait_for_log("user_event('deploy') was handled by")

    assert runs.read_text().split() == [caller, "ended"]

"""A host dies in a cluster of Serf, the last release and today's code, and is reaped."""

import signal

import pytest

from plugins.webhook.timing import END_DELAY
from tests.end_to_end.processes import LIMIT, LOCAL, all_see, all_see_exactly, run, until, until_is
from tests.end_to_end.stored_ages import age_the_missing
from tests.interop.released_nodes import serfctl, start_release
from tests.plugins.webhook.receivers import receiver

__all__ = ["receiver", "start_release"]

pytestmark = [pytest.mark.interop, pytest.mark.long]


@pytest.mark.parametrize("remover", ["go", "old"])
def test_it_is_reaped_forgotten_and_removed_without_a_wrong_alert(
    agents, start_release, tmp_path, receiver, remover
):
    """`keeping` has the default, and `forgetful` a written limit. Each posts for itself."""

    def config(name, **more):
        return {"state_dir": str(tmp_path / name), "gossip": {"push_pull_interval": "2s"}, **more}

    def with_webhook(name, **more):
        table = {"url": f"http://{receiver.address}/{name}", "events": ["problems"], "once": False}
        return config(name, plugins={"webhook": table}, **more)

    def told(name):
        posts = [request.json for request in receiver.requests if request.path == f"/{name}"]
        problems = [problem for post in posts for problem in post["problems"]]
        return [each["state"] for each in problems if each["subject"] == "dead"]

    def is_missed_by(name):
        return "dead" in serfctl(nodes[name], "status -all").stdout

    written = with_webhook("forgetful", reconnect_timeout="24h")
    nodes = {
        "go": agents.start("serf", "go", LOCAL, config={"reconnect_timeout": "20s"}),
        "old": start_release("old", LOCAL, config=config("old")),
        "keeping": agents.start("serfd", "keeping", LOCAL, config=with_webhook("keeping")),
        "forgetful": agents.start("serfd", "forgetful", LOCAL, config=written),
    }
    dead = agents.start("serfd", "dead", LOCAL)
    for agent in (*list(nodes.values())[1:], dead):
        agent.join(nodes["go"])
    all_see_exactly(nodes.values(), dict.fromkeys([*nodes, "dead"], "alive"))
    dead.kill()
    all_see(nodes.values(), dead="failed")
    for name in "keeping", "forgetful":
        until_is(f"the posts of {name}", lambda name=name: told(name), ["firing"], 2 * LIMIT)

    daemons = [nodes[name] for name in ("old", "keeping", "forgetful")]
    for agent in daemons:
        agent.signal(signal.SIGTERM)
    for agent in daemons:
        agent.exit_code()
        age_the_missing(tmp_path / agent.name, 86_400 - 30)
    for agent in daemons:
        agent.restart()
    limit = END_DELAY + 4 * LIMIT
    until_is("the posts of forgetful", lambda: told("forgetful"), ["firing", "unwatched"], limit)
    all_see_exactly(nodes.values(), dict.fromkeys(nodes, "alive"))
    assert [name for name in ("old", "keeping", "forgetful") if is_missed_by(name)] == ["keeping"]
    assert told("keeping") == ["firing"]

    if remover == "go":
        run("serf", "force-leave", f"-rpc-addr={nodes['go'].rpc_addr}", "dead")
    else:
        serfctl(nodes["old"], "force-leave dead")
    until("it is removed", lambda: not is_missed_by("keeping"))
    until_is("the posts of keeping", lambda: told("keeping"), ["firing", "resolved"], limit)
    assert told("forgetful") == ["firing", "unwatched"]
    assert not any("Traceback" in agent.log() for agent in agents.all)

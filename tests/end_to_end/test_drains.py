"""Drains on real daemons: through serfctl and the clients, and beside the last release."""

import asyncio
import json
import signal
import subprocess
import sys

import pytest

from serfd import client
from serfd.client import aio
from serfd.ctl.main import main as serfctl
from tests.end_to_end.processes import LOCAL, all_see, until_is
from tests.releases.sources import last_release_in

pytestmark = [pytest.mark.daemon, pytest.mark.long]

WEB = {"services": {"web": {"port": 80, "check": {"command": "true"}}}}


def healthy(agent):
    with client.connect(agent.rpc_addr) as serf:
        return [each.node for each in serf.services("web", healthy=True, stale=True)]


def test_serfctl_and_the_clients_wait_for_a_reload(agents, tmp_path, capsys):
    listed, loaded, gate = tmp_path / "list", tmp_path / "loaded", tmp_path / "gate"
    (tmp_path / "j2").write_text("{% for it in services.web %}{{ it.member.name }}{% endfor %}")
    template = {
        "template": f"{tmp_path}/j2", "target": str(listed), "service": "web", "wait": "0s",
        "reload": f"until test -e {gate}; do sleep 0.02; done; cp {listed} {loaded}",
        "own_process": True,
    }  # fmt: skip
    gate.touch()
    a = agents.start("serfd", "a", LOCAL, config=WEB)
    b = agents.start("serfd", "b", LOCAL, config={**WEB, "plugins": {"template": template}})
    b.join(a)
    until_is("the list", lambda: loaded.exists() and loaded.read_text(), "ab")
    until_is("a's view", lambda: healthy(a), ["a", "b"])
    maint = ["maint", "-service=web", "-wait", "-delay=0s", f"-rpc-addr={a.rpc_addr}"]

    gate.unlink()
    assert serfctl([*maint, "-enable", "-timeout=1s"]) == 1
    assert "still waiting for b" in capsys.readouterr().err
    command = [sys.executable, "-c", "import serfd.ctl.main as m; exit(m.main())", *maint]
    with subprocess.Popen([*command, "-enable"], stderr=subprocess.PIPE, text=True) as waiting:
        assert waiting.stderr.readline().startswith("Waiting for b")
        waiting.send_signal(signal.SIGINT)
        assert "Interrupted" in waiting.stderr.read()
    assert (waiting.returncode, healthy(a)) == (130, ["b"])
    gate.touch()
    assert serfctl([*maint, "-enable", "-format=json"]) == 0
    assert (json.loads(capsys.readouterr().out)["confirmed"], loaded.read_text()) == (["b"], "b")

    with client.connect(b.rpc_addr) as serf, pytest.raises(client.LastInstance):
        serf.drain("web")
    with client.connect(a.rpc_addr) as serf:
        assert (serf.undrain("web").confirmed, loaded.read_text()) == (["b"], "ab")
        with pytest.raises(client.Refused, match="no instance 'db'"):
            serf.drain("db")
        serf.drain(delay=0)
        serf.undrain()
        assert a.log().count("maintenance of this node ends") == 1

    async def drain_beside_other_commands():
        async with aio.connect(a.rpc_addr) as serf, serf.view():
            await serf.services("web")  # makes a a reader
            seen = asyncio.Queue()
            drained = asyncio.ensure_future(serf.drain("web", delay=0, progress=seen.put_nowait))
            while "b" not in (await seen.get()).waiting:
                pass
            assert len(await serf.members()) == 2
            gate.touch()
            return (await drained).confirmed

    gate.unlink()
    assert asyncio.run(drain_beside_other_commands()) == ["a", "b"]


def test_another_member_obeys_once_a_reload_has_allowed_it(agents, tmp_path, capsys):
    (allowed := tmp_path / "allowed.toml").touch()
    a = agents.start("serfd", "a", LOCAL, config=WEB)
    b = agents.start("serfd", "b", LOCAL, f"-config-file={allowed}", config=WEB)
    b.join(a)
    until_is("a's view", lambda: healthy(a), ["a", "b"])
    maint = ["maint", "-node=b", "-service=web", f"-rpc-addr={a.rpc_addr}"]
    assert serfctl([*maint, "-enable"]) == 1
    assert "set remote_maint = true there" in capsys.readouterr().err

    allowed.write_text("remote_maint = true")
    assert serfctl(["reload", f"-rpc-addr={b.rpc_addr}"]) == 0
    assert serfctl([*maint, "-enable"]) == 0
    assert capsys.readouterr().out == "Reload complete\nMaintenance of web on b has begun\n"
    until_is("a's view", lambda: healthy(a), ["a"])
    assert serfctl([*maint, "-disable", "-wait", "-format=json"]) == 0
    shown = json.loads(capsys.readouterr().out)
    assert (shown["node"], shown["stage"], shown["error"]) == ("b", "done", "")
    until_is("a's view", lambda: healthy(a), ["a", "b"])


def test_until_gone_reaches_the_member_in_each_way_and_in_each_release(agents, tmp_path):
    def stored():
        state = json.loads((tmp_path / "state" / "services.json").read_text())["state"]
        return [each.get("until_gone") for each in state["withdrawals"]["entries"]]

    last_release_in(tmp_path / "old")
    config = {**WEB, "remote_maint": True}
    a = agents.start("serfd", "a", LOCAL, config={**config, "state_dir": str(tmp_path / "state")})
    b = agents.start("serfd", "b", LOCAL, config=config, env={"PYTHONPATH": f"{tmp_path}/old"})
    b.join(a)
    all_see([a, b], a="alive", b="alive")
    maint, wait = ["maint", "-enable", "-service=web"], ["-wait", "-force", "-delay=0s"]
    for way in [], wait, ["-node=a"], ["-node=a", *wait]:
        assert serfctl([*maint, *way, "-until-gone", f"-rpc-addr={a.rpc_addr}"]) == 0
        assert stored() == [True]
        assert serfctl([*maint, f"-rpc-addr={a.rpc_addr}"]) == 0
        assert stored() == [None]
    with client.connect(a.rpc_addr) as serf:
        assert serf.drain("web", force=True, delay=0, until_gone=True).stage == "done"
    assert stored() == [True]
    assert serfctl([*maint, f"-rpc-addr={a.rpc_addr}"]) == 0
    assert serfctl([*maint, "-until-gone", "-node=a", f"-rpc-addr={b.rpc_addr}"]) == 0
    assert stored() == [True]
    assert serfctl([*maint, "-until-gone", "-node=b", f"-rpc-addr={a.rpc_addr}"]) == 0
    until_is("b's view", lambda: healthy(b), [])


def test_maintenance_without_a_drain_names_the_resources_that_stay(agents, capsys):
    config = {"plugins": {"owner": {"things": {"backup": {"gained": "true"}}}}}
    a = agents.start("serfd", "a", LOCAL, config=config)
    with client.connect(a.rpc_addr) as serf:
        until_is("backup", lambda: [it.state for it in serf.resources().resources], ["held"])
    for where in [], ["-node=a"]:
        assert serfctl(["maint", "-enable", *where, f"-rpc-addr={a.rpc_addr}"]) == 0
        said = capsys.readouterr()
        assert said.out.endswith("has begun\n")
        assert "Warning: owner backup stays on a: only a drain hands it over" in said.err

"""A field that is declared in one place reaches every reader, and harms no older member."""

import json
import shutil
import signal
import sys
from urllib.request import ProxyHandler, build_opener

import pytest

from serfd.client import connect
from tests.end_to_end.processes import SERFCTL, agents, free_port, run, until, until_is
from tests.interop.released_nodes import start_release
from tests.releases.sources import ROOT

__all__ = ["agents", "start_release"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

TEMPLATE = "{% for it in services.web %}{{ it.id }} in {{ it.zones | join('+') }};{% endfor %}"


@pytest.fixture
def start_later(agents, tmp_path):
    """Return a function that starts today's code with one more field, `zones`."""
    code = tmp_path / "later"
    for package in "serfd", "plugins":
        shutil.copytree(ROOT / package, code / package, ignore=shutil.ignore_patterns("*.pyc"))
    declared = code / "serfd/config/instance_fields.py"
    tags = "    tags: tuple[str, ...] = ()\n"
    declared.write_text(declared.read_text().replace(tags, tags + tags.replace("tags", "zones")))

    def start(name, **config):
        agent = agents.prepare(
            "serfd", name, config=config, env={"PYTHONPATH": str(code)},
            command=[sys.executable, "-m", "serfd.daemon"],
        )  # fmt: skip
        agents.launch(agent)
        return agent

    return start


def seen_by(agent):
    def seen():
        with connect(agent.rpc_addr) as serf:
            return {it.id: (it.meta, it.fields) for it in serf.services(stale=True)}

    return seen


def register(agent, **fields):
    with connect(agent.rpc_addr) as serf:
        serf.register("web", port=80, meta={"a": "b"}, **fields)


def stop(agent):
    agent.signal(signal.SIGTERM)
    agent.exit_code()


def ctl(agent, *words):
    return " ".join(run(SERFCTL, *words, f"-rpc-addr={agent.rpc_addr}").stdout.split())


def test_it_outlasts_a_restart_and_reaches_rpc_http_and_templates(start_later, tmp_path):
    state = str(tmp_path / "state")
    origin = start_later("origin", state_dir=state)
    register(origin, zones=["a", "b"])
    stop(origin)
    origin = start_later("origin-again", state_dir=state)
    port, source, target = free_port(), tmp_path / "web.j2", tmp_path / "web.txt"
    source.write_text(TEMPLATE)
    plugins = {
        "http": {"listen": [f"127.0.0.1:{port}"]},
        "template": {"template": str(source), "target": str(target)},
    }
    reader = start_later("reader", plugins=plugins)
    reader.join(origin)
    until_is("RPC", seen_by(reader), {"web": ({"a": "b"}, {"zones": ["a", "b"]})})
    until("the file", lambda: target.exists() and "web in a+b;" in target.read_text())
    url = f"http://127.0.0.1:{port}/v1/services/web"
    with build_opener(ProxyHandler({})).open(url) as response:
        assert json.load(response)["instances"][0]["zones"] == ["a", "b"]
    assert json.loads(ctl(reader, "services", "-format=json"))["instances"][0]["zones"] == [
        "a",
        "b",
    ]
    register(origin, zones=["c"])
    until_is("a change of it alone", seen_by(reader), {"web": ({"a": "b"}, {"zones": ["c"]})})


@pytest.mark.interop
def test_older_members_get_the_instance_without_it(agents, start_later, start_release):
    origin, today = start_later("origin"), agents.start("serfd", "today")
    register(origin, zones=["a"])
    old = start_release("old")
    serf = agents.start("serf", "go")
    for each in (old, today, serf):
        each.join(origin)
    for each in (old, today):
        until_is("the instance", seen_by(each), {"web": ({"a": "b"}, {})})
    for each in (old, serf):
        assert each.tags_of("origin") == today.tags_of("origin") == origin.tags_of("origin")
    assert "services of origin have parts that this serfd does not know" in ctl(today, "status")
    register(origin)
    until("the problem ends", lambda: "does not know" not in ctl(today, "status"))


def test_a_rollback_opens_the_file_and_today_s_code_keeps_the_field(
    agents, start_later, start_release, tmp_path
):
    config, plain = {"state_dir": str(tmp_path / "state")}, {"web": ({"a": "b"}, {})}
    later = start_later("later", **config)
    register(later, zones=["a"])
    stop(later)
    today = agents.start("serfd", "today", config=config)
    with connect(today.rpc_addr) as serf:
        serf.register("other")
        serf.deregister("other")
    until_is("the instance", seen_by(today), plain)
    assert "fields/web/zones is ignored" in ctl(today, "status")
    stop(today)
    later = start_later("later-again", **config)
    assert seen_by(later)()["web"][1] == {"zones": ["a"]}
    stop(later)
    until_is("after a rollback", seen_by(start_release("old", config=config)), plain)

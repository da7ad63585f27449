"""Where a plugin and serfd could use the same name, the plugin has it."""

from pathlib import Path

import pytest

from serfd.base.package_files import bundled_plugins
from serfd.hooks import BUILT_IN_QUERIES, METRICS, ConfigError, hookimpl
from tests.end_to_end.processes import SERFCTL, run, until
from tests.end_to_end.processes import agents as agents
from tests.plugin_host.child.every_member import KEY, OTHER_KEY
from tests.plugin_host.idle import Idle

BUNDLED = sorted(
    path.stem for path in Path(bundled_plugins()).iterdir() if not path.name.startswith(("_", "."))
)


@pytest.mark.parametrize("name", sorted(BUILT_IN_QUERIES))
@pytest.mark.parametrize("own_process", [False, True])
def test_serfd_answers_its_query_only_if_no_plugin_does(serf_cluster, name, own_process):
    class Slow:
        @hookimpl
        async def query(self, query, agent):
            await agent.sleep(1)
            return "mine" if query.payload else None

    cluster = serf_cluster(2)
    built_in = cluster.query(name, nodes=["n1"])
    assert built_in
    cluster.load(Slow, own_process=own_process)
    assert cluster.query(name, "answer", nodes=["n1"]) == {"n1": b"mine"}
    assert cluster.query(name, nodes=["n1"]) == built_in


@pytest.mark.daemon
def test_serfd_answers_its_query_only_if_no_script_does(agents):
    config = {"log_level": "INFO", "event_handlers": ["query=true", "query=cat"]}
    agent = agents.start("serfd", "n1", config=config)

    def answer(payload):
        done = run(
            SERFCTL, "query", f"-rpc-addr={agent.rpc_addr}", "-timeout=30s", "_checks", payload
        )
        return done.stdout.partition("Response from 'n1': ")[2].split()[:1]

    until("the script answers", lambda: answer("mine") == ["mine"])  # once its plugin has started
    assert answer("") == ["{}"]


def test_a_users_plugin_takes_the_place_of_each_bundled_one(serf_cluster, tmp_path):
    for name in BUNDLED:
        (tmp_path / f"{name}.py").write_text("class Plugin:\n    is_mine = True\n")
    cluster = serf_cluster(1, plugin_dirs=[str(tmp_path)], plugins={name: {} for name in BUNDLED})
    assert "http" in BUNDLED
    assert all(cluster.plugin(name).is_mine for name in BUNDLED)


def test_no_metric_of_serfd_is_among_those_of_plugins():
    assert [name for name in METRICS if name.startswith("plugins.")] == []


def test_a_plugins_name_has_no_dot(serf_cluster):
    with pytest.raises(ConfigError, match="is not a plugin's name"):
        serf_cluster(1).load(Idle, "services.json")


@pytest.mark.daemon
def test_all_files_of_serfd_in_state_dir_have_a_dot(agents, tmp_path):
    (tmp_path / "filler.py").write_text(f"""
from serfd.hooks import hookimpl
@hookimpl
async def user_event(agent):
    await agent.registry.register("web", {{"check": {{"ttl": "1h"}}}})
    agent.registry.report("web", "passing")
    await agent.registry.set_maintenance("", enable=True)
    await agent.install_key("{OTHER_KEY}")
    agent.shut_down()
""")
    state = tmp_path / "state"
    config = {
        "state_dir": str(state), "encrypt_key": KEY,
        "plugin_dirs": [str(tmp_path)], "plugins": {"filler": {}},
    }  # fmt: skip
    agent = agents.start("serfd", "n1", "-profile=local", config=config)
    with agent.client() as client:
        client.event("fill", coalesce=False)
    assert agent.exit_code() == 0
    names = [path.name for path in state.iterdir()]
    assert len(names) >= 4
    assert [name for name in names if "." not in name] == ["filler"]  # the plugin's own

"""A real daemon's instances, through its configuration, the client, serfctl and py-consul."""

import signal

import consul
import pytest

from serfd import client
from serfd.ctl.main import main as serfctl
from tests.end_to_end.processes import LOCAL, free_port, until_is
from tests.features.services.checks.targets import site

pytestmark = pytest.mark.daemon


@pytest.mark.parametrize("own_process", [False, pytest.param(True, marks=pytest.mark.long)])
def test_instances_of_every_origin_survive_a_reload_and_a_crash(agents, tmp_path, own_process):
    def expect(**health):
        until_is("the checks", statuses, {"web": "passing", "busy": "warning", **health})

    def statuses():
        checks = api.agent.checks().items()
        return {check.removeprefix("service:"): each["Status"] for check, each in checks}

    port, tables = free_port(), tmp_path / "services.toml"
    plugins = {"http": {"listen": [f"127.0.0.1:{port}"], "anonymous": "write", "consul": {}}}
    plugins["health"] = {"checks": {"own": {"command": "true"}}, "hold": "0s"}
    plugins = {name: table | {"own_process": own_process} for name, table in plugins.items()}
    config = {"plugins": plugins, "state_dir": str(tmp_path / "state")}
    api = consul.Consul(host="127.0.0.1", port=port)
    with site() as (url, _):
        web = f'[services.web]\ncheck.http = "{url}/200"\n'
        tables.write_text(web)
        agent = agents.start("serfd", "a", LOCAL, f"-config-file={tables}", config=config)
        assert api.agent.service.register("busy", check=consul.Check.http(f"{url}/302?/429", "1s"))
        with pytest.raises(consul.ConsulException, match="address is"):
            api.agent.service.register("bad", address="a b")
        assert not api.agent.check.ttl_pass("unknown")
        with client.connect(agent.rpc_addr) as serf:
            serf.register("app", port=1, check={"ttl": "1h"})
            serf.report("app")
            with pytest.raises(client.RpcError, match="only in serfd's configuration"):
                serf.register("shell", check={"command": "true"})
            serf.register("gone", check={"ttl": "1h"})
            serf.deregister("gone")
        expect(app="passing")
        until_is("web", lambda: len(api.health.service("web", passing=True)[1]), 1)

        tables.write_text('[services.db]\ncheck.tcp = "no port"')
        agent.signal(signal.SIGHUP)
        agent.wait_for_log("nothing is changed: [services.db]")
        expect(app="passing")
        tables.write_text(web + '[services.db]\ncheck.command = "echo slow; exit 1"')
        agent.signal(signal.SIGHUP)
        expect(app="passing", db="warning")

        maint = ["maint", "-enable", f"-rpc-addr={agent.rpc_addr}"]
        assert serfctl([*maint, "-service=nothing"]) == 1
        assert serfctl([*maint, "-service=web"]) == 0
        until_is("web", lambda: api.health.service("web", passing=True)[1], [])
        assert serfctl(maint) == 0
        agent.kill()
        agent.restart()
        withdrawn = dict.fromkeys(("_service_maintenance:web", "_node_maintenance"), "critical")
        expect(app="passing", db="warning", **withdrawn)
        assert agent.tags_of("a")["health"] == "maint"
        assert api.agent.maintenance("false")
        until_is("the tag", lambda: agent.tags_of("a")["health"], "passing")
        assert api.agent.check.register("disk", consul.Check.ttl("1h"))
        until_is("the tag", lambda: agent.tags_of("a")["health"], "critical")

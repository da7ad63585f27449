"""One declaration for each service feeds HAProxy, DNS, Prometheus and clients, beside Serf."""

import json
from contextlib import ExitStack

import pytest

from serfd.client import RpcError, connect
from tests.end_to_end.processes import LOCAL, SERFCTL, free_port, run, until, until_is
from tests.interop.dns_server import running, words
from tests.interop.http_requests import get
from tests.interop.load_balancers import Backends, haproxy
from tests.programs import require

pytestmark = [pytest.mark.interop("serf", "haproxy", "prometheus", "dig"), pytest.mark.daemon]

HOSTS = ("h1", "h2", "h3")
SERVICES = ("web", "api", "cache", "exporter")
HAPROXY = """defaults
    mode http
    timeout connect 5s
    timeout client 30s
    timeout server 30s
frontend all
    bind 127.0.0.1:PORT
    use_backend %[path,word(1,/)]
{% for name in services %}
backend {{ name | word }}
    balance roundrobin
{% for each in services[name] %}
    server s{{ loop.index }} {{ each.address }}
{% endfor %}
{% endfor %}
"""


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def declaration(port):
    check = {"http": f"http://127.0.0.1:{port}/", "interval": "1s", "failures": 1}
    return {"port": port, "meta": {"more-than-tags-hold": "x" * 600}, "check": check}


@pytest.mark.long
def test_stopping_one_service_removes_exactly_that_instance_everywhere(agents, tmp_path, stack):
    backends, balancer, dns, web = Backends(13), haproxy(tmp_path), free_port(), free_port()
    stack.callback(backends.end)
    free = iter(backends.ports)
    ports = {(host, name): next(free) for host in HOSTS for name in SERVICES}
    ports["old", "web"] = next(free)
    key = "-encrypt=" + "A" * 22 + "=="
    serf = agents.start("serf", "old", key, "-tag=role=web", f"-tag=port={ports['old', 'web']}")
    plugins = {
        "haproxy": balancer.settings(),
        "dns": {"listen": f"127.0.0.1:{dns}"},
        "prometheus_sd": {"target": f"{tmp_path}/targets.json", "exclude": ["health=critical"]},
    }
    (tmp_path / "haproxy.j2").write_text(HAPROXY.replace("PORT", str(balancer.port)))
    for host in HOSTS:
        config = {"services": {name: declaration(ports[host, name]) for name in SERVICES}}
        config["plugins"] = plugins if host == HOSTS[-1] else {}
        reader = agents.start("serfd", host, key, f"-join={serf.bind}", config=config)
    job = {"job_name": "all", "file_sd_configs": [{"files": ["targets.json"]}]}
    (tmp_path / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
    listen = f"--web.listen-address=127.0.0.1:{web}"
    stack.enter_context(
        running(
            tmp_path,
            require("prometheus"),
            listen,
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=data",
        )
    )
    until("HAProxy has a configuration", balancer.target.exists)
    stack.enter_context(balancer.running())

    def balanced(name):
        """HAProxy has no checks here, so a stopped server that is still listed shows as 503."""
        answers = [get(f"http://127.0.0.1:{balancer.port}/{name}") for _ in range(4)]
        return [body if status == 200 else status for status, body in answers]

    def resolved(name):
        question = f"{name}.service.serf.internal", "SRV"
        return words([require("dig"), "@127.0.0.1", "-p", str(dns), "+short", *question])[2::4]

    def scraped(name):
        status, body = get(f"http://127.0.0.1:{web}/api/v1/targets")
        targets = json.loads(body)["data"]["activeTargets"] if status == 200 else []
        labels = [each["discoveredLabels"] for each in targets]
        return [
            it["__address__"].split(":")[1] for it in labels if it["__meta_serf_service"] == name
        ]

    def listed(name):
        with connect(reader.rpc_addr) as client:
            return [each.port for each in client.services(name, healthy=True, stale=True)]

    def all_agree():
        for read in (listed, resolved, scraped, balanced):
            until_is(
                f"the {read.__name__} instances",
                lambda read=read: {(name, int(port)) for name in SERVICES for port in read(name)},
                {(name, port) for (_, name), port in ports.items()},
            )

    all_agree()
    backends.fail([ports.pop(("h2", "api"))])
    all_agree()
    assert serf.statuses() == dict.fromkeys(("old", *HOSTS), "alive")
    assert "[ERR]" not in serf.log()


def test_a_serf_agent_that_is_asked_for_definitions_merely_acks(agents):
    serf = agents.start("serf", "old", LOCAL, "-tag=svc~=1" + "A" * 24, "-tag=role=db")
    table = {"name": "api", "port": 9002, "address": "::1", "tags": ["a", "b"], "meta": {"k": "v"}}
    config = {"services": {"api-2": table}, "gossip": {"gossip_interval": "20ms"}}
    node = agents.start("serfd", "new", f"-retry-join=127.0.0.1:{free_port()}", config=config)

    def services(*options):
        return run(SERFCTL, "services", f"-rpc-addr={node.rpc_addr}", *options)

    with connect(node.rpc_addr) as client, pytest.raises(RpcError, match="joining"):
        client.services()
    assert json.loads(services("-stale", "-format=json", "API").stdout)["instances"] == [
        {**table, "id": "api-2", "node": "new", "weight": 1, "health": "passing"}
    ]
    node.join(serf)
    until("the node stops waiting for what nobody has", lambda: services().returncode == 0)
    assert [line.split() for line in services().stdout.splitlines()] == [
        ["api", "new", "passing", "[::1]:9002", "api-2", "a,b"],
        ["db", "old", "passing", "127.0.0.1", "db"],
    ]
    assert "no instances of web" in services("web").stderr
    assert "Cannot fetch the services" in node.log()
    assert "[ERR]" not in serf.log()
    assert "[WARN]" not in serf.log()

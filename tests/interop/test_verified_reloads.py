"""After a quick pair of changes, HAProxy and nginx send requests to the servers of the catalog.

For a long run on a loaded machine: PAIRS=100 pytest tests/interop/test_verified_reloads.py
"""

import http.client
import os
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random

import pytest

from serfd.client import connect
from tests.end_to_end.processes import LIMIT, Agents, until, until_is
from tests.interop.load_balancers import Backends, Balancer, haproxy, nginx

pytestmark = pytest.mark.interop("haproxy", "nginx")

PAIRS = int(os.environ.get("PAIRS", "3"))
START_TIME = 0.5
"""Seconds that each start of HAProxy takes at least, as it does on a busy machine."""
OLD_WORKERS_ACCEPT = 1.0
"""Seconds for which the workers of before a reload may still accept a connection."""


def slow_haproxy(folder: Path) -> Balancer:
    balancer, script = haproxy(folder), folder / "slow.lua"
    script.write_text(f'if os.getenv("BUSY") then os.execute("sleep {START_TIME}") end')
    balancer.changes = {**balancer.changes, "\nglobal\n": f"\nglobal\n    lua-load {script}\n"}
    balancer.argv = ["env", "BUSY=1", *balancer.argv]
    return balancer


def served_by(balancer: Balancer) -> set[int]:
    """Return the ports of the backends that answer a dozen requests; none if one fails."""
    ports = set()
    for _ in range(12):
        connection = http.client.HTTPConnection("127.0.0.1", balancer.port, timeout=LIMIT)
        try:
            connection.request("GET", "/")
            ports.add(int(connection.getresponse().read()))
        except OSError, ValueError:
            return set()
        finally:
            connection.close()
    return ports


def test_after_a_confirmed_pair_of_changes_the_catalogs_servers_get_the_requests(
    agents: Agents, tmp_path: Path
) -> None:
    balancers, backends, random = [slow_haproxy(tmp_path), nginx(tmp_path)], Backends(3), Random(1)
    plugins = {
        each.name: {
            **each.settings(),
            "service": "web",
            "wait": "10ms",
            "verify": f"http://127.0.0.1:{each.port}/serfd-digest",
        }
        for each in balancers
    }
    services = {str(port): {"name": "web", "port": port} for port in backends.ports}
    config = {"plugins": plugins, "services": services}
    with ExitStack() as stack:
        stack.callback(backends.end)
        agent = agents.start("serfd", "first", config=config)
        for each in balancers:
            until(f"{each.target} is written", each.target.exists)
            stack.enter_context(each.running())
        for each in balancers:
            until_is("the servers", partial(served_by, each), set(backends.ports))
        serving = set(backends.ports)
        client = stack.enter_context(connect(agent.rpc_addr))
        for _ in range(PAIRS):
            before = balancers[0].reloads
            first, second = random.choices(backends.ports[1:], k=2)
            client.maintenance(str(first), enable=first in serving)
            serving ^= {first}
            until("the first reload begins", lambda: balancers[0].reloads > before)  # noqa: B023
            (client.drain if second in serving else client.undrain)(str(second), delay=0)
            serving ^= {second}
            for each in balancers:
                until_is(each.name, partial(served_by, each), serving, OLD_WORKERS_ACCEPT)

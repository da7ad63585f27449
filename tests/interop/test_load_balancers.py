"""HAProxy and nginx follow a cluster of real serfd processes while traffic continues."""

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from tests.end_to_end.processes import AgentProcess, Agents, run, until, until_is
from tests.interop.load_balancers import Answer, Backends, Balancer, Traffic, haproxy, nginx
from tests.plugins.values import bundled, member

pytestmark = pytest.mark.interop("haproxy", "nginx")

BACKENDS = 20
EARLY = 2
FAILING = 5
STARTED_TOGETHER = 6

GOSSIP = {"probe_interval": "300ms", "probe_timeout": "150ms"}
# Simultaneous failures are detected one after the other, over a second or two.
WAITS = {"wait": "3s", "wait_max": "20s"}


def start_webs(agents: Agents, ports: Sequence[int], first: AgentProcess) -> list[AgentProcess]:
    def start(port: int) -> AgentProcess:
        web = agents.prepare(
            "serfd", f"web{port}", "-tag=role=web", f"-tag=port={port}", f"-join={first.bind}",
            config={"gossip": GOSSIP},
        )  # fmt: skip
        agents.launch(web)
        return web

    with ThreadPoolExecutor(STARTED_TOGETHER) as pool:
        return list(pool.map(start, ports))


def test_balancers_follow_twenty_backends_when_five_fail_at_the_same_time(
    agents: Agents, tmp_path: Path
) -> None:
    balancers = [haproxy(tmp_path), nginx(tmp_path)]
    backends = Backends(BACKENDS)
    plugins = {
        each.name: {**each.settings(), **WAITS, "tags": {"role": "web"}} for each in balancers
    }
    with ExitStack() as stack:
        stack.callback(backends.end)
        first = agents.start("serfd", "first", config={"gossip": GOSSIP, "plugins": plugins})
        webs = start_webs(agents, backends.ports[:EARLY], first)
        for balancer in balancers:
            until_is(f"backends in {balancer.target}", partial(servers, balancer), EARLY)
            # Nothing was running that could be reloaded. The plugin keeps trying.
            assert balancer.reloads == 0
            stack.enter_context(balancer.running())
        for balancer in balancers:
            until(f"{balancer.name} is reloaded", partial(reloads, balancer))
        traffic = {each.name: Traffic(each.port) for each in balancers}
        for each in traffic.values():
            stack.callback(each.end)
            each.wait_for_members(EARLY)

        # The other backends join: no request is lost, not even during a reload.
        seen = {name: len(each.answers) for name, each in traffic.items()}
        webs += start_webs(agents, backends.ports[EARLY:], first)
        for each in traffic.values():
            each.wait_for_members(BACKENDS)
        lost = {name: failed(each.since(seen[name])) for name, each in traffic.items()}
        assert lost == {"haproxy": [], "nginx": []}

        # Five agents and their backends fail at the same time.
        before = {each.name: each.reloads for each in balancers}
        for web in webs[:FAILING]:
            web.process.kill()
        backends.fail(backends.ports[:FAILING])
        for each in traffic.values():
            each.wait_for_members(BACKENDS - FAILING)
        after = {name: each.more(500) for name, each in traffic.items()}
        for balancer in balancers:
            answers = after[balancer.name]
            assert failed(answers) == []
            # Many backends answered, and none of those that failed.
            used = {int(answer.body) for answer in answers}
            assert used <= set(backends.ports[FAILING:])
            assert len(used) > BACKENDS / 2
            assert 1 <= balancer.reloads - before[balancer.name] <= 2
            assert servers(balancer) == BACKENDS - FAILING


def servers(balancer: Balancer) -> int:
    if not balancer.target.exists():
        return 0
    lines = balancer.target.read_text().splitlines()
    return sum(line.strip().startswith("server ") and "127.0.0.1:" in line for line in lines)


def reloads(balancer: Balancer) -> int:
    return balancer.reloads


def failed(answers: Sequence[Answer]) -> list[Answer]:
    return [answer for answer in answers if answer.status != 200]


@pytest.mark.parametrize("make", [haproxy, nginx])
def test_no_member_can_make_a_balancer_reject_the_file(
    make: Callable[[Path], Balancer], tmp_path: Path
) -> None:
    balancer = make(tmp_path)
    template = str(balancer.settings()["template"])
    members = [
        member("web", 1, {"port": "8081"}),
        *(member(name, 2) for name in ("a b", "a_b", "a/b", "a_b_2", "x" * 255, "#", "{", "")),
        *(
            member(f"bad{number}", 3, {"port": port})
            for number, port in enumerate(("99999", "0", "-1", "80 weight 256", "", "1e3", "\n"))
        ),
    ]
    rendered = bundled("template").Template(template).render(members, member("first", 9), None)
    balancer.target.write_bytes(rendered)
    checked = run(*(part.replace("{}", str(balancer.target)) for part in balancer.check))
    assert checked.returncode == 0, checked.stderr
    assert b"10.0.0.1:8081" in rendered
    assert rendered.count(b"10.0.0.2:8080") == 8
    assert b"10.0.0.3" not in rendered

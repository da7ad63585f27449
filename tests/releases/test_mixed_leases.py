"""Many leases on real daemons of today, the last release, and 0.4.0, which reads no bundles."""

import pytest

from tests.releases.sources import LAST, ROOT, code_of
from tests.system.processes import agents, all_see, until, until_is

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

RESOURCES = [f"r{number}" for number in range(8)]


@pytest.mark.parametrize("release", ["0.4.0", LAST])
def test_a_voter_that_is_rolled_back_renews_all_leases_and_takes_them_over(
    agents, tmp_path, release
):
    old, log, running = code_of(release, tmp_path / "old"), tmp_path / "log", {}
    log.touch()

    def start(name, code):
        things = {
            each: {
                "gained": f"echo {each} {name} >> {log}", "quorum": "majority of 3",
                "prefer": ["n1", "n2", "n3"], "allowance": "0s", "timeout": "2s",
            }
            for each in RESOURCES
        }  # fmt: skip
        config = {"state_dir": str(tmp_path / name), "plugins": {"owner": {"things": things}}}
        agent = agents.prepare("serfd", name, config=config, env={"PYTHONPATH": str(code)})
        if (before := running.get(name)) is not None:
            before.kill()
            agent.launch(before.bind, before.rpc_addr)
            agent.wait_until_ready()
        else:
            agents.launch(agent)
        running[name] = agent
        for other in running.keys() - {name}:
            agent.join(running[other])

    def starts():
        return sorted(log.read_text().splitlines())

    def starts_on(name):
        return [f"{each} {name}" for each in RESOURCES]

    for name in "n1", "n2", "n3":
        start(name, ROOT)
    # If n1 stalls for seconds while the cluster starts, n2 rightly holds before it.
    until("n1 holds all", lambda: set(starts()).issuperset(starts_on("n1")))
    log.write_text("")
    start("n2", old)
    # From now on, n1 needs a vote of n2 for each lease.
    running.pop("n3").kill()
    all_see([running["n1"]], n3="failed")
    assert starts() == []
    start("n3", ROOT)
    running.pop("n1").kill()
    until_is("the starts", starts, starts_on("n2"))

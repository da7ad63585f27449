"""Many leases on real daemons of today and of the last release."""

import re

import pytest

from tests.end_to_end.processes import agents, all_see, until_is
from tests.releases.holdings import holders
from tests.releases.sources import ROOT, last_release_in

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

RESOURCES = [f"r{number}" for number in range(8)]


def test_a_voter_that_is_rolled_back_renews_all_leases_and_takes_them_over(agents, tmp_path):
    old, log, running = last_release_in(tmp_path / "old"), tmp_path / "log", {}
    log.touch()

    def start(name, code):
        things = {
            each: {
                "gained": f"echo gained {each} {name} $(date +%T.%3N) >> {log}",
                "lost": f"echo lost {each} {name} $(date +%T.%3N) >> {log}",
                "quorum": "majority of 3",
                "prefer": ["n1", "n2", "n3"],
                "allowance": "0s",
                "timeout": "2s",
            }
            for each in RESOURCES
        }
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

    def kill(name):
        running.pop(name).kill()
        with log.open("a") as lines:
            lines.writelines(f"killed {each} {name} -\n" for each in RESOURCES)

    def starts():
        return log.read_text().count("gained")

    def wait_until_all_run_on(name):
        until_is("the holders", lambda: holders(log.read_text()), dict.fromkeys(RESOURCES, name))

    for name in "n1", "n2", "n3":
        start(name, ROOT)
    wait_until_all_run_on("n1")
    before = starts()
    start("n2", old)
    # From now on, n1 needs a vote of n2 for each lease.
    kill("n3")
    all_see([running["n1"]], n3="failed")
    assert starts() == before
    start("n3", ROOT)
    kill("n1")
    # n3 lets n2 go first for only a step of 0.25 s. If n2 is later, n3 wins and then hands over.
    wait_until_all_run_on("n2")
    takeover = log.read_text().rpartition("killed")[2]
    assert sorted(re.findall(r"gained (\w+) n2", takeover)) == RESOURCES

"""One rolling deploy among simulated members: `python bench/large_deploy.py [MEMBERS]`.

Each member runs the real daemon and the plugin `runner` on virtual time; only the job's program is
replaced. A fifth of the members deploy at once. The bytes are those of UDP, with 71 for the headers
and the encryption of each packet, and without compression.
"""

import sys
import time

from plugins.runner import Plugin
from serfd.ctl.commands.run import request
from serfd.hooks import ProcessResult, Seconds
from serfd.testing import SerfCluster

SECRET = "correct horse battery staple"
PACKET_OVERHEAD = 71
TIME_MAX = 600


def main(size: int) -> None:
    runs: list[str] = []
    job = {
        "command": ["deploy"], "version": "1", "drain": "web", "converge": True,
        "at_once": size // 5, "healthy_for": "1s", "drain_delay": "1s",
    }  # fmt: skip

    class Runner(Plugin):
        def __init__(self, agent, settings):
            def program(*_, **__):
                runs.append(agent.name)
                result = ProcessResult(0, b"", b"", False, Seconds(1))
                return agent.sleep(1).addCallback(lambda _: result)

            agent.run = program
            super().__init__(agent, settings)
            self.agent = agent

    with SerfCluster(size, services={"web": {"port": 80}}) as cluster:
        runners = cluster.load(
            Runner, "runner", on=cluster.names, secret=SECRET, jobs={"deploy": job}
        )
        cluster.run(20)
        agent, simulation = runners[0].agent, cluster.simulation

        def sent() -> int:
            return simulation.packet_bytes + PACKET_OVERHEAD * simulation.packets

        began, cpu, before, fewest = cluster.now, time.process_time(), sent(), size
        agent.user_event("run", request("deploy", {}, SECRET), coalesce=False)
        while sum(each.name == "run-done" for each in cluster.user_events("n1")) < size:
            assert cluster.now - began < TIME_MAX, "the deploy has not ended"
            cluster.run(0.25)
            withdrawn = sum(bool(each.agent.registry.withdrawals()) for each in runners)
            fewest = min(fewest, size - withdrawn)
        took = cluster.now - began
        cluster.run(5)  # until gossip is quiet
        cpu, sent_by_one = (time.process_time() - cpu) / size, (sent() - before) / size
        listings = []
        agent.cluster_deploys().addBoth(listings.append)
        cluster.run(10)
        (web,) = listings[0].services
        current = sum(each.state == "current" for each in web.versions.values())
        print(f"{size} members: {web.deploys[0].result} in {took:.0f} s of virtual time")
        print(f"{len(runs)} runs on {len(set(runs))} members; {current} have the version")
        print(f"at least {fewest} served at each moment, with at_once = {job['at_once']}")
        print(f"each member sent {sent_by_one / 1000:.0f} kB, and took {cpu:.2f} s of CPU")


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 200)

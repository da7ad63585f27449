"""Whatever the order of crashes, leaves and restarts, all members end up missing the same ones."""

from random import Random

import pytest

from serfd.agent.outages.rules import GRACE
from tests.sim.clusters import seeds

pytestmark = pytest.mark.slow

STEPS = 14


@pytest.mark.parametrize("state", [{}, {"state_dir": ""}], ids=["stored", "not stored"])
@pytest.mark.parametrize("seed", seeds(1, 2, 3))
def test_the_missing_members_are_those_that_have_ended_without_a_persons_word(shop, seed, state):
    rng = Random(seed)
    shop = shop(6, seed=seed, return_timeout="20s", **state)
    cluster = shop.cluster
    running, missed, done = set(cluster.names), set(), []
    everybody = sorted(running)
    for _ in range(STEPS):
        name, stopped = rng.choice(sorted(running)), sorted(set(everybody) - running)
        steps = ["restart", "pause", "cut off"] + ["crash", "leave", "reboot"] * (len(running) > 3)
        steps += ["return"] * 2 * bool(stopped) + ["force", "prune"] * bool(missed)
        step = rng.choice(steps + ["power cut"] * (not state))
        done.append((step, name))
        if step in ("crash", "leave", "reboot"):
            if step == "reboot":
                shop.agent(name).registry.set_maintenance("", enable=True, until_restart=True)
                cluster.run(2)
            (cluster.fail if step == "crash" else cluster.leave)(name)
            running.remove(name)
            missed |= set() if step == "leave" else {name}
        elif step in ("force", "prune"):
            missed.remove(gone := rng.choice(sorted(missed)))
            done.append(gone)
            shop.agent(name).force_leave(gone, prune=step == "prune")
        elif step == "return":
            done.append(back := rng.choice(stopped))
            shop.boot(back)
            running.add(back)
            missed.discard(back)
        elif step == "power cut":
            shop.crash(*sorted(running))
            shop.boot(*rng.sample(sorted(running), len(running)))
        elif step == "cut off":
            with cluster.simulation.partition({name}):
                if missed:
                    missed.remove(gone := rng.choice(sorted(missed)))
                    shop.agent(rng.choice(sorted(running))).force_leave(gone, prune=True)
                cluster.run(60)
            cluster.run(40)
        elif step == "pause":
            cluster.simulation.pause(name, 40)
            cluster.run(41)
        else:
            shop.crash(name)
            shop.boot(name)
        cluster.run(rng.choice([3, 3, 40]))
    cluster.run(3 * GRACE)
    found = {name: {key[1] for key in shop.down(name) if key[0] == "member"} for name in running}
    assert found == dict.fromkeys(running, missed), done

"""A run with faults that the seed determines, which ends when the cluster agrees again.

`python -m serfd.sim` calls `play`.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from itertools import product
from math import comb, inf
from random import Random
from traceback import extract_tb

from msgspec.structs import replace

from serfd.config.durations import Seconds
from serfd.config.settings import PROFILES, Config
from serfd.events import Status
from serfd.sim import checks
from serfd.sim.agenda import Step
from serfd.sim.cluster import Cluster
from serfd.sim.faults import Fault, Kind, draw_faults
from serfd.sim.inflict import inflict
from serfd.sim.record import CheckFailed
from serfd.sim.traffic import Traffic
from serfd.sim.truth import Shares, Truth

FAULT_EVERY = 8.0
"""Seconds between two faults, on average."""
EVENT_EVERY = 15.0
"""Seconds between two user events, on average."""
QUERY_EVERY = 30.0
QUIET_AFTER = 2.0
"""Seconds without a fault after which the run counts as quiet."""
SERVICES_EVERY = 4.0
"""Seconds between changes of services, on average; only even seeds have them."""
SEALED_EVERY = 4
"""Every fourth seed runs with encryption and long names, which is slower."""
OLD_SHARE = 0.25
"""Share of the runs in which restarted nodes speak an older protocol, and have no coordinates."""
FAST_SHARE = 0.15
"""Share of the other runs in which restarted nodes have `fail_after`."""
SIZES = {(3, 8): 800, (9, 20): 180, (21, 60): 18, (61, 200): 2}
"""Of 1,000 runs, how many have a number of nodes in this range. Small clusters are quick, and have
the fewest other members to make up for a mistake."""
KEYS = (bytes(range(32)), bytes(range(16)))


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a seeded run."""

    cluster: Cluster
    faults: list[Fault]
    joined_in: float
    """Seconds from the first joins until every node listed every other as alive."""
    agreed_in: float
    """Seconds from the end of the last fault until all agreed again."""
    agreed_bound: float
    """The seconds that this was allowed to take."""
    failure: CheckFailed | None
    """The check that failed, if one did."""
    shares: Shares = field(default_factory=Shares)


def draw_cluster(seed: int) -> tuple[int, str]:
    """Return the number of nodes and the profile for a seed."""
    rng = Random(f"{seed} size")
    (sizes,) = rng.choices(list(SIZES), list(SIZES.values()))
    return rng.randint(*sizes), rng.choice(sorted(PROFILES))


def play(
    seed: int,
    *,
    nodes: int,
    seconds: float,
    loss: float = 0.0,
    profile: str = "lan",
    only: Collection[int] | None = None,
    replay: str = "",
) -> Outcome:
    """Let nodes join, inflict faults for this many seconds, then wait until all agree.

    `loss`: the share of packets lost during the whole run. `only`: the numbers of the faults to
    inflict, if not all. `replay`: how to repeat the run. A check that fails is in the outcome; it
    is not raised.
    """
    cluster = _build(seed, nodes, loss, profile, replay)
    config = cluster.config
    fail_on = cluster.record.fail_on
    joined_in = agreed_in = agreed_bound = 0.0
    failure = None
    shares = Shares()
    faults = draw_faults(
        Random(f"{seed} faults"), list(cluster.processes), seconds=seconds, every=FAULT_EVERY
    )
    if only is not None:
        faults = [fault for number, fault in enumerate(faults) if number in only]
    rng = Random(f"{seed} events")
    traffic = Traffic(cluster, rng)
    try:
        joined_in = cluster.join_all(limit=cluster.convergence_bound)
        began_at = cluster.now
        for fault in faults:
            cluster.after(fault.at, inflict, cluster, fault, traffic)
        intervals: dict[Step, float] = {traffic.send_event: EVENT_EVERY, traffic.ask: QUERY_EVERY}
        if seed % 2 == 0:
            intervals[traffic.change_services] = SERVICES_EVERY
        for step, interval in intervals.items():
            for _ in range(int(seconds / interval)):
                cluster.after(rng.uniform(0, seconds), step)
        cluster.run(max([seconds, *(_surely_over_after(fault, config) for fault in faults)]))
        limit = seconds + QUIET_AFTER
        cluster.run_until(lambda: cluster.quiet_for >= QUIET_AFTER, limit=limit)
        over_at = max(_end_of_faults(cluster), began_at + (faults[-1].at if faults else 0.0))
        agreed_bound = cluster.convergence_bound
        deadline = over_at + agreed_bound
        while fault_left := cluster.disagreement or cluster.unrest or traffic.undelivered:
            if cluster.now > deadline:
                raise cluster.record.failure(f"{agreed_bound:.0f} s after the faults: {fault_left}")
            cluster.pass_time(config.gossip.probe_interval)
        agreed_in = cluster.now - over_at
        # The cluster must go on agreeing.
        cluster.run(2 * config.gossip.probe_interval)
        fail_on(cluster.disagreement)
        for island in checks.find_islands(cluster.running):
            fail_on(checks.endings(island, cluster.ended()))
        coalesced = config.coalesce_period > 0
        grace = config.gossip.gossip_to_the_dead_time + config.coalesce_period
        for process in cluster.running:
            fail_on(checks.reports(process, coalesced=coalesced))
            fail_on(checks.revivals(process, cluster.started, grace=grace))
            fail_on(checks.farewells(process))
        fail_on(traffic.overtaken)
        _count_judged(cluster, traffic, shares)
        _check_service(cluster, traffic, shares)
    except CheckFailed as failed:
        failure = failed
    except Exception as error:  # noqa: BLE001 - it must not end a run of thousands of seeds
        place = extract_tb(error.__traceback__)[-1]
        failure = cluster.record.failure(f"{error!r} in {place.filename}:{place.lineno}")
    return Outcome(cluster, faults, joined_in, agreed_in, agreed_bound, failure, shares)


def fewest_faults(count: int, fails: Callable[[Sequence[int]], bool]) -> list[int]:
    """Return the numbers of as few of `count` faults as a run still fails with.

    Half of them are left out first, then smaller and smaller groups, as in delta debugging (Zeller
    and Hildebrandt, 2002). `fails`: whether a run with only these faults fails.
    """
    kept = list(range(count))
    group = (count + 1) // 2
    while group:
        at = 0
        while at < len(kept):
            fewer = kept[:at] + kept[at + group :]
            if fails(fewer):
                kept = fewer
            else:
                at += group
        group //= 2
    return kept


def _build(seed: int, nodes: int, loss: float, profile: str, replay: str) -> Cluster:
    """Start nodes with settings that the seed determines."""
    rng = Random(f"{seed} settings")
    sealed = seed % SEALED_EVERY == 0
    config = Config(
        gossip=PROFILES[profile], coalesce_period=Seconds(rng.choice((0.0, 0.0, 0.0, 3.0)))
    )
    latency = 0.04 if profile == "wan" else 0.0004
    cluster = Cluster(
        nodes,
        seed,
        config=config,
        keys=KEYS[:1] if sealed else (),
        names="member-{}" if sealed else "n{}",
        latency=latency,
        jitter=latency / 2,
        loss=loss,
        joined=False,
        snapshots=rng.choice((True, False)),
        replay=replay,
    )
    if rng.random() < OLD_SHARE:
        cluster.config = replace(config, protocol=4, disable_coordinates=True)
    elif rng.random() < FAST_SHARE:
        cluster.config = replace(config, fail_after=config.gossip.probe_interval)
    return cluster


def _surely_over_after(fault: Fault, config: Config) -> float:
    """Return the seconds from the start of the faults by which this one is surely over.

    A node that leaves and comes back must finish its leave before its absence begins.
    """
    leaving = 2 * config.broadcast_timeout if fault.kind in (Kind.RETURN, Kind.LAST_TAG) else 0.0
    return fault.at + leaving + fault.lasts + QUIET_AFTER


def _end_of_faults(cluster: Cluster) -> float:
    """Return when the last fault really ended; a permanent one counts with its beginning."""
    spells = Truth(cluster.history).spells
    return max(
        (spell.since if spell.until == inf else spell.until for spell in spells), default=0.0
    )


def _count_judged(cluster: Cluster, traffic: Traffic, shares: Shares) -> None:
    """Count what the checks at the end of a run have judged, and what they have exempted."""
    running = cluster.running
    islands = checks.find_islands(running)
    together = sum(comb(len(island), 2) for island in islands)
    shares.count("pairs of nodes agree", judged=together, cases=comb(len(running), 2))
    for gone, island in product(cluster.ended(), islands):
        shares.judges("a member has left or failed, as it did", checks.is_end_known(gone, island))
    traffic.count_judged(shares)


def _check_service(cluster: Cluster, traffic: Traffic, shares: Shares) -> None:
    """After the faults, every member that a random node lists must answer its query."""
    asked = traffic.ask()
    assert asked is not None
    cluster.run_until(lambda: asked.finished_at, limit=checks.command_bound(cluster.config))
    alive = asked.process.node.status_counts()[Status.ALIVE]
    # With packet loss, a query or its answer may be lost, so missing answers are no failure.
    is_promised = not cluster.network.loss
    promised = alive if is_promised else 0
    shares.count("members answer a query", judged=promised, cases=promised)
    if is_promised and len(asked.answers) != alive:
        raise cluster.record.failure(f"{len(asked.answers)} of {alive} members answer a query")
    cluster.record.fail_on(traffic.wrong_answer)

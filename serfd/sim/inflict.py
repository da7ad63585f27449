"""What each kind of fault does to a simulated cluster.

A seeded run schedules `inflict` for each fault that it has drawn.
"""

from base64 import b64encode
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import replace
from functools import partial
from random import Random

from serfd.events import Status
from serfd.protocol.serf.keys import INSTALL, REMOVE, USE
from serfd.sim.checks import AFTER_FAREWELL
from serfd.sim.cluster import EPOCH, Cluster
from serfd.sim.faults import Fault, Kind
from serfd.sim.process import End, IssuedCommand, Process
from serfd.sim.traffic import Traffic

STORM_EVENTS = 60
"""Events of a storm. Those of a whole run must fit the 512 that a node remembers."""
KEY_STEP = 4.0
"""Seconds between two commands of an operator who replaces a key."""
KEY_COMMANDS_MAX = 10
"""Commands after which the operator gives up."""
PRUNE_STEP = 2.0
"""Seconds between two looks of an operator who waits for a failure."""
DEPLOY_GAP = 0.15
"""Seconds between two deploys. With the outage, that is less than a node holds the first back."""


def inflict(cluster: Cluster, fault: Fault, traffic: Traffic) -> None:
    """Start a fault, which ends by itself; a fault of a process that has ended is left out."""
    others = [key for key in cluster.processes if key not in fault.who]
    if any(not cluster.processes[key].is_running for key in fault.who):
        return
    key = fault.who[0] if fault.who else ""
    for_a_time = partial(_for_a_time, cluster, fault)
    match fault.kind:
        case Kind.CRASH:
            cluster.kill(key)
        case Kind.BOUNCE | Kind.MOVE | Kind.MASS_RESTART | Kind.STALE_DISK:
            _crash_and_restart(cluster, fault)
        case Kind.PAUSE:
            cluster.pause(key, fault.lasts)
        case Kind.SLOW:
            for_a_time(cluster.slow(key, fault.much))
        case Kind.DEAF:
            for_a_time(cluster.cut(others, fault.who))
        case Kind.MUTE:
            for_a_time(cluster.cut(fault.who, others))
        case Kind.PARTITION:
            for_a_time(cluster.partition(fault.who))
        case Kind.LOSS:
            for_a_time(cluster.lossy(fault.much))
        case Kind.LEAVE:
            cluster.leave(key)
        case Kind.RETURN:
            _leave_and_restart(cluster, fault)
        case Kind.LAST_TAG:
            _leave_and_restart(cluster, fault)
            cluster.after(fault.much, _set_last_tag, cluster, cluster.processes[key])
        case Kind.EARLY_PRUNE | Kind.LATE_PRUNE:
            _prune_and_restart(cluster, fault, traffic)
        case Kind.MISSED_DEPLOY:
            _miss_deploy(cluster, fault, traffic)
        case Kind.TAG:
            cluster.update_tags(key, {"changed": f"{cluster.now:.3f}"})
        case Kind.JUMBLE:
            for_a_time(cluster.disturbed(cluster.network.jumbled(fault.much)))
        case Kind.NO_STREAMS:
            for_a_time(cluster.disturbed(cluster.network.without_streams(key)))
        case Kind.CLOCK:
            cluster.record.note(key, "sets its clock", f"by {fault.much:.0f} s")
            cluster.processes[key].node.clock_read(cluster.now, EPOCH + cluster.now + fault.much)
        case Kind.TWIN:
            _start_twin(cluster, fault)
        case Kind.NEW_KEY:
            _replace_key(cluster, key)
        case Kind.STORM:
            cluster.record.note(key, "sends", f"{STORM_EVENTS} events")
            for _ in range(STORM_EVENTS):
                traffic.send_event(key)


def _crash_and_restart(cluster: Cluster, fault: Fault) -> None:
    for key in fault.who:
        cluster.kill(key)
        if fault.kind is Kind.STALE_DISK:
            # A full disk and a torn write have the same result: a line without its end is not read.
            lines = cluster.interpreter.snapshots.get(key, [])
            del lines[int(len(lines) * (1 - fault.much)) :]
        again = partial(cluster.restart, key, new_address=fault.kind is Kind.MOVE)
        cluster.after(fault.lasts, again)


def _leave_and_restart(cluster: Cluster, fault: Fault) -> None:
    def left(issued: IssuedCommand) -> None:
        cluster.after(fault.lasts, cluster.restart, issued.process.key)

    cluster.leave(fault.who[0]).on_finish.append(left)


def _set_last_tag(cluster: Cluster, process: Process) -> None:
    if process.is_running and not process.is_paused:
        name = AFTER_FAREWELL if process.machine.table.leaving else "leaves"
        cluster.update_tags(process.key, {name: "yes"})


def _prune_and_restart(cluster: Cluster, fault: Fault, traffic: Traffic) -> None:
    """Replace a host as a script does. If it has a snapshot, it returns through that alone."""
    victim = cluster.processes[fault.who[0]]
    cluster.kill(victim.key)

    def prune() -> None:
        operator = traffic.choose_node()
        if operator is None or cluster.processes[victim.key] is not victim:
            return
        member = operator.node.member(victim.name)
        has_failed = member is not None and member.status is Status.FAILED
        if has_failed or fault.kind is Kind.EARLY_PRUNE:
            cluster.force_leave(operator.key, victim.name, prune=True)
        else:
            cluster.after(PRUNE_STEP, prune)

    prune()
    has_snapshot = victim.key in cluster.interpreter.snapshots
    cluster.after(fault.lasts, partial(cluster.restart, victim.key, rejoin=not has_snapshot))


def _miss_deploy(cluster: Cluster, fault: Fault, traffic: Traffic) -> None:
    """Let a node get one deploy by gossip, and the next in a state exchange after an outage."""
    victim = cluster.processes[fault.who[0]]

    def cut_off() -> None:
        inflict(cluster, replace(fault, kind=Kind.PARTITION), traffic)
        cluster.after(fault.lasts, exchange_state)

    def exchange_state() -> None:
        if victim.is_running and not victim.is_paused:
            ask_any = partial(victim.machine.state_requests.ask_any, is_urgent=True)
            cluster.issue(victim, victim.node.call(cluster.now, ask_any))

    cluster.after(DEPLOY_GAP / 2, cut_off)
    traffic.deploy_twice(DEPLOY_GAP)


def _for_a_time(cluster: Cluster, fault: Fault, disturbance: AbstractContextManager[None]) -> None:
    """Enter `disturbance` now and leave it when the fault is over; note both in the history."""
    stack = ExitStack()
    stack.enter_context(disturbance)
    cluster.record.note(" ".join(fault.who), fault.kind.value, fault.extent)

    def over() -> None:
        stack.close()
        cluster.record.note(" ".join(fault.who), f"no longer {fault.kind.value}")

    cluster.after(fault.lasts, over)


def _start_twin(cluster: Cluster, fault: Fault) -> None:
    """Let a second node with the victim's name join, and remove it when the fault is over.

    If the original node has lost the conflict over the name and stopped, it is restarted then.
    """
    holder = cluster.processes[fault.who[0]]
    others = [process for process in cluster.running if process is not holder]
    twin = cluster.start(f"twin-{len(cluster.started)}", name=holder.name)
    cluster.join(twin.key, *(process.key for process in others[:1]))

    def over() -> None:
        if twin.is_running:
            cluster.kill(twin.key)
        del cluster.interpreter.processes[twin.key]
        if holder.end is End.STOPPED:
            cluster.restart(holder.key)

    _for_a_time(cluster, fault, cluster.disturbed(nullcontext()))
    cluster.after(fault.lasts, over)


def _replace_key(cluster: Cluster, place: str) -> None:
    """Install, use and remove as docs/operate/encryption says: repeat each step until all have it.

    Nodes that start meanwhile get the keys of the current step.
    """
    if len(cluster.keys) != 1:
        return  # There is no encryption, or another replacement is unfinished.
    old = cluster.keys[0]
    new = Random(cluster.now).randbytes(32)
    # Each step has its query, the key that it is about, and the keyring that it leads to.
    steps = [(INSTALL, new, (old, new)), (USE, new, (new, old)), (REMOVE, old, (new,))]

    def step(commands: int) -> None:
        if not {old, new}.issuperset(cluster.keys):
            return  # The next replacement has begun.
        if all(tuple(process.keyring.keys) == steps[0][2] for process in cluster.running):
            del steps[0]
        process = cluster.processes[place]
        if steps and commands and process.is_running and not process.is_paused:
            query, key, cluster.keys = steps[0]
            cluster.record.note(place, "sends", query)
            cluster.change_keys(place, query, b64encode(key).decode()).on_finish.append(
                lambda _: cluster.after(KEY_STEP, step, commands - 1)
            )

    step(KEY_COMMANDS_MAX)

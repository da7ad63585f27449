"""From the results of visits to findings: what is wrong, and on which node.

A test that fails with some members and passes with others blames those members. One that fails
with all blames this node. With a single member to compare with, it names both.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from msgspec import structs

from serfd.agent.problem_list import loopback_problem, shared_address_problem, stream_problem
from serfd.base.problems import NodeProblem
from serfd.config.settings import PACKET_SIZE_MIN, GossipConfig
from serfd.features.status.doctor.visit import LOSS_MAX, SIZE_MIN, Visit
from serfd.protocol.effects import Address

CLOCK_DIFFERENCE_MAX = 2.0
"""The most seconds by which the clocks of two members may differ without a finding."""
TUNNEL_PACKET_SIZE = 1200
"""Bytes of a datagram that fit through any tunnel that carries IPv6, whose least MTU is 1280."""


class Here(NamedTuple):
    """The node that has made the visits."""

    name: str
    advertised: Address
    bound_port: int
    gossip: GossipConfig
    listens_at: Callable[[Address], bool] = lambda _: False
    """Whether this node listens at an address besides the advertised one."""


_Test = Callable[[Here, Visit], NodeProblem | bool]
"""Judges one visit. It returns True if the test has passed, False if it could not be made, or the
problem, in whose cause `_THEM` stands for the visited member's name."""
_THEM = "\0"


def findings(here: Here, visits: Sequence[Visit]) -> Iterator[NodeProblem]:
    """Yield what the visits to members have shown."""
    for visit in visits:
        # A member whose address cannot work from here would fail every test, so it is reported for
        # that alone, and left out of the comparison below.
        problem = loopback_problem(visit.address, visit.address, [here.advertised.host])
        if problem is None and visit.answers_tcp is False and _leads_here(here, visit.address):
            problem = shared_address_problem([visit.name], visit.address)
        if problem is not None:
            yield _blaming(problem, visit.name, visit.name)
            visits = [other for other in visits if other is not visit]
    tests: list[_Test] = [
        _test_tcp_out,
        _test_advertised_address,
        _test_udp,
        _test_tcp_in,
        _test_packet_size,
        _test_large_tcp,
        _test_loss,
        _test_delay,
        _test_clock,
        _test_settings,
    ]
    for test in tests:
        results = {visit.name: test(here, visit) for visit in visits}
        faults = {
            name: result for name, result in results.items() if isinstance(result, NodeProblem)
        }
        has_none_passed = True not in results.values()
        kinds = {fault.kind for fault in faults.values()}
        is_alike = len(kinds) == 1 and "unreachable" not in kinds
        # This node alone is blamed for its advertised address, and for a fault of one kind with
        # several members while none passes. If all are unreachable, they may simply be down.
        if faults and (
            test is _test_advertised_address or (has_none_passed and is_alike and len(faults) > 1)
        ):
            alike: dict[NodeProblem, list[str]] = {}
            for name, fault in faults.items():
                alike.setdefault(fault, []).append(name)
            for fault, names in alike.items():
                yield _blaming(fault, ", ".join(names), here.name)
        else:
            for name, fault in faults.items():
                suspects = (here.name, name) if has_none_passed else (name,)
                yield _blaming(fault, name, *suspects)


def unaccepted_address(here: Here, visits: Sequence[Visit]) -> Iterator[NodeProblem]:
    """Yield a warning if all who answered decline to call back, and see this node at another IP.

    A member calls back only the address that it lists, and keeps a known node's old address while
    the node still answers there. A busy member declines too, and NAT changes the IP, so this is
    no proof and does not belong in the node's list of problems.
    """
    seen_at = {visit.name: visit.facts.seen_at for visit in visits if visit.facts}
    is_accepted = any(visit.promised_calls or visit.reaches_us_by_udp for visit in visits)
    if seen_at and not is_accepted and here.advertised.host not in seen_at.values():
        host = min(seen_at.values())
        yield NodeProblem(
            "address",
            f"{here.name} advertises {here.advertised}, but its connections come from {host}, and "
            f"{', '.join(seen_at)} declined to call it back",
            _readvertise(here, Address(host, here.bound_port)),
            nodes=(here.name,),
        )


def untested(visits: Sequence[Visit]) -> Iterator[str]:
    """Yield what the visits to members could not show."""
    gaps: dict[str, list[str]] = {}
    for visit in visits:
        if not visit.answers_tcp:
            gap = "TCP from there, clock and settings, for lack of a TCP connection"
        elif visit.facts is None:
            gap = "TCP and large packets from there, clock and settings (it runs Serf)"
        elif visit.reaches_us_by_tcp is None or visit.reaches_us_by_udp is None:
            gap = (
                "the call back (busy, heavy loss, or this node is not listed there at its address)"
            )
        else:
            gap = ""
        if gap:
            gaps.setdefault(gap, []).append(visit.name)
        if visit.largest_passed is None:
            why = "since too many packets are lost" if visit.answers_udp else "for lack of UDP"
            gaps.setdefault(f"packet size, {why}", []).append(visit.name)
        elif visit.answers_tcp and visit.passes_large_tcp is None:
            gaps.setdefault("large messages over TCP", []).append(visit.name)
    return (f"{', '.join(names)}: {gap}" for gap, names in gaps.items())


def _leads_here(here: Here, address: Address) -> bool:
    """Whether a visit to this address reaches this node itself, as one to Docker's bridge does."""
    return address == here.advertised or here.listens_at(address)


def _blaming(fault: NodeProblem, them: str, *nodes: str) -> NodeProblem:
    """Return `fault` with the names `them` in its cause, and with `nodes` as those to blame."""
    return structs.replace(fault, cause=fault.cause.replace(_THEM, them), nodes=nodes)


def _test_tcp_out(here: Here, visit: Visit) -> NodeProblem | bool:
    if visit.answers_tcp is not False:
        return bool(visit.answers_tcp)
    problem = stream_problem(_THEM, visit.tcp_error)
    if problem.kind != "unreachable":
        return problem
    if visit.answers_udp:
        cause = f"TCP from {here.name} does not reach {_THEM}, although UDP does"
        return NodeProblem("tcp", cause, _open("TCP", visit.address.port), "error")
    problem = stream_problem(f"{_THEM} at {visit.address}", visit.tcp_error)
    remedy = f"{problem.remedy}; if that member is behind a NAT, set advertise to its outer address"
    return structs.replace(problem, remedy=remedy)


def _is_misdirected(here: Here, visit: Visit) -> bool:
    """Whether the member reaches this node, but not where this node claims to be."""
    if not visit.answers_udp or visit.reaches_us_by_udp is not False or visit.reaches_us_by_tcp:
        return False
    # If the member sees this node at its advertised address, that address is right, and the fault
    # is a firewall, which `_test_udp` reports.
    return visit.facts is None or Address(visit.facts.seen_at, here.bound_port) != here.advertised


def _test_advertised_address(here: Here, visit: Visit) -> NodeProblem | bool:
    """Test that the member reaches this node at the address that this node advertises."""
    if not _is_misdirected(here, visit):
        return bool(visit.reaches_us_by_udp)
    better = Address(visit.facts.seen_at, here.bound_port) if visit.facts else "its real address"
    return NodeProblem(
        "address",
        f"{_THEM} cannot reach {here.name} at its advertised address {here.advertised}",
        _readvertise(here, better),
        "error",
    )


def _test_udp(here: Here, visit: Visit) -> NodeProblem | bool:
    if not (visit.answers_tcp or visit.answers_udp) or _is_misdirected(here, visit):
        return False
    port = visit.address.port
    if visit.reaches_us_by_udp is False:
        cause = f"UDP from {_THEM} does not reach {here.name}"
        port = here.advertised.port
    elif visit.answers_udp:
        return True
    elif visit.reaches_us_by_udp:
        cause = f"UDP from {here.name} does not reach {_THEM}"
    else:
        cause = f"UDP does not pass between {here.name} and {_THEM}"
    return NodeProblem("udp", cause, _open("UDP", port), "error")


def _test_tcp_in(here: Here, visit: Visit) -> NodeProblem | bool:
    if visit.reaches_us_by_tcp is not False or _is_misdirected(here, visit):
        return bool(visit.reaches_us_by_tcp)
    cause = f"TCP from {_THEM} does not reach {here.name}"
    return NodeProblem("tcp", cause, _open("TCP", here.advertised.port), "error")


def _test_packet_size(here: Here, visit: Visit) -> NodeProblem | bool:
    wanted = here.gossip.packet_size_max
    if visit.largest_passed in (None, wanted):
        # A member without `facts` sends no large packet back, so its visit does not clear this
        # node.
        return visit.largest_passed is not None and visit.facts is not None
    return NodeProblem(
        "mtu",
        f"packets of over {visit.largest_passed or SIZE_MIN} bytes are lost "
        f"between {here.name} and {_THEM}, and gossip sends up to {wanted}",
        _shrink(visit.largest_passed or 0),
        "error",
    )


def _test_large_tcp(here: Here, visit: Visit) -> NodeProblem | bool:
    if visit.passes_large_tcp is not False:
        return bool(visit.passes_large_tcp and visit.facts)
    cause = (
        f"large messages over TCP hang between {here.name} and {_THEM}, although small ones pass"
    )
    is_lower = here.gossip.packet_size_max > TUNNEL_PACKET_SIZE
    return NodeProblem("mtu", cause, _shrink(TUNNEL_PACKET_SIZE if is_lower else 0), "error")


def _test_loss(here: Here, visit: Visit) -> NodeProblem | bool:
    if not visit.answers_udp:
        return False
    loss = 1 - visit.echoes / visit.pings
    if loss <= LOSS_MAX:
        return loss <= LOSS_MAX / 2  # a member just below the limit does not clear this node
    cause = (
        f"packets are lost between {here.name} and {_THEM}: {100 * loss:.0f} % of {visit.pings} "
        f"pings got no answer, and a round trip takes {_duration(visit.round_trip)}"
    )
    return NodeProblem("loss", cause, "look for a congested or faulty link, or an overloaded host")


def _test_delay(here: Here, visit: Visit) -> NodeProblem | bool:
    limit = here.gossip.probe_timeout
    if not visit.answers_udp or visit.round_trip <= limit:
        return visit.answers_udp and visit.round_trip <= limit / 2
    cause = (
        f"a round trip between {here.name} and {_THEM} takes {_duration(visit.round_trip)}, "
        f"longer than the {_duration(limit)} of gossip.probe_timeout"
    )
    remedy = 'look for a congested link; if the delay is normal, use profile = "wan" on all members'
    return NodeProblem("delay", cause, remedy)


def _test_clock(here: Here, visit: Visit) -> NodeProblem | bool:
    if abs(visit.clock_lead) - visit.clock_uncertainty <= CLOCK_DIFFERENCE_MAX:
        return visit.facts is not None
    how = f"{abs(visit.clock_lead):.0f} s {'behind' if visit.clock_lead > 0 else 'ahead of'}"
    cause = f"the clock of {here.name} is {how} that of {_THEM}"
    return NodeProblem("clock", cause, "run NTP: scheduled jobs and the history use the clock")


def _test_settings(here: Here, visit: Visit) -> NodeProblem | bool:
    theirs = visit.facts.settings if visit.facts else {}
    different = [
        f"{name} {own:g} and {theirs[name]:g}"
        for name, own in structs.asdict(here.gossip).items()
        if theirs.get(name, own) != own
    ]
    if not different:
        return bool(theirs)
    cause = f"the gossip settings of {here.name} differ from those of {_THEM}: "
    remedy = "use the same profile and [gossip] table on all members"
    return NodeProblem("settings", cause + ", ".join(different), remedy)


def _readvertise(here: Here, better: Address | str) -> str:
    return f"set advertise to {better} and restart, or forward UDP and TCP from {here.advertised}"


def _shrink(size: int) -> str:
    """Return the remedy for a small MTU. `size`: the bytes of a datagram that passes, or 0."""
    lower = "lower gossip.packet_size_max" + (f" to {size}" if size >= PACKET_SIZE_MIN else "")
    return f"correct the MTU and let IP fragments pass, or {lower} on all members and restart"


def _duration(seconds: float) -> str:
    return f"{seconds:.1f} s" if seconds >= 1 else f"{max(1, round(1000 * seconds))} ms"


def _open(protocol: str, port: int) -> str:
    return f"allow {protocol} port {port}, in and out, in the firewall or security group"

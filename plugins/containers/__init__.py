"""Make the labelled containers of this host instances of services.

    [plugins.containers]
    socket = "/var/run/docker.sock"

follows Docker or Podman: a running container with the label `serfd.service=web` is an instance of
`web` at its published port.
"""

from collections.abc import Callable, Mapping, Sequence

from serfd.hooks import Agent, Needs, NodeProblem, Seconds, Struct, hookimpl

from .engine import Engine
from .follower import Follower
from .instances import Offer, offers_of

NAMED_MAX = 32
"""Containers whose faults are listed as problems one by one; the others are counted."""

_PATH_MAX = 107
"""Bytes of the path of a unix socket: unix(7)."""


class Plugin:
    """Passes the instances of the running containers to the registry, and reports faults."""

    class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
        """The table [plugins.containers]."""

        socket: str
        """The engine's unix socket: `/var/run/docker.sock`, or `/run/podman/podman.sock`."""

        registrator: bool = True
        """Read registrator's labels and environment variables, `SERVICE_*`, too."""

        interval: Seconds = Seconds(300.0)
        """Compare with the engine's list this often even if it reports no event."""

        timeout: Seconds = Seconds(10.0)
        """How long the engine may take for an answer."""

        def __post_init__(self) -> None:
            """Check the values that types cannot describe."""
            path = self.socket.encode()
            if not path.startswith(b"/") or b"\0" in path or len(path) > _PATH_MAX:
                raise ValueError(
                    f"socket is {self.socket!r}, expected an absolute path of at most {_PATH_MAX} "
                    "bytes, such as '/var/run/docker.sock'"
                )
            if self.interval < 1:
                raise ValueError(f"interval is {self.interval:g} s, expected at least 1 s")
            if self.timeout <= 0:
                raise ValueError("timeout must be longer than 0")

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._agent = agent
        self._settings = settings
        self._follower = Follower(agent, self._publish)
        self._problems: dict[NodeProblem, Callable[[], None]] = {}
        """Those that are listed, each with the function that ends it."""
        self._faults: Mapping[str, str] = {}
        self._outage = ""
        self._refused: Mapping[str, str] = {}
        """The registry's reasons for leaving instances out, by their ids."""
        self._address = ""
        """The node's IP address, to which checks connect. It may change."""

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Settings) -> None:
        """Open the engine's socket."""
        needs.container_engine(settings.socket, "follows the engine at `socket`")

    @hookimpl
    def start(self) -> None:
        """Follow the engine, without waiting for it."""
        name, self._address = self._agent.name, self._agent.me.ip
        self._agent.watch(lambda member: member.name == name, self._own_change, trusted=False)
        self.reload(self._settings)

    @hookimpl
    def reload(self, settings: Settings) -> None:
        """Connect again with the new settings; the instances stay meanwhile."""
        self._settings = settings
        engine = Engine(self._agent.reactor, settings.socket, settings.timeout)
        self._follower.follow(engine, settings.interval)

    @hookimpl
    def stop(self) -> None:
        """Leave the instances as they are: a quick restart of serfd withdraws nothing."""
        self._follower.stop()

    def _own_change(self, _: object) -> None:
        if self._agent.me.ip != self._address:
            self._address = self._agent.me.ip
            self._publish()

    def _publish(self) -> None:
        follower = self._follower
        faults: dict[str, str] = {}
        if follower.containers is not None:
            offers, faults = offers_of(
                follower.containers,
                self._address,
                stopping=follower.stopping(),
                registrator=self._settings.registrator,
            )
            follower.attend_to(offer.container for offer in offers.values())
            self._provide(offers, check_ports=bool(follower.outage))
            for instance, why in self._refused.items():
                faults[offers[instance].container.name] = f"{instance!r} is left out: {why}"
            self._agent.metrics.gauge("instances", len(offers) - len(self._refused))
        self._report(faults | follower.unreadable(), follower.outage)

    def _provide(self, offers: Mapping[str, Offer], *, check_ports: bool) -> None:
        instances = {key: offer.provided(check_port=check_ports) for key, offer in offers.items()}
        refused = self._agent.registry.provide(self._agent.plugin, instances)
        if check_ports and refused.keys() - self._refused.keys():
            self._provide(offers, check_ports=False)  # the node has no room for those checks
        else:
            self._refused = refused

    def _report(self, faults: Mapping[str, str], outage: str) -> None:
        """Log what is new, and list what is wrong now."""
        logger, socket = self._agent.logger, self._settings.socket
        for name in sorted(faults):
            if faults[name] != self._faults.get(name):
                logger.warning("container %r: %s", name, faults[name])
        if outage and not self._outage:
            logger.warning("the engine at %s does not answer: %s", socket, outage)
        elif self._outage and not outage:
            logger.info("the engine at %s answers again", socket)
        self._faults, self._outage = faults, outage
        problems = _problems(faults, outage, socket)
        for problem in self._problems.keys() - set(problems):
            self._problems.pop(problem)()
        for problem in problems:
            if problem not in self._problems:
                self._problems[problem] = self._agent.report_problem(problem)


def _problems(faults: Mapping[str, str], outage: str, socket: str) -> Sequence[NodeProblem]:
    remedy = "correct the container, and create it again"
    problems = [
        NodeProblem("container", f"container {name!r}: {faults[name]}", remedy)
        for name in sorted(faults)[:NAMED_MAX]
    ]
    if len(faults) > NAMED_MAX:
        cause = f"{len(faults) - NAMED_MAX} more containers have faults"
        problems.append(NodeProblem("container", cause, "serfd's log names them"))
    if outage:
        cause = f"the container engine at {socket} does not answer: {outage}"
        remedy = "start the engine, and let serfd's user open its socket: `serfctl permissions`"
        problems.append(NodeProblem("engine", cause, remedy))
    return problems

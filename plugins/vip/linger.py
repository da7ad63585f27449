"""`Linger`: lets the TCP connections to an address end before it moves.

The next owner knows nothing of them and would reset them, with the requests that they carry. So
this machine first ignores new connections, whose clients try again a second later and then reach
the next owner, and waits for the others. Those to a container's published port are only forwarded
here, and count too.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from twisted.python.failure import Failure

from serfd.hooks import Agent, HolderError, run_command

from . import conntrack

LOOK_INTERVAL: Final = 0.05
"""Seconds between two looks at the connections."""
PROGRAM_TIME_MAX: Final = 0.5
"""Seconds for each of the last two programs, which may run when `linger` has passed."""

# The element expires by itself, so a serfd that is killed meanwhile blocks nothing for good. The
# chains come before connection tracking (-200), and so before DNAT rewrites the address.
_RULES: Final = """
table inet {table}
delete table inet {table}
table inet {table} {{
    set moving {{
        type ipv{version}_addr; flags timeout;
        elements = {{ {ip} timeout {seconds}s }}
    }}
    chain from_others {{
        type filter hook prerouting priority -300;
        {family} daddr @moving tcp flags & (syn | ack) == syn drop
    }}
    chain from_here {{
        type filter hook output priority -300;
        {family} daddr @moving tcp flags & (syn | ack) == syn drop
    }}
}}
"""


@dataclass(eq=False, repr=False)
class Linger:
    """One handover of one address. Whatever fails here is logged, and delays nothing further."""

    agent: Agent
    name: str
    ip: IPv4Address | IPv6Address

    def __post_init__(self) -> None:
        ip = self.ip
        self._table = f"serfd_vip_{ip.packed.hex()}"
        source = f"[{ip}]" if ip.version == 6 else str(ip)
        self._open_sockets_filter = (
            "-Htn", "state", "connected", "exclude", "time-wait", "exclude", "fin-wait-2",
            "src", source,
        )  # fmt: skip
        self._is_blocking = False
        self._forwarded: Sequence[bytes] = ()
        """The forwarded connections at the last look."""
        self._has_logged_list_failure = False

    async def wait(
        self,
        seconds: float,
        close_connections: str | tuple[str, ...],
        *,
        has_address: Callable[[], bool],
    ) -> None:
        """Return when no connection is left, when the address has gone, or after `seconds`."""
        agent = self.agent
        deadline = agent.reactor.seconds() + seconds

        def left() -> float:
            return max(LOOK_INTERVAL, float(deadline - agent.reactor.seconds()))

        rules = _RULES.format(
            table=self._table,
            version=self.ip.version,
            ip=self.ip,
            family="ip6" if self.ip.version == 6 else "ip",
            seconds=math.ceil(seconds) + 1,
        )
        try:
            await self._run(("nft", "-f", "-"), left(), stdin=rules)
            self._is_blocking = True
            if await self._has_connections(left()):
                await run_command(agent, self.name, close_connections, left())
        except HolderError as error:
            self._failed(error)
        try:
            while (
                self._is_blocking
                and has_address()
                and await self._has_connections(PROGRAM_TIME_MAX)
            ):
                if agent.reactor.seconds() >= deadline:
                    # While the address is still here, so that idle clients learn of it at once.
                    agent.logger.warning("%s: resetting the connections that remain", self.name)
                    await self._end_connections()
                    return
                await agent.sleep(LOOK_INTERVAL)
        except HolderError as error:
            self._failed(error)

    def end(self) -> None:
        """Accept connections again, when the address has gone. The next owner need not wait."""
        if self._is_blocking:
            argv = ("nft", "delete", "table", "inet", self._table)
            _ = self.agent.run(argv, timeout=PROGRAM_TIME_MAX).addErrback(lambda _: None)

    async def _has_connections(self, timeout: float) -> bool:
        """Whether a local or forwarded connection to the address is open. Raises HolderError."""
        agent = self.agent
        looking = agent.in_thread(conntrack.forwarded, self.ip).addTimeout(timeout, agent.reactor)
        _ = looking.addCallbacks(self._found, self._not_found)
        sockets = await self._run(("ss", *self._open_sockets_filter), timeout)
        await looking
        return bool(sockets or self._forwarded)

    async def _end_connections(self) -> None:
        """Kill the local connections, and stop tracking forwarded ones. Raises HolderError."""
        agent = self.agent
        # Their end will not pass here, so for days every later move would wait for them.
        forgetting = agent.in_thread(conntrack.forget, self.ip, self._forwarded)
        _ = forgetting.addTimeout(PROGRAM_TIME_MAX, agent.reactor).addErrback(lambda _: None)
        await self._run(("ss", "--kill", *self._open_sockets_filter), PROGRAM_TIME_MAX)
        await forgetting

    def _found(self, forwarded: Sequence[bytes]) -> None:
        self._forwarded = forwarded

    def _not_found(self, failure: Failure) -> None:
        """Log, only once, that forwarded connections cannot be listed; the last list stays."""
        if not self._has_logged_list_failure:
            self._has_logged_list_failure = True
            self._failed(HolderError(f"cannot list forwarded connections: {failure.value!r}"))

    def _failed(self, error: HolderError) -> None:
        self.agent.logger.error("%s: linger: %s", self.name, error)
        self.agent.failed(f"{self.name}: linger: {error}")

    async def _run(self, argv: Sequence[str], timeout: float, stdin: str = "") -> bytes:
        """Return the end of a program's output. Raises HolderError."""
        try:
            result = await self.agent.run(argv, stdin=stdin.encode(), timeout=timeout)
        except OSError as error:
            raise HolderError(f"{argv[0]}: {error.strerror}") from None
        if result.status or result.timed_out:
            why = result.stderr.decode(errors="replace").partition("\n")[0]
            raise HolderError(f"{argv[0]}: {why or result.status_text}")
        return result.stdout.strip()

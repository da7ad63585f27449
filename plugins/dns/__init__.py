"""Answer DNS queries about the members.

    [plugins.dns]
    listen = "127.0.0.1:7353"

answers `dig -p 7353 @127.0.0.1 web1.node.serf.internal`, and `web.service.serf.internal` with the
members that have the tag role=web, over UDP and TCP. `zone.py` lists all names. With `recursors`,
`recursion.py` gets the answers for other names.

Words:

    recursor     an upstream DNS server, which is asked for names outside serfd's domains
    host         a member, or an instance of a service
    group        the hosts behind a name
    aliases      a chain of CNAME records. The setting of that name lists further domains instead.
"""

import re
from collections.abc import Iterable, Mapping
from ipaddress import ip_address, ip_network
from typing import Annotated, Literal

from serfd.hooks import (
    NOT_WELL,
    Address,
    Agent,
    MaintenanceChange,
    Meta,
    Needs,
    Seconds,
    Selection,
    ServiceRule,
    Struct,
    hookimpl,
    is_port,
)

from .answers import HOSTS_MAX, Responder
from .records import Options
from .recursors import Recursors
from .server import Network, Server
from .this_machine import is_loopback
from .zone import NameRules

DOMAIN_SIZE_MAX = 200
"""Characters of a domain. The names of members must fit before it."""
TTL_MAX = 86_400
"""Seconds that `ttl` may be."""
RECURSORS_MAX = 4
"""Servers in `recursors`."""
PRIVATE_NETWORKS = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")

_LABEL = re.compile(r"[A-Za-z0-9_-]{1,63}")
_DOMAIN = re.compile(rf"{_LABEL.pattern}(?:\.{_LABEL.pattern})*")


class ServiceSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The table [plugins.dns.services.NAME]."""

    tags: Mapping[str, str] = {}
    """The tags of its members: for each tag, a regular expression for the whole value."""

    port: Annotated[int, Meta(ge=0, le=65_535)] = 0
    """The port in SRV records; 0: the one in the member's tag."""

    port_tag: str = ""
    """The tag that holds the port; empty: the plugin's `port_tag`."""


class Plugin:
    """Answers DNS queries with the members that are alive."""

    class Settings(Struct, frozen=True, kw_only=True):
        """The table [plugins.dns]."""

        listen: str = "127.0.0.1:7353"
        """IP address and port for UDP and TCP."""

        allow: tuple[str, ...] = ()
        """Networks whose clients may ask, such as `10.0.0.0/8`. This host always may."""

        recursors: Annotated[tuple[str, ...], Meta(max_length=RECURSORS_MAX)] = ()
        """DNS servers to ask for other names, in order: `10.0.0.53`, `[fd00::53]:5353`."""

        allow_recursion: tuple[str, ...] = PRIVATE_NETWORKS
        """Of the clients in `allow`, those for which recursors are asked. This host always
        counts."""

        domain: str = "serf.internal"
        """The domain of all names."""

        aliases: tuple[str, ...] = ()
        """More domains with the same names."""

        datacenter: str = ""
        """A label that may stand before the domain: `web.service.dc1.consul`."""

        services: Mapping[str, ServiceSettings] = {}
        """Services by name, each a table."""

        service_tag: str = "role"
        """The tag whose values are names of services too."""

        port_tag: str = "port"
        """The tag that holds the port of a member's service."""

        weight_tag: str = ""
        """The tag that holds a member's weight in SRV records; without it the weight is 1."""

        exclude: tuple[str, ...] = NOT_WELL
        """Members with one of these tags are in no service, and are not found by tags."""

        sort: Literal["random", "rtt"] = "random"
        """With `rtt` the nearest members come first, by their network coordinates."""

        addresses_max: Annotated[int, Meta(ge=0, le=HOSTS_MAX)] = 0
        """The most addresses in one answer; 0: all. It does not limit SRV records."""

        ttl: Seconds = Seconds(0)
        """How long clients may cache an answer, in whole seconds."""

        when_isolated: Literal["fail", "answer"] = "fail"
        """What to do while this node is joining or cut off: `"fail"`, so that clients ask
        another server, or `"answer"` with what it sees."""

        def __post_init__(self) -> None:
            """Check the values that types cannot describe."""
            host = self.listen.rpartition(":")[0].strip("[]")
            if not (is_loopback(host) or host == "localhost" or self.allow):
                raise ValueError(
                    f"listen is {self.listen!r}, which other machines can reach: set `allow` "
                    "to the networks that may ask, such as ['10.0.0.0/8']"
                )
            networks("allow", self.allow)
            networks("allow_recursion", self.allow_recursion)
            recursor_addresses(self)
            for domain in (self.domain, *self.aliases):
                if len(domain) > DOMAIN_SIZE_MAX or not _DOMAIN.fullmatch(domain):
                    raise ValueError(
                        f"{domain!r} is not a domain, expected one like 'serf.internal'"
                    )
            if self.datacenter and not _LABEL.fullmatch(self.datacenter):
                raise ValueError(f"datacenter is {self.datacenter!r}, expected a word like 'dc1'")
            # This `Selection` and those below are built only to raise ValueError for bad input.
            Selection(exclude=self.exclude)
            if not 0 <= self.ttl <= TTL_MAX or self.ttl % 1:
                raise ValueError(f"ttl is {self.ttl:g} s, expected whole seconds, at most a day")
            for service in self.services.values():
                Selection(tags=service.tags)

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._agent = agent
        self._settings = settings
        # The rules tell serfd which services the members' tags imply: `usual` takes the name from
        # `service_tag`, and each table in `services` adds a rule with a fixed name.
        usual = rules(settings).tagged
        tables = [
            usual._replace(
                name=name,
                tags=tuple(table.tags.items()),
                port=table.port,
                port_tag=table.port_tag or usual.port_tag,
            )
            for name, table in settings.services.items()
        ]
        agent.service_rules = (usual, *tables)
        agent.add_reader(self._apply)

    async def _apply(self, change: MaintenanceChange) -> None:
        """Let a drain wait until no client has an older answer."""
        # From now on, answers show the members as they are after the change.
        self._responder.renew()
        if ttl := self._settings.ttl:
            change.explain(f"clients may cache its answers for {ttl:g} s")
            await self._agent.sleep(ttl)

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Settings) -> None:
        """Listen, perhaps at port 53."""
        needs.listen(settings.listen, "answers at `listen`")

    @hookimpl
    def start(self) -> None:
        """Listen. Raises ConfigError if the address is not available."""
        agent = self._agent
        settings = self._settings
        recursors = None
        if settings.recursors:
            recursors = Recursors(agent, agent.reactor, recursor_addresses(settings))
            agent.at_stop(recursors.close)
        self._responder = Responder(
            agent,
            rules(settings),
            options(settings),
            is_sorted=settings.sort == "rtt",
            fails_if_isolated=settings.when_isolated == "fail",
            rng=agent.random,
            recursors=recursors,
        )
        allowed = networks("allow", settings.allow)
        recursive = networks("allow_recursion", settings.allow_recursion)
        self.server = Server(
            agent, self._responder, allowed, recursive if settings.recursors else ()
        )
        address = self.server.listen(settings.listen)
        agent.logger.info("answering queries for %s at %s", settings.domain, address)


# Settings as the other modules need them.


def rules(settings: Plugin.Settings) -> NameRules:
    """Return the rules that decide which names exist."""
    return NameRules(
        tagged=ServiceRule(
            name_tag=settings.service_tag,
            port_tag=settings.port_tag,
            weight_tag=settings.weight_tag,
        ),
        is_in_services=Selection(exclude=settings.exclude),
        # Encoded, a domain is longer than its text by a leading length byte and a final zero.
        domain_size=2 + max(map(len, (settings.domain, *settings.aliases))),
    )


def options(settings: Plugin.Settings) -> Options:
    """Return the options for encoding records."""
    domains = [
        tuple(domain.lower().encode().split(b"."))
        for domain in (settings.domain, *settings.aliases)
    ]
    return Options(
        domains=domains,
        datacenter=settings.datacenter.lower().encode(),
        ttl=int(settings.ttl),
        addresses_max=settings.addresses_max,
    )


def recursor_addresses(settings: Plugin.Settings) -> list[Address]:
    """Return the addresses of `recursors`. Raises ValueError."""
    own = _address(settings.listen.replace("localhost", "127.0.0.1"))
    found = []
    for entry in settings.recursors:
        address = _address(entry)
        if address is None or ip_address(address.host).is_unspecified:
            raise ValueError(
                f"recursors has {entry!r}, expected an IP address like '10.0.0.53', "
                "'10.0.0.53:5353' or '[fd00::53]:5353'"
            )
        if own is not None and own.port == address.port:
            is_everywhere = ip_address(own.host).is_unspecified
            if own == address or (is_everywhere and is_loopback(address.host)):
                raise ValueError(f"recursors has {entry!r}, where this plugin itself listens")
        found.append(address)
    return list(dict.fromkeys(found))


def _address(text: str) -> Address | None:
    """Return an IP address with its port, by default 53; None for any other text."""
    host = text
    port = "53"
    if "]:" in text or text.count(":") == 1:
        host, _, port = text.rpartition(":")
    try:
        ip = ip_address(host.removeprefix("[").removesuffix("]"))
    except ValueError:
        return None
    return Address(str(ip), int(port)) if is_port(port) else None


def networks(key: str, entries: Iterable[str]) -> list[Network]:
    """Return the networks of the setting `key`. Raises ValueError."""
    found = []
    for entry in entries:
        try:
            found.append(ip_network(entry, strict=False))
        except ValueError:
            raise ValueError(f"{key} has {entry!r}, expected a network like '10.0.0.0/8'") from None
    return found

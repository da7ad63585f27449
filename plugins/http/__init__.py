"""Serve the cluster over HTTP: members, events, queries, tags, and a dashboard.

    [plugins.http]
    listen = ["127.0.0.1:7380"]

Programs on this machine may read; everything else needs a token. `/openapi.json` describes all
paths.

The dashboard is in `ui/`. It shows something as current only while this node has just confirmed it:
`ui/contact.js` decides that for members and instances, and `ui/poll.js` for all other answers.
`ui/faults.js` ranks the faults.

Words:

    listing      a cached answer with one encoded *part* for each member
    index        a listing's version, which a client sends back to wait for a change
    topic        what a change is about, such as a service or one of Consul's tables
    remembered   a member that failed before serfd's last restart, so that gossip no longer lists it
    drain        begins maintenance, and waits until the *readers*, which route traffic by the
                 catalog of services, have applied that. An *undrain*, or return, ends it.
    resource     something that one member at a time, its holder, runs, such as a floating IP
"""

import grp
import os
import pwd
import re
import resource
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import batched, chain, islice
from typing import Literal, TypeAlias

from serfd.hooks import (
    Agent,
    ConfigError,
    HttpLimits,
    HttpServer,
    Member,
    Needs,
    Query,
    ServiceEvent,
    ServiceRule,
    Struct,
    TlsFiles,
    UserEvent,
    differences,
    hookimpl,
)
from serfd.hooks._bundled import follow_events_for_others

from . import assets, maintenance, registration, resources
from .access import RIGHTS, Access, Caller, HttpAccessRules, Right
from .check_output import CheckOutput
from .cluster import Cluster
from .consul import registration as consul_registration
from .consul.reads import FAMILIES, Consul, ConsulSettings
from .directory import Directory
from .encoding import choice_json, member_json, payload_json
from .event_ids import EventIds
from .event_list import EventList
from .events import DIFFERENCES_MAX, SERVICE_CHANGED, USER_ELSEWHERE, EventLog, Streams
from .job_requests import public_payload
from .listings import Listings
from .outcomes import Outcomes
from .reads import Reads
from .router import Router
from .routes import all_routes
from .service import HttpService
from .writes import Writes

LIMITS = HttpLimits(connections=1280, connections_of_one=1280, body=65_536)

_SHA256 = re.compile("[0-9a-f]{64}")
_MODE = re.compile("0?[0-7]{3}")
_LOCAL = re.compile(r"unix:|127\.|\[::1\]")
_ORIGIN = re.compile(r"https?://[^/]+")

Allowed: TypeAlias = Literal["read", "write", "admin"]


class TokenSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The table [plugins.http.tokens.NAME]."""

    sha256: str
    """The token's SHA-256; `serfctl token new` prints both."""

    rights: Allowed = "read"
    """The owner's right; `admin` includes `write`, which includes `read`."""

    def __post_init__(self) -> None:
        """Check the digest."""
        if not _SHA256.fullmatch(self.sha256):
            raise ValueError(
                "sha256 must be 64 hexadecimal digits in lower case, as `serfctl token new` prints"
            )


class Plugin:
    """Serves the API and the dashboard."""

    class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
        """The table [plugins.http]."""

        listen: tuple[str, ...] = ("127.0.0.1:7380",)
        """Addresses with ports, and unix sockets: `unix:/run/serfd/http.sock`."""

        anonymous: Literal["none", "read", "write"] = "read"
        """The right of clients that have no token and connect over loopback or a unix socket:
        `"none"`, `"read"` or `"write"`. Other clients need a token or a certificate."""

        hosts: tuple[str, ...] = ()
        """Names by which browsers reach this server, besides `localhost` and the node's name."""

        origins: tuple[str, ...] = ()
        """Other web pages that may use the API, such as `https://ops.example.org`."""

        ui: bool = True
        """Serve the dashboard."""

        when_isolated: Literal["fail", "answer"] = "fail"
        """While this node is joining or cut off, lists of instances `"fail"` with 503, or
        `"answer"` with what it sees."""

        consul: ConsulSettings | None = None
        """Answer at the paths by which Consul's clients read nodes and services."""

        tokens: Mapping[str, TokenSettings] = {}
        """Tokens by the name of their owner, each a table."""

        users: Mapping[str, Allowed] = {}
        """Rights of users of this host, and of groups (`"@adm"`), over a unix socket; root and
        serfd's own user may do everything."""

        tls: TlsFiles | None = None
        """Encrypt the TCP ports: `certificate`, `private_key`, and `client_authority` if clients
        must have a certificate too."""

        certificates: Mapping[str, Allowed] = {}
        """Rights of clients by the common name in their certificate."""

        socket_mode: str = "0660"
        """The mode of a unix socket, in octal digits, which decides who may connect."""

        socket_group: str = ""
        """The group of a unix socket; empty: serfd's own group."""

        def __post_init__(self) -> None:
            """Check the values that types cannot describe."""
            if not self.listen:
                raise ValueError("listen is empty, expected an address like '127.0.0.1:7380'")
            if not _MODE.fullmatch(self.socket_mode):
                raise ValueError(
                    f"socket_mode is {self.socket_mode!r}, expected digits like '0660'"
                )
            for host in self.hosts:
                if re.search(r"[/:\s]", host):
                    raise ValueError(f"hosts contains {host!r}, expected a name without port")
            for origin in self.origins:
                if not _ORIGIN.fullmatch(origin):
                    raise ValueError(
                        f"origins contains {origin!r}, expected one like 'https://ops.example.org'"
                    )

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._agent = agent
        self._settings = settings
        self._rules = rules(settings)
        consul = settings.consul
        if consul is not None:
            agent.service_rules = (
                ServiceRule(name_tag=consul.service_tag, port_tag=consul.port_tag),
            )
        # Part of the index of `/v1/members` and of event ids, so that an earlier run's never match.
        epoch = os.urandom(4).hex()
        listings = Listings(agent, fails_if_isolated=settings.when_isolated == "fail")
        self._directory = Directory(agent, listings, epoch)
        self._log = EventLog(epoch, partial(agent.follow_services, self._services_changed))
        self._streams = Streams(agent)
        self._event_ids: EventIds | None = None
        follow_events_for_others(agent, partial(self._heard_event, USER_ELSEWHERE))

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Settings) -> None:
        """Listen at each address."""
        for address in settings.listen:
            needs.listen(address, "serves at `listen`", group=settings.socket_group)

    @hookimpl
    def start(self) -> None:
        """Listen. Raises ConfigError if an address is not available, or `tls` unusable."""
        agent = self._agent
        settings = self._settings
        access = Access(agent.plugin, agent.name, self._rules)
        self._event_ids = EventIds(agent)
        event_list = EventList(self._event_ids)
        reads = Reads(agent, self._directory, self._log, self._streams)
        reads.routes = [
            *all_routes(reads, Writes(agent, access, self._streams)),
            CheckOutput().route(),
            *registration.ROUTES,
            *maintenance.ROUTES,
            *resources.ROUTES,
            *Cluster(self._streams).routes(),
            event_list.route(),
            *Outcomes(self._log, event_list, self._streams).routes(),
        ]
        if settings.consul is not None:
            reads.routes += Consul(agent, self._directory, settings.consul.datacenter).routes()
            reads.routes += consul_registration.ROUTES
        files = assets.load() if settings.ui else {}
        service = HttpService(
            agent, access, Router(reads.routes), files, FAMILIES if settings.consul else ()
        )
        self.server = HttpServer(agent, service.answer, _affordable(LIMITS))
        mode = int(settings.socket_mode, 8)
        for where in settings.listen:
            tls = None if where.startswith("unix:") else settings.tls
            port = agent.listen(where, self.server, mode=mode, group=settings.socket_group, tls=tls)
            agent.logger.info("serving at %s", port.address)
            if settings.tokens and tls is None and not _LOCAL.match(port.address):
                agent.logger.warning(
                    "clients send their tokens unencrypted to %s: set `tls`, or listen on "
                    "127.0.0.1 behind a proxy that encrypts",
                    port.address,
                )

    @hookimpl
    async def stop(self) -> None:
        """Keep the ids of events for the next run of the plugin."""
        if self._event_ids is not None:
            await self._event_ids.stop()

    # Events.

    @hookimpl
    def member_join(self, members: Sequence[Member]) -> None:
        """Report joins to clients."""
        self._changed("member-join", members)

    @hookimpl
    def member_leave(self, members: Sequence[Member]) -> None:
        """Report leaves to clients."""
        self._changed("member-leave", members)

    @hookimpl
    def member_failed(self, members: Sequence[Member]) -> None:
        """Report failures to clients."""
        self._changed("member-failed", members)

    @hookimpl
    def member_update(self, members: Sequence[Member], before: Sequence[Member]) -> None:
        """Report new tags and services to clients."""
        changes = chain.from_iterable(map(differences, before, members, strict=True))
        self._changed("member-update", members, changes=list(islice(changes, DIFFERENCES_MAX)))

    @hookimpl
    def member_reap(self, members: Sequence[Member]) -> None:
        """Report forgotten members to clients."""
        self._changed("member-reap", members)

    @hookimpl
    def user_event(self, event: UserEvent) -> None:
        """Report user events to clients."""
        self._heard_event("user", event)

    @hookimpl
    def query_heard(self, query: Query) -> None:
        """Report queries to clients."""
        self._heard("query", query.name, query.payload, {"source": query.source})

    def _heard_event(self, kind: str, event: UserEvent) -> None:
        more = {"ltime": event.ltime, **choice_json(event.envelope)}
        self._heard(kind, event.name, event.payload, more, event)

    def _heard(
        self,
        kind: str,
        name: str,
        payload: bytes,
        more: Mapping[str, object],
        event: UserEvent | None = None,
    ) -> None:
        fields = {"name": name, **more}
        public = public_payload(name, payload)
        public_fields = None if public == payload else fields | payload_json(public)
        self._log.publish(
            kind,
            fields | payload_json(payload),
            name=name,
            public_fields=public_fields,
            user_event=event,
        )

    def _services_changed(self, event: ServiceEvent) -> None:
        for some in batched(event.changes, DIFFERENCES_MAX, strict=False):
            self._log.publish(SERVICE_CHANGED, {"changes": [change.as_json() for change in some]})

    def _changed(self, kind: str, members: Sequence[Member], **more: object) -> None:
        self._log.publish(kind, {"members": [member_json(member) for member in members], **more})


def rules(settings: Plugin.Settings) -> HttpAccessRules:
    """Return the rights of all clients. Raises ConfigError if a user or group does not exist."""
    users = {number: Caller(_user(number), Right.ADMIN) for number in {0, os.geteuid()}}
    groups = {}
    for name, allowed in settings.users.items():
        caller = Caller(name, RIGHTS[allowed])
        try:
            if name.startswith("@"):
                groups[grp.getgrnam(name[1:]).gr_gid] = caller
            else:
                users[pwd.getpwnam(name).pw_uid] = caller
        except KeyError:
            raise ConfigError(f"users: {name!r} does not exist on this machine") from None
    return HttpAccessRules(
        {
            token.sha256: Caller(name, RIGHTS[token.rights])
            for name, token in settings.tokens.items()
        },
        users,
        groups,
        {name: Caller(name, RIGHTS[allowed]) for name, allowed in settings.certificates.items()},
        RIGHTS[settings.anonymous],
        [host.lower() for host in settings.hosts],
        settings.origins,
        is_encrypted=settings.tls is not None,
    )


def _affordable(limits: HttpLimits) -> HttpLimits:
    """Raise the limit of open files if possible; half of it stays for gossip and the rest."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = min(hard, 2 * limits.connections)
    if soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return limits._replace(connections=wanted // 2)


def _user(number: int) -> str:
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return str(number)

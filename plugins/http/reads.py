"""The handlers of the requests that change nothing; `routes.py` has their paths."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from math import inf

from msgspec import UNSET

from serfd.hooks import (
    Agent,
    Catalog,
    HistoryEntry,
    HttpAnswer,
    HttpStream,
    Member,
    Status,
    is_port,
    prometheus_group,
    prometheus_instances,
    why_not_ready,
)
from serfd.hooks._bundled import expected_instances, public_log, public_stats

from .access import Right
from .change_listing import ChangeListing
from .directory import Directory, member_named, selection
from .encoding import CURRENT, JSON, answer_json, instance_json, json_of, session_json
from .events import EventLog, Streams, format_for, types
from .listings import WAIT_TIME_MAX, Listing, Response, json_list
from .models import (
    EntryJson,
    Health,
    History,
    MetricsJson,
    NodeStatus,
    Plugins,
    PluginState,
    Readiness,
    RoundTrip,
    Sample,
)
from .openapi import describe
from .router import Call, Refused, Route, seconds_of
from .withheld import history_text_for, plugin_for, require_name, status_for, without_script_output

LOG_LEVELS = ("TRACE", "DEBUG", "INFO", "WARN", "ERR")


@dataclass(eq=False, repr=False)
class Reads:
    """Answers the requests that change nothing."""

    agent: Agent
    directory: Directory
    log: EventLog
    streams: Streams

    def __post_init__(self) -> None:
        self.routes: list[Route] = []
        """All paths, for `openapi`."""
        self._description: HttpAnswer | None = None

    def status(self, call: Call) -> HttpAnswer:
        """Return a summary of this node and its cluster."""
        agent = self.agent
        counts = agent.status_counts()
        # Missing members have failed, or are expected back from a reboot. Take those that the
        # member list does not show as failed, because they have left or serfd has restarted.
        gone = [
            member
            for member in agent.missing_members()
            if not _is_failed(agent.member(member.name))
        ]
        status = NodeStatus(
            name=agent.name,
            version=agent.version,
            status=agent.me.status.text,
            isolated=agent.is_isolated,
            encrypted=agent.stats()["serf"]["encrypted"] == "true",
            # `if status` leaves out the status `none`.
            members={status.text: counts[status] for status in Status if status},
            last_event=self.log.last_id,
            plugins=[PluginState(plugin.name, plugin.state) for plugin in agent.plugins()],
            problems=agent.problems(),
            missing_instances=list(map(instance_json, agent.catalog.instances(gone))) or UNSET,
            expected_instances=expected_instances(agent) or UNSET,
        )
        return answer_json(status_for(call.caller, status))

    def session(self, call: Call) -> HttpAnswer:
        """Return the client's name and right."""
        return answer_json(session_json(call.caller))

    def stats(self, call: Call) -> HttpAnswer:
        """Return the figures of `serfctl info`."""
        stats = self.agent.stats()
        return answer_json(stats if call.caller.right >= Right.ADMIN else public_stats(stats))

    def plugins(self, call: Call) -> HttpAnswer:
        """Return the figures of `serfctl plugins`."""
        plugins = [plugin_for(call.caller, plugin) for plugin in self.agent.plugins()]
        return answer_json(Plugins(plugins))

    def metrics(self, call: Call) -> HttpAnswer:
        """Return all metrics."""
        metrics = self.agent.metrics.all()
        samples = {
            name: Sample(sum(sample.buckets), sample.sum, sample.unit)
            for name, sample in metrics.samples.items()
        }
        return answer_json(MetricsJson(metrics.counters, metrics.gauges, samples))

    def health(self, call: Call) -> HttpAnswer:
        """Report that the process is working."""
        return answer_json(Health())

    def ready(self, call: Call) -> HttpAnswer:
        """Return whether this node is a working member of its cluster; if not, the reason."""
        reason = why_not_ready(self.agent)
        return answer_json(Readiness(not reason, reason), 503 if reason else 200)

    def openapi(self, call: Call) -> HttpAnswer:
        """Return the description of the API."""
        if self._description is None:  # takes some milliseconds, and anybody may ask for it
            self._description = answer_json(describe(self.routes, self.agent.version))
        return self._description

    # Members.

    def members(self, call: Call) -> Response:
        """Return the selected members."""
        return self.directory.members(call)

    def member(self, call: Call) -> HttpAnswer:
        """Return one member."""
        return answer_json(self.directory.describe(member_named(self.agent, *call.values)))

    def rtt(self, call: Call) -> HttpAnswer:
        """Return the estimated round trip between two members."""
        source, to = (call.option(name) or self.agent.name for name in ("from", "to"))
        for name in (source, to):
            member_named(self.agent, name)
        rtt = self.directory.rtt(source, to)
        if rtt is None:
            raise Refused(404, "the round trip is not known yet", hint="try again in a minute")
        return answer_json(RoundTrip(source, to, rtt))

    def services(self, call: Call) -> Response:
        """Return instances, immediately or when they differ from the client's list."""
        name = "".join(call.values)  # the service in the path; empty for all services
        index = call.option("index")
        wants_all = call.option("healthy", "0").lower() in ("0", "false")

        def encode(member: Member) -> bytes:
            # Without its brackets, since the listing joins all members' parts into one list.
            found = self.agent.catalog.instances(filter(Catalog.LISTED, [member]), name)
            return json_of(
                [instance_json(instance) for instance in found if wants_all or instance.is_healthy]
            )[1:-1]

        def respond(listing: Listing) -> HttpAnswer:
            body = b'{"index":"%d","instances":%s}\n' % (listing.index, listing.body)
            return HttpAnswer(200, JSON, body, CURRENT)

        listings = self.directory.listings
        wait = call.option("wait", "0s")
        if "since" not in call.options:
            return listings.answer(
                (name, wants_all),
                lambda: Listing(encode, service=name),
                respond,
                is_known=lambda listing: str(listing.index) == index,
                seconds=seconds_of(wait, WAIT_TIME_MAX),
            )
        if index:
            raise Refused(400, "index and since exclude each other")
        since = call.option("since")
        return listings.answer(
            (name, wants_all, "since"),
            lambda: ChangeListing(encode, service=name),
            partial(_changed_instances, since),
            is_known=lambda listing: listing.body.decode() == since,
            seconds=seconds_of(wait, WAIT_TIME_MAX),
        )

    def targets(self, call: Call) -> Response:
        """Return the members as Prometheus's `http_sd_configs` expects them."""
        port = call.option("port")
        port_tag = call.option("port_tag")
        service = call.option("service")
        has_service = "service" in call.options
        if not (port or port_tag or has_service):
            raise Refused(400, "port or port_tag is missing", hint="or ask for a `service`")
        if (port or port_tag) and has_service:
            raise Refused(400, "service excludes port and port_tag")
        if port and not is_port(port):
            raise Refused(400, f"port is {port!r}, expected a number from 1 to 65535")
        wanted = selection(call, status="alive,failed", exclude=["health=maint"])
        number = int(port or 0) or None
        needs_health = "health=critical" in call.options.get("exclude", ())
        displaced = self._displaced()

        def encode(member: Member) -> bytes:
            if member.name in displaced:
                return b""
            # `as_served` shows a critical member as a warning if it is the last resort for the
            # service, so that it remains a target.
            if has_service and wanted(self.agent.catalog.as_served(member, service)):
                found = self.agent.catalog.instances([member], service)
                if needs_health:
                    found = [instance for instance in found if instance.service.is_healthy]
                return json_of(prometheus_instances(found))[1:-1]
            with suppress(ValueError):  # without a port it is not a target
                if wanted(member):
                    return json_of(prometheus_group(member, port=number, port_tag=port_tag))
            return b""

        return self.directory.listings.answer(
            (wanted, port, port_tag, service, displaced),
            lambda: Listing(encode, service=service, has_remembered=True),
            lambda listing: HttpAnswer(200, JSON, listing.body, CURRENT),
        )

    def _displaced(self) -> frozenset[str]:
        """Return the absent members whose address a living one has: they would seem to be up."""
        agent = self.agent
        absent = [*agent.members(status=Status.FAILED), *agent.missing_members()]
        if not absent:
            return frozenset()
        living = {(member.addr, member.port) for member in agent.members(status=Status.ALIVE)}
        return frozenset(member.name for member in absent if (member.addr, member.port) in living)

    # Events.

    def history(self, call: Call) -> Response:
        """Return the entries of `serfctl history`."""
        since = call.option("since")
        limit = call.number("limit", 1000)
        seconds = seconds_of(since, inf) if since else None
        try:
            reading = self.agent.history(call.option("member"), since=seconds, limit=limit)
        except ValueError as error:
            raise Refused(400, str(error)) from None

        def dated(entry: HistoryEntry) -> EntryJson:
            text = history_text_for(call.caller, entry)
            return EntryJson(
                datetime.fromtimestamp(entry.time, UTC), entry.kind, entry.member, text
            )

        return reading.addCallback(lambda entries: answer_json(History([*map(dated, entries)])))

    def events(self, call: Call) -> Response:
        """Return a stream of events."""
        wanted = types(call.option("types"))
        if wanted.names_payloads:  # such a client must not take a missing payload for an empty one
            require_name(call.caller, "a stream of user events or queries")
        form = format_for(call.request)
        since = call.request.headers.get("last-event-id") or call.option("since")
        has_snapshot = call.option("snapshot").lower() not in ("", "0", "false")
        history = call.number("history", 0, digits=4)

        def respond(snapshot: bytes | None) -> HttpAnswer:
            begin = partial(
                self.log.follow,
                wanted=wanted,
                form=form,
                since=since,
                history=history,
                snapshot=snapshot,
                caller=call.caller,
            )
            return self.streams.answer(form, begin, lambda: form.idle(self.log.last_id))

        return self.directory.snapshot(respond) if has_snapshot else respond(None)

    def follow_log(self, call: Call) -> HttpAnswer:
        """Return a stream of log lines."""
        level = call.option("level", "INFO").upper()
        form = format_for(call.request)
        require_name(call.caller, "the log")
        if level not in LOG_LEVELS:
            raise Refused(400, f"level is {level!r}, expected {', '.join(LOG_LEVELS)}")
        if level in ("TRACE", "DEBUG") and call.caller.right < Right.ADMIN:
            # Lines at these levels contain details such as the output of scripts.
            raise Refused(403, f"the level {level} needs the right 'admin'")

        def begin(stream: HttpStream) -> Callable[[], object]:
            def write(lines: Sequence[str]) -> None:
                if call.caller.right < Right.ADMIN:
                    lines = public_log(self.agent, map(without_script_output, lines))
                stream.write(
                    b"".join(form.record("log", json_of({"line": line})) for line in lines)
                )

            return self.agent.follow_log(write, level)

        return self.streams.answer(form, begin)


def _changed_instances(since: str, listing: Listing) -> HttpAnswer:
    assert isinstance(listing, ChangeListing)
    nodes = listing.changed_since(since)
    parts = listing.parts
    names = sorted(parts) if nodes is None else filter(parts.__contains__, nodes)
    body = b'{"index":"%s","nodes":%s,"instances":%s}\n' % (
        listing.body,
        json_of(nodes),
        json_list([parts[name] for name in names]),
    )
    return HttpAnswer(200, JSON, body, CURRENT)


def _is_failed(member: Member | None) -> bool:
    return member is not None and member.status is Status.FAILED

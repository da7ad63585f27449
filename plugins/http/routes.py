"""All paths of the API."""

from collections.abc import Mapping
from typing import Any

from . import models
from .access import Right
from .directory import LISTING, SELECTING
from .events import NDJSON, SSE
from .reads import LOG_LEVELS, Reads
from .router import Route
from .writes import (
    EventBody,
    ForceLeaveBody,
    JoinBody,
    KeyBody,
    QueryBody,
    SessionBody,
    Writes,
)

_NONE, _READ, _WRITE, _ADMIN = Right
_STREAM = (SSE, NDJSON)

_EVENTS = {
    "types": "the wanted events, separated by commas: member-*, member-failed, user, user:NAME, "
    "query, query:NAME, service-changed, user-elsewhere …; by default all but the last two",
    "since": "the id of the last event that the client has, if it sends no `Last-Event-ID`",
    "history": "the number of past events to start with",
    "snapshot": "1: start with a list of all members, after the past events",
}
_HISTORY = {
    "member": "only entries about this member",
    "since": "how far to look back, such as 12h",
    "limit": "the number of entries, by default 1000, at most 10000",
}
_SERVICES = {
    "healthy": "1: list only the instances that clients should use",
    "index": LISTING["index"],
    "since": "instead of `index`: list only the members that have changed since the answer with "
    "this index; empty in the first request",
    "wait": LISTING["wait"],
}
_TARGETS = {
    "service": "the instances of this service, or of all if it is empty, instead of ports",
    "port": "the port of each member's target",
    "port_tag": "a tag with the member's own port, or several separated by commas",
    "name": SELECTING["name"],
    "tag": SELECTING["tag"],
    "exclude": SELECTING["exclude"] + "; by default health=maint",
    "status": SELECTING["status"] + "; by default alive,failed",
}


def all_routes(reads: Reads, writes: Writes) -> list[Route]:
    """Return all routes, with the right that each needs."""
    return [
        Route(
            "GET", "/v1/status", _READ, reads.status,
            "This node, its problems, and the number of members in each status",
            returns=models.NodeStatus,
        ),
        Route(
            "GET", "/v1/members", _READ, reads.members,
            "The members, sorted by name",
            options=LISTING, returns=models.MemberList,
        ),
        Route(
            "GET", "/v1/members/{name}", _READ, reads.member,
            "Everything about one member",
            returns=models.MemberJson,
        ),
        Route(
            "POST", "/v1/members/{name}/force-leave", _ADMIN, writes.force_leave,
            "Declare that a failed member has left",
            body=ForceLeaveBody, returns=models.Done,
        ),
        Route(
            "GET", "/v1/services", _READ, reads.services,
            "The instances of all services",
            options=_SERVICES, returns=models.InstanceList,
        ),
        Route(
            "GET", "/v1/services/{name}", _READ, reads.services,
            "The instances of one service",
            options=_SERVICES, returns=models.InstanceList,
        ),
        Route(
            "GET", "/v1/history", _READ, reads.history,
            "What has happened to members, checks and owners",
            options=_HISTORY, returns=models.History,
        ),
        Route(
            "GET", "/v1/events", _READ, reads.events,
            "The events from now on, or since an id, as a stream",
            options=_EVENTS, media=_STREAM,
        ),
        Route(
            "POST", "/v1/events", _WRITE, writes.send_event,
            "Send a user event to every node",
            body=EventBody, returns=models.Done, code=202,
        ),
        Route(
            "POST", "/v1/query", _WRITE, writes.ask,
            "Send a query, and return a stream of its answers; closing the stream ends the query",
            body=QueryBody, media=_STREAM,
        ),
        Route(
            "PATCH", "/v1/tags", _WRITE, writes.change_tags,
            "Set tags of this node, and delete those that are null (RFC 7396)",
            body=Mapping[str, str | None], returns=Mapping[str, str],
        ),
        Route(
            "POST", "/v1/join", _ADMIN, writes.join,
            "Join a cluster through any of several addresses",
            body=JoinBody, returns=models.Contacted,
        ),
        Route(
            "POST", "/v1/leave", _ADMIN, writes.leave,
            "Let this node leave the cluster; serfd keeps running",
            returns=models.Done,
        ),
        Route(
            "GET", "/v1/keys", _ADMIN, writes.keys,
            "The encryption keys of all members, and how many have each",
            returns=models.Keys,
        ),
        Route(
            "POST", "/v1/keys", _ADMIN, writes.change_keys,
            "Install, use or remove a key on all members",
            body=KeyBody, returns=models.Keys,
        ),
        Route(
            "GET", "/v1/rtt", _READ, reads.rtt,
            "The estimated round trip between two members",
            options={"from": "a member, by default this node", "to": "another member"},
            returns=models.RoundTrip,
        ),
        Route(
            "GET", "/v1/stats", _READ, reads.stats,
            "The figures of `serfctl info`",
            returns=Mapping[str, Mapping[str, Any]],
        ),
        Route(
            "GET", "/v1/plugins", _READ, reads.plugins,
            "The figures of `serfctl plugins`",
            returns=models.Plugins,
        ),
        Route(
            "GET", "/v1/metrics", _READ, reads.metrics,
            "All metrics as JSON; for Prometheus there is the plugin `metrics`",
            returns=models.MetricsJson,
        ),
        Route(
            "GET", "/v1/log", _READ, reads.follow_log,
            "The last lines of the log, and then new ones, as a stream",
            options={"level": f"{', '.join(LOG_LEVELS)}; by default INFO"}, media=_STREAM,
        ),
        Route(
            "GET", "/v1/prometheus/targets", _READ, reads.targets,
            "The members as targets for `http_sd_configs` of Prometheus",
            options=_TARGETS, returns=list[models.Targets],
        ),
        Route(
            "GET", "/v1/session", _NONE, reads.session,
            "The client's name and right",
            returns=models.Session,
        ),
        Route(
            "POST", "/v1/session", _NONE, writes.log_in,
            "Log a browser in: it gets a cookie in exchange for the token",
            body=SessionBody, returns=models.Session,
        ),
        Route(
            "DELETE", "/v1/session", _NONE, writes.log_out,
            "Log a browser out",
            returns=models.Done,
        ),
        Route(
            "GET", "/health", _NONE, reads.health,
            "Whether the process is working",
            returns=models.Health,
        ),
        Route(
            "GET", "/ready", _NONE, reads.ready,
            "Whether this node is alive and not isolated; if not, the status is 503",
            returns=models.Readiness,
        ),
        Route(
            "GET", "/openapi.json", _NONE, reads.openapi,
            "This description",
            returns=Mapping[str, Any],
        ),
    ]  # fmt: skip

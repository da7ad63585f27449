"""Who answers at `/v1/NAME/...` if both serfd and a user's plugin called NAME could.

Every path that serfd does not use belongs to the plugin of that name. A path that a later release
adds must not take that away: there, the plugin is asked first, and serfd answers only if the plugin
returns None.
"""

import os

from serfd.hooks import Agent, HttpRequest

BUILTIN_HEADER = "x-serfd-builtin"
"""serfd answers a request with this header, such as the dashboard's, without asking the plugin."""

RESERVED = frozenset(
    f"/v1/{path}"
    for path in (
        "status", "members", "members/{name}", "members/{name}/force-leave", "events", "query",
        "tags", "join", "leave", "keys", "rtt", "stats", "plugins", "metrics", "log",
        "prometheus/targets", "session", "agent/self", "status/leader", "catalog/nodes",
        "catalog/services", "catalog/service/{name}", "health/service/{name}",
        "health/state/{state}",
    )
)  # fmt: skip
"""The paths that serfd had when plugins could first answer requests. This set never grows."""

_BUNDLED = os.path.dirname(os.path.dirname(__file__))


def plugin_name(request: HttpRequest) -> str:
    """Return the NAME of `/v1/NAME/...` as it was sent; empty for any other path."""
    top, version, name, *_ = (*request.path.split("/"), "", "")
    return name if (top, version) == ("", "v1") else ""


def plugin_comes_first(agent: Agent, request: HttpRequest, path: str) -> bool:
    """Whether to ask a plugin about a request that matches the `path` of one of serfd's routes."""
    if path in RESERVED or BUILTIN_HEADER in request.headers or request.method == "OPTIONS":
        return False
    name = plugin_name(request)
    # A bundled plugin under its own name, such as `health`, is a part of serfd.
    bundled = os.path.join(_BUNDLED, name)
    return any(
        plugin.name == name and not plugin.source.startswith(bundled) for plugin in agent.plugins()
    )

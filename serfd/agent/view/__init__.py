"""Selects members and instances from the cluster, and keeps the selections up to date.

Words:

    watch    selected members, kept up to date. A `trusted` one keeps the last trusted list while
             the node distrusts its view.
    implied  an instance that follows from a member's tags: by default `role=web` and `port=80`
             imply one of `web`, and a `ServiceRule` names other tags
    failing  with the setting `serve_when_all_fail`, a service without a healthy instance. Its
             critical instances are served as a *last resort*.
"""

"""Read the result of a call to the agent."""

from typing import Any

from twisted.internet.defer import Deferred


def outcome(deferred: Deferred[Any]) -> Any:
    results: list[Any] = []
    deferred.addBoth(results.append)
    assert results, "the Deferred has not fired"
    return getattr(results[0], "value", results[0])

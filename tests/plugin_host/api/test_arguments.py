"""Wrong types in the arguments of everything that a plugin can call on its agent."""

import inspect
import math
import re
from pathlib import Path

import pytest

from serfd.base.errors import ArgumentError
from serfd.hooks import Health, NodeProblem, ServiceSettings, Status, hookimpl

pytestmark = pytest.mark.usefixtures("both_modes")

ANYTHING = {
    "hand_over.value", "serve.caller", "keep_providers.plugins",
}  # fmt: skip
"""Arguments that may be any object, or that only serfd passes and no check can judge."""


class Caller:
    def __init__(self, agent):
        self.agent, self.events = agent, []

    @hookimpl
    def user_event(self, event):
        self.events.append((event.name, event.payload))


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(2, tags={"role": "web"}, services={"shop": {"port": 80}})


@pytest.fixture
def agent(cluster):
    return cluster.load(Caller).agent


def wrong_values(parameter):
    """Return values that cannot be meant for a parameter, judged by its annotation's text."""
    kind = str(parameter.annotation)
    if kind == "<class 'bool'>":
        return ["false"]
    if "Callable" in kind or "Reply" in kind:
        return [object(), 1, "text"]
    if "Mapping[str, str" in kind:
        return [object(), 1, "text", {"load": 1}, {1: "load"}, {"load": ["1"]}]
    if "Sequence[" in kind or "Collection[" in kind:
        return [object(), 1.5, [object()]]
    if re.search(r"\b(float|int)\b", kind):
        return [object(), "text", [1], {}]
    return [object(), 1.5, [object()], print]


def test_every_argument_of_every_method_refuses_wrong_types(cluster, agent, both_modes):
    before = cluster.member("n1", seen_by="n2")
    parts = [agent, agent.metrics]
    if not both_modes:  # in a child these stand for the daemon's objects, and have no signatures
        parts += [agent.registry, agent.resources, agent.registry.node_checks("caller")]
    tried = set()
    for part in parts:
        for name, function in inspect.getmembers(type(part), inspect.isfunction):
            if name.startswith("_"):
                continue
            for each in list(inspect.signature(function).parameters.values())[1:]:
                if (
                    each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
                    or f"{name}.{each.name}" in ANYTHING | {"ask.question"}  # its topic checks it
                ):
                    continue
                for value in wrong_values(each):
                    with pytest.raises(ArgumentError, match=rf"^{name}\(\): {each.name}\b"):
                        getattr(part, name)(**{each.name: value})
                tried.add(f"{name}.{each.name}")
    assert {"update_tags.tags", "tags_room.delete", "gauge.value", "drain.force"} <= tried
    cluster.run(5)
    assert cluster.member("n1", seen_by="n2") == before
    assert before.services


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda it: it.update_tags({"load": 1}), r"tags\['load'\] is 1, expected a string"),
        (lambda it: it.user_event("deploy", {"v": 1}), "payload is of type dict, expected bytes"),
        (lambda it: it.sleep(math.nan), "seconds is nan, expected a number of seconds"),
        (lambda it: it.join(["a", 5]), r"addresses\[1\] is 5"),
        (lambda it: it.user_event(None), "name is None"),
        (lambda it: it.update_tags(None), "tags is None, expected a dict"),
        (lambda it: it.drain(None), "instance is None"),
        (lambda it: it.undrain(None), "instance is None"),
        (lambda it: it.change_maintenance("n1", None, enable=True), "instance is None"),
        (lambda it: it.query("restart", nodes=None), "nodes is None"),
        (lambda it: it.query("restart", tags=None), "tags is None"),
        (lambda it: it.watch(bool, service=None), "service is None"),
        (lambda it: it.drain(timeout=None), "timeout is None, expected seconds"),
        (lambda it: it.history(limit=math.inf), "limit is inf, expected a whole number"),
        (lambda it: it.members(tags=["db"]), "tags is of type list, expected a dict"),
        (lambda it: it.members(tags=[("a", "b", "c")]), "tags is of type list, expected a dict"),
        (lambda it: it.update_tags([("load", 1)]), r"tags\['load'\] is 1, expected a string"),
        (lambda it: it.registry.register("db", ServiceSettings()), "table is of type ServiceS"),
        (lambda it: it.members(status="well"), "status 'well', expected alive"),
        (lambda it: it.registry.report("shop", 0), r"report\(\): status is 0"),
        (lambda it: it.report_problem(NodeProblem("db", OSError(), "")), "problem.cause is of"),
        (lambda it: it.metrics.sample("lag", 1, unit="ms"), "unit is 'ms', expected"),
        (lambda it: it.follow(asynchronous), "listener is an async function"),
    ],
)
def test_the_error_names_the_value_at_fault(agent, call, message):
    with pytest.raises(ValueError, match=message):
        call(agent)


async def asynchronous(event):
    pass


def test_text_is_accepted_where_it_can_mean_only_one_thing(cluster, agent):
    assert len(agent.members(status="alive")) == 2
    assert len(agent.members(status=["failed", Status.ALIVE])) == 2
    agent.user_event("deploy", "größer")
    agent.update_tags({"r": "kept", "health": Health.WARNING}, delete="role")
    agent.metrics.gauge("load", "0.5")
    calls = []
    agent.later("1m", calls.append, "late")
    cluster.run(59)
    assert (calls, cluster.plugin().events) == ([], [("deploy", "größer".encode())])
    cluster.run(2)
    assert calls == ["late"]
    tags = cluster.member("n1", seen_by="n2").tags
    assert (tags["r"], tags["health"], "role" in tags) == ("kept", "warning", False)


def test_values_that_are_close_enough_keep_working(cluster, agent):
    assert agent.member(None) is None
    assert len(agent.members(tags={"role": "web"}, status=iter([1]))) == 2
    agent.update_tags({"raw": b"bytes", "path": Path("/srv"), "role": None}, delete={"x"})
    agent.user_event("deploy", bytearray(b"1"), coalesce=0)
    cluster.settle()
    tags = cluster.member("n1", seen_by="n2").tags
    assert (tags["raw"], tags["path"], "role" in tags) == ("bytes", "/srv", False)
    assert cluster.plugin().events == [("deploy", b"1")]


def test_none_stands_for_a_payload_an_optional_text_and_the_filter_of_a_lookup(cluster, agent):
    assert agent.services(None) == agent.services() != []
    assert agent.members(tags=None) == agent.members()
    assert agent.coordinate(None) == agent.coordinate()
    agent.user_event("deploy", None)
    agent.ask_member("n2", None, topic=None)
    agent.update_tags({"zone": "a"}, delete=None)
    cluster.settle()
    assert cluster.plugin().events == [("deploy", b"")]
    assert cluster.member("n1", seen_by="n2").tags["zone"] == "a"


def test_pairs_stand_for_a_dict(cluster, agent):
    agent.update_tags(zip(["zone", "role"], ["a", None], strict=True))
    agent.registry.register("db", [("port", 5432)])
    agent.user_event("deploy", tags=[["zone", "a"]])
    cluster.settle()
    assert "role" not in agent.tags
    assert [member.name for member in agent.members(tags={"zone": "a"}.items())] == ["n1"]
    assert agent.tags_room([("a", "b")]) == agent.tags_room({"a": "b"})
    assert [instance.service.port for instance in agent.services("db")] == [5432]
    assert cluster.plugin().events == [("deploy", b"")]

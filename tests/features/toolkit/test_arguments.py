"""Wrong types in the arguments of the classes that plugins build on."""

import re

import pytest

from serfd.base.errors import ArgumentError
from serfd.hooks import (
    FileSettings,
    GeneratedFile,
    Holder,
    OwnedResource,
    OwnedThings,
    Owners,
    Rendezvous,
    Selection,
)
from tests.plugins.agents import agent_in


@pytest.fixture
def agent(serf_cluster):
    return agent_in(serf_cluster(1, tags={"role": "web"}, services={"shop": {"port": 80}}))


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda it: Owners({"role": "db"}), "Owners(): agent is of type dict, expected the plugin"),
        (lambda it: Owners(it, tags={"shard": 1}), "Owners(): tags['shard'] is 1, expected a str"),
        (lambda it: Owners(it, settle="soon"), "Owners(): settle is 'soon', expected seconds"),
        (lambda it: Owners(it, sticky="false"), "Owners(): sticky is 'false', expected True"),
        (lambda it: Owners(it).mine(7), "mine(): key is 7, expected a string"),
        (lambda it: Owners(it).on_change(None), "on_change(): function is None"),
        (lambda it: Selection(tags={"port": 80}), "Selection(): tags['port'] is 80"),
        (lambda it: Selection(tags=["role=web"]), "tags[0] is 'role=web', expected a pair"),
        (lambda it: it.catalog.instances("shop"), "instances(): members is 'shop'"),
        (lambda it: it.catalog.services_of("n1"), "services_of(): member is 'n1'"),
        (lambda it: GeneratedFile(it, {"target": "/x"}, print), "settings is of type dict"),
        (lambda it: GeneratedFile(it, FileSettings(target="/x"), b""), "render is of type bytes"),
        (lambda it: Holder(it, "db", take=None, release=print), "Holder(): take is None"),
        (lambda it: OwnedResource(it, "db", {}, print, start_max=1), "settings is of type dict"),
        (lambda it: OwnedThings(print, ["db1"]), "settings is of type list, expected a dict"),
        (lambda it: Rendezvous(it, "role=web"), "Rendezvous(): tags is 'role=web'"),
    ],
)
def test_the_error_names_the_value_at_fault(agent, call, message):
    with pytest.raises(ArgumentError, match=re.escape(message)):
        call(agent)


def test_text_is_accepted_where_it_can_mean_only_one_thing(agent):
    assert Selection(statuses="alive", exclude="role=db")(agent.me)
    assert not Selection(exclude="role=web")(agent.me)
    assert Owners(agent, settle="1m").lease("db", print).terms.settle == 60


def test_values_that_worked_without_checks_keep_their_meaning(agent):
    class InFront:
        def __getattr__(self, name):
            return getattr(agent, name)

    assert not Selection(tags=iter([("role", "db"), ("role", "web")]))(agent.me)
    assert Selection(tags={"role": "web"}.items(), statuses={1})(agent.me)
    assert len(agent.catalog.instances(iter([agent.me]), "shop")) == 1
    owners = Owners(InFront(), prefer=["n1"], sticky=0, settle=0)
    assert owners.owner(b"\xff", besides={"n1"}) is None

"""The name under which an event for chosen members travels."""

import pytest

from serfd.client import commands
from serfd.client.envelopes import envelope


def test_the_envelope_is_as_specified():
    request = commands.event("deploy", b"v2", tags={"role": "web"})
    assert request.body["Name"] == '_serfd:["deploy",[],{"role":"web"}]'
    assert commands.event("deploy").body["Name"] == "deploy"


def test_equal_choices_get_equal_names_however_they_are_written():
    one = envelope("deploy", ["b", "a", "b"], {"role": "web", "rack": "1"})
    assert one == envelope("deploy", iter("ab"), {"rack": "1", "role": "web"})
    assert envelope("deploy", "web1", None) == envelope("deploy", ["web1"], None)


@pytest.mark.parametrize(
    ("nodes", "tags"),
    [
        ([], None),
        ([], {"a": "b"}),
        (["a"], {}),
        ([""], None),
        ("", None),
        (None, {}),
        (None, {"role": ""}),
    ],
)
def test_an_empty_choice_is_refused_instead_of_meaning_everybody(nodes, tags):
    with pytest.raises(ValueError, match="chooses no member"):
        commands.event("deploy", nodes=nodes, tags=tags)

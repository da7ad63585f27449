"""This node's tags: how they change, and how long they may be."""

import pytest

from serfd.base.errors import CommandError
from serfd.protocol.serf.own_tags import OwnTags
from serfd.protocol.wire.maintenance_marks import mark_in
from serfd.protocol.wire.serf_messages import READS_NOTHING, encode_tags
from serfd.protocol.wire.swim_messages import Alive
from tests.one_node import OneNode

TOO_LONG = "Encoded length of tags exceeds limit of 512 bytes"


def test_tags_are_deleted_then_set() -> None:
    tags = OwnTags({"role": "web", "dc": "east"}, protocol=5)
    changed = tags.changed({"role": "db", "zone": "b"}, delete=["dc", "zone", "none"])
    assert changed == {"role": "db", "zone": "b"}
    assert tags.tags == {"role": "web", "dc": "east"}
    tags.replace(changed)
    assert tags.tags == changed
    assert tags.meta == encode_tags(changed, protocol=5) + READS_NOTHING


@pytest.mark.parametrize(("size", "fits"), [(505, True), (506, False)])
def test_tags_have_a_size_limit(size: int, *, fits: bool) -> None:
    tags = OwnTags({}, protocol=5)
    if fits:
        assert tags.changed({"x": "y" * size}, delete=()) == {"x": "y" * size}
        return
    with pytest.raises(CommandError, match=TOO_LONG):
        tags.changed({"x": "y" * size}, delete=())
    with pytest.raises(CommandError, match=TOO_LONG):
        tags.replace({"x": "y" * size})
    assert tags.tags == {}
    with pytest.raises(CommandError, match=TOO_LONG):
        OwnTags({"x": "y" * size}, protocol=5)


@pytest.mark.parametrize("name", ["rpc_auth", "encrypt_key"])
def test_a_secret_setting_is_never_announced_as_a_tag(name: str) -> None:
    tags = OwnTags({}, protocol=5)
    with pytest.raises(CommandError, match=f"a tag named '{name}' would show this secret") as error:
        tags.changed({name: "hunter2"}, delete=())
    assert "hunter2" not in str(error.value)
    with pytest.raises(CommandError):
        OwnTags({name: "hunter2"}, protocol=5)


def test_new_tags_are_announced_with_the_next_incarnation() -> None:
    one = OneNode("n2", tags={"role": "web", "dc": "east"})
    one.events()
    one.node.update_tags(0.0, {"role": "db"}, delete=["dc", "none"])
    assert dict(one.node.tags) == {"role": "db"}
    assert one.events() == [("member-update", ["n1"])]
    one.run_until(1.0)
    rumours = [m for _, m in one.take(Alive) if m.node == "n1"]
    expected = (2, encode_tags({"role": "db"}, protocol=5) + READS_NOTHING)
    assert (rumours[-1].incarnation, rumours[-1].meta) == expected


def test_tags_that_are_too_long_are_not_announced() -> None:
    one = OneNode("n2", tags={"role": "web"})
    one.effects.clear()
    one.node.update_tags(0.0, {"x": "y" * 600})
    assert one.refusal() == TOO_LONG
    assert dict(one.node.tags) == {"role": "web"}
    assert one.node.memberlist.local.incarnation == 1


def _full_of_displaceable_tags() -> OwnTags:
    tags = {"own-a": "1", "unfit-by-hand": "yes", "unfit-b": "1", "unfit-long-name-of-c": "1"}
    room = OwnTags(tags, protocol=5).room({"filler": "x" * 300}, delete=())
    return OwnTags({**tags, "filler": "x" * (300 + room)}, protocol=5)


@pytest.mark.parametrize("tag", ["health", "deploy~web"])
def test_an_essential_tag_displaces_as_few_of_serfds_other_tags_as_it_must(tag: str) -> None:
    own = _full_of_displaceable_tags()
    assert own.tags.keys() - own.changed({tag: "maint"}, delete=()) == {"unfit-long-name-of-c"}
    with pytest.raises(CommandError, match="exceeds limit"):
        own.changed({"role": "db"}, delete=())


def test_the_tag_of_the_services_displaces_serfds_other_tags_but_no_users() -> None:
    own = _full_of_displaceable_tags()
    own.check_announcement("x" * 30)
    own.announce("x" * 30)
    assert set(own.tags) == {"unfit-by-hand", "filler"}
    with pytest.raises(CommandError, match="no room to announce"):
        own.check_announcement("x" * 60)


@pytest.mark.parametrize("mark", ["", "expected", "overdue"])
def test_a_mark_changes_no_tag_and_stays_beside_all_else_in_the_metadata(mark) -> None:
    tags = OwnTags({"role": "web", "health": "maint"}, protocol=5)
    tags.set_mark(mark)
    tags.set_signs("abc")
    tags.announce("1")
    assert tags.announced == {"role": "web", "health": "maint", "svc~": "1"}
    assert mark_in(tags.meta) == mark


def test_a_mark_displaces_the_tag_of_a_resource_and_keeps_its_room() -> None:
    full = {"own-db": "1", "x": "y" * 483}
    tags = OwnTags(full, protocol=5)
    assert tags.room({"health": "maint"}, delete=()) == 0
    tags.set_mark("expected")
    tags.replace(tags.changed({"health": "maint"}, delete=()))
    assert ("own-db" in tags.tags, mark_in(tags.meta)) == (False, "expected")
    assert tags.room({"own-db": "1"}, delete=()) < 0


def test_a_mark_leaves_a_value_alone_that_contains_the_bytes_of_the_tag() -> None:
    given = {"a": "\udca6health\udca5maint", "health": "maint"}
    tags = OwnTags(given, protocol=5)
    tags.set_mark("expected")
    assert tags.announced == given

"""The bounded mapping, and the sizes that a node reports."""

from serfd.base.bounded import BoundedMap, Sizes


def filled(keys, limit=3):
    mapping = BoundedMap(limit)
    for key in keys:
        mapping[key] = 0
    return mapping


def test_one_entry_too_many_pushes_out_the_oldest():
    assert list(filled("abc")) == ["a", "b", "c"]
    assert list(filled("abcd")) == ["b", "c", "d"]


def test_a_new_value_keeps_the_place_of_its_key():
    assert list(filled("abcad")) == ["b", "c", "d"]


def test_a_renewed_entry_is_the_last_to_go():
    mapping = filled("abc")
    mapping.renew("a", 1)
    mapping.renew("d", 2)
    assert list(mapping.items()) == [("c", 0), ("a", 1), ("d", 2)]


def test_no_method_of_dict_gets_around_the_limit():
    mapping = filled("abc")
    mapping.update(d=0, e=0)
    mapping.setdefault("f", 0)
    mapping |= {"g": 0}
    assert list(mapping) == ["e", "f", "g"]


def test_a_mapping_is_full_at_its_limit():
    assert not filled("ab").is_full
    assert filled("abc").is_full


def test_sizes_and_limits_are_those_of_the_moment():
    sizes, queue = Sizes(), []
    mapping = sizes.mapping("names", 5)
    sizes.add("queued", queue, lambda: len(mapping))
    sizes.add("bytes", lambda: sum(queue), 100)
    mapping["a"] = 1
    queue += [30, 40]
    assert sizes.read() == {"names": (1, 5), "queued": (2, 1), "bytes": (70, 100)}

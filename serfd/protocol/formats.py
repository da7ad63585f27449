"""`Unknowns`: reads a file or a message that a later release of serfd may have written.

An unknown key is ignored, and an entry that cannot be read is left out; the rest is used. Such
parts are kept, so that they can be written back, and `serfctl status` names them.
docs/spec/formats.md states that rule, and this module carries it out.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from types import UnionType
from typing import Annotated, Any, NamedTuple, TypeAlias, Union, get_args, get_origin

import msgspec

from serfd.base.problems import NodeProblem
from serfd.base.text import cut
from serfd.config.durations import decode_duration

NAMED_MAX = 3
"""Unknown parts of one file or message that a problem names; it counts the others."""

_MAPS = (dict, Mapping)
_LISTS = (list, Sequence)


class _Item(NamedTuple):
    """A step into a list. It finds its element by content, because positions change."""

    position: int
    identity: Mapping[str, Any]
    """The values that identify the element, by field; None for one that is empty or absent."""


_Path: TypeAlias = tuple[Any, ...]
"""The keys and `_Item`s that lead from the top of a document to one of its parts."""


class _Part(NamedTuple):
    """A part of a document that could not be read, and where it was."""

    path: _Path
    value: Any
    fault: str = ""
    """Why this entry was left out; empty for a key that was only ignored."""


class Unknowns:
    """The parts of one document that this release could not read.

    A document is a value as JSON or MessagePack decodes it. An entry is an element of one of its
    outermost lists or maps; in a map of maps, it is an element of the inner map.
    """

    def __init__(self, builtin_types: Collection[type] = ()) -> None:
        """`builtin_types` are those that the document's encoding has beyond JSON's, as `bytes`."""
        self._convert = partial(
            msgspec.convert, builtin_types=tuple(builtin_types), dec_hook=decode_duration
        )
        self._parts: list[_Part] = []
        self._identifying: Collection[str] = ()

    def __bool__(self) -> bool:
        return bool(self._parts)

    @property
    def lacks_entries(self) -> bool:
        """Whether an entry was left out, and not only a key ignored."""
        return any(part.fault for part in self._parts)

    def read[T](
        self, value: Any, kind: type[T], *, at: Sequence[str] = (), identity: Collection[str] = ()
    ) -> T:
        """Return a value as this type, without its unknown keys and its unreadable entries.

        Raises ValueError if something that is no part of an entry cannot be read.

        Args:
            value: the document, or a part of it.
            kind: a type that msgspec can convert to.
            at: the keys that lead from the top of the document to `value`.
            identity: the fields by which a record in a list is recognized after it has changed.
                By default a record loses its unknown keys when any of its fields changes.
        """
        self._identifying = identity
        return self._read(value, kind, tuple(at), is_entry=False)[1]  # type: ignore[no-any-return]

    def read_entry[T](self, value: Any, kind: type[T], *, at: Sequence[str]) -> T:
        """Like `read`, for one entry or a part of one: nothing in it may be left out."""
        return self._read(value, kind, tuple(at), is_entry=True)[1]  # type: ignore[no-any-return]

    def leave_out(self, at: Sequence[str], value: Any, why: str) -> None:
        """Keep an entry of a map, or a part of one, that has the right type but cannot be used."""
        self.forget(*at)
        self._parts.append(_Part(tuple(at), value, why))

    def has(self, *at: str) -> bool:
        """Whether something is kept at these keys or below them."""
        return any(part.path[: len(at)] == at for part in self._parts)

    def forget(self, *at: str) -> None:
        """Drop what is kept at these keys or below them; without keys, drop everything."""
        self._parts = [part for part in self._parts if part.path[: len(at)] != at]

    def restored(self, document: Any) -> Any:
        """Put the kept parts back into a document that is about to be written, and return it.

        A part is forgotten if the record that had it is gone, or if the document has something
        else in its place.
        """
        places = [(part, _place_of(part, document)) for part in self._parts]
        self._parts = [part for part, place in places if _put(part, place)]
        return document

    def descriptions(self) -> list[str]:
        """Return a phrase for each part, first for the entries that were left out."""
        return [
            f"{_shown(path)} is left out ({cut(fault, 100)})"
            if fault
            else f"{_shown(path)} is ignored"
            for path, _, fault in sorted(self._parts, key=lambda part: not part.fault)
        ]

    def _read(self, value: Any, kind: Any, path: _Path, *, is_entry: bool) -> tuple[Any, Any]:
        """Return the known part of a value, both plain and converted. Raises ValueError."""
        count = len(self._parts)
        try:
            known = self._known(value, kind, path, is_entry=is_entry)
            return known, self._convert(known, kind)
        except ValueError as error:
            del self._parts[count:]
            raise ValueError(str(error)) from None

    def _known(self, value: Any, kind: Any, path: _Path, *, is_entry: bool) -> Any:
        """Return a value without the parts that `kind` cannot read, and keep those parts.

        With `is_entry`, the value is within an entry, so only unknown keys may be removed.
        """
        if not isinstance(value, dict | list):
            return value
        fields, element = _layout(kind, is_map=isinstance(value, dict))
        if fields is not None and isinstance(value, dict):
            self._parts += [_Part((*path, key), value[key]) for key in value if key not in fields]
            return {
                key: self._known(child, fields[key], (*path, key), is_entry=is_entry)
                for key, child in value.items()
                if key in fields
            }
        if element is None:
            return value
        steps = value if isinstance(value, dict) else self._items(value, element)
        elements = value.values() if isinstance(value, dict) else value
        has_maps = _layout(element, is_map=True)[1] is not None
        known = []
        for step, child in zip(steps, elements, strict=True):
            at = (*path, step)
            if is_entry:
                known.append((step, self._known(child, element, at, is_entry=True)))
                continue
            try:
                known.append((step, self._read(child, element, at, is_entry=not has_maps)[0]))
            except ValueError as error:
                self._parts.append(_Part(at, child, str(error)))
        return dict(known) if isinstance(value, dict) else [child for _, child in known]

    def _items(self, elements: list[Any], kind: Any) -> list[_Item]:
        names = self._identifying or _layout(kind, is_map=True)[0] or ()
        return [
            _Item(position, _identity(element, names) if isinstance(element, dict) else {})
            for position, element in enumerate(elements)
        ]


def ignored_keys(document: Any, known: object, at: _Path) -> Iterator[str]:
    """Yield a phrase for each key of a message that was ignored when it was decoded to `known`.

    In a record that travels as an array, the keys are the positions. Each phrase begins with `at`.
    """
    if not isinstance(known, msgspec.Struct) or not isinstance(document, dict | list):
        return
    values = msgspec.structs.astuple(known)
    config = known.__struct_config__
    fields: dict[object, object]
    if isinstance(document, list):
        document = dict(enumerate(document))
        fields = dict(enumerate(values if config.tag is None else (config.tag, *values)))
    else:
        fields = dict(zip(known.__struct_encode_fields__, values, strict=True))
        fields[config.tag_field] = config.tag
    for key, value in document.items():
        if key in fields:
            yield from ignored_keys(value, fields[key], (*at, key))
        else:
            yield from ignored(at, [key])


def ignored(at: _Path, keys: Iterable[Any]) -> list[str]:
    """Return a phrase for each of these ignored keys of the record at the path `at`."""
    return [f"{_shown((*at, key))} is ignored" for key in keys]


def unknown_in_file(file: object, descriptions: Sequence[str]) -> NodeProblem | None:
    """Return the problem of a stored file that has these unknown parts; None if it has none."""
    if not descriptions:
        return None
    cause = f"{file} has parts that this serfd does not know, and keeps: {_listed(descriptions)}"
    remedy = "upgrade to the serfd that wrote them; or stop serfd and remove them from the file"
    return NodeProblem("format", cause, remedy, subject=str(file), may_pass=False)


def unknown_from_members(what: str, by_member: Mapping[str, Sequence[str]]) -> NodeProblem | None:
    """Return the problem that messages of these members have unknown parts; None without any.

    `what` names the messages in the plural, such as "services".
    """
    if not by_member:
        return None
    members = sorted(by_member)
    parts = list(dict.fromkeys(part for member in members for part in by_member[member]))
    cause = (
        f"the {what} of {_listed(members, ', ')} have parts that this serfd does not know: "
        f"{_listed(parts)}"
    )
    remedy = "upgrade serfd on this node to the release of those members"
    return NodeProblem("format", cause, remedy, subject=what)


@cache
def _layout(kind: Any, *, is_map: bool) -> tuple[dict[str, Any] | None, Any]:
    """Say how a type reads a map or a list.

    Returns the types of its fields if it is a record, and the type of its elements if it is a
    collection. Both are None if the value can only be converted as a whole.
    """
    origin = get_origin(kind) or kind
    arguments = get_args(kind)
    if origin is Annotated:
        return _layout(arguments[0], is_map=is_map)
    if origin in (Union, UnionType):
        layouts = (_layout(argument, is_map=is_map) for argument in arguments)
        fitting = [layout for layout in layouts if layout != (None, None)]
        return fitting[0] if len(fitting) == 1 else (None, None)
    if is_map and isinstance(origin, type) and issubclass(origin, msgspec.Struct):
        fields = {field.encode_name: field.type for field in msgspec.structs.fields(kind)}
        tag = origin.__struct_config__.tag_field
        return fields | ({tag: Any} if tag else {}), None
    if is_map and origin in _MAPS and arguments:
        return None, arguments[1]
    if not is_map and arguments and (origin in _LISTS or arguments[1:] == (...,)):
        return None, arguments[0]
    return None, None


def _identity(record: Mapping[str, Any], names: Collection[str]) -> dict[str, Any]:
    return {name: record.get(name) or None for name in names}


def _place_of(part: _Part, document: Any) -> Any:
    """Return the map or list of a document to which a part belongs; None if that is gone."""
    place = document
    for step, following in zip(part.path, part.path[1:], strict=False):
        if isinstance(step, _Item):
            place = _element(place, step)
        elif not isinstance(place, dict):
            return None
        elif part.fault:  # A writer may omit a collection of which all entries were left out.
            place = place.setdefault(step, [] if isinstance(following, _Item) else {})
        else:
            place = place.get(step)
    return place


def _element(elements: Any, item: _Item) -> Any:
    if not isinstance(elements, list):
        return None
    for element in (*elements[item.position : item.position + 1], *elements):
        if isinstance(element, dict) and _identity(element, item.identity) == item.identity:
            return element
    return None


def _put(part: _Part, place: Any) -> bool:
    """Put a part into its place; return False if that is gone or taken."""
    step = part.path[-1]
    if isinstance(step, _Item) and isinstance(place, list):
        place.append(part.value)
        return True
    return isinstance(place, dict) and bool(place.setdefault(step, part.value) == part.value)


def _shown(path: _Path) -> str:
    steps = (str(step.position if isinstance(step, _Item) else step) for step in path)
    return "/".join(cut(step, 40) for step in steps)


def _listed(texts: Sequence[str], separator: str = "; ") -> str:
    more = [f"and {len(texts) - NAMED_MAX} more"] if len(texts) > NAMED_MAX else []
    return separator.join([*texts[:NAMED_MAX], *more])

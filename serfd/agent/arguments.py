"""`checks_arguments`: checks the arguments of a class's public methods against their annotations.

A wrong value that gets past the method it was given to fails far from its cause, or on other
members. So it is refused at the call. Only what the manual names is converted: text for a payload,
a status, a number or a duration, one string for a list, pairs for a dict, and None for a payload,
an optional text or the filter of a lookup. Bytes, a path or a status may stand for text, because
the API itself hands those out.

The classes of the plugin API use this as a decorator, or `checked` on single methods. At a method's
first call, each annotation is turned into a conversion, which returns the value in the wanted type,
or raises.

`msgspec.convert` cannot do this. It refuses unions such as `str | bytes`, a `Path` in a command and
a number that ends in a newline, and its errors do not name the key of a dict.
"""

import inspect
import math
import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from functools import cache, partial, wraps
from numbers import Number
from types import FunctionType, NoneType, UnionType
from typing import (
    Any,
    Literal,
    NamedTuple,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

from msgspec import structs

from serfd.base.errors import ArgumentError
from serfd.base.problems import NodeProblem
from serfd.base.text import without_half_characters
from serfd.config.durations import parse_duration
from serfd.events import Member

_DURATIONS = frozenset({
    "timeout", "delay", "interval", "seconds", "since", "healthy_for", "hold", "settle", "lease",
    "allowance", "alone_after", "start_max", "stop_time", "retry_max",
})  # fmt: skip
"""The names of the arguments that are numbers of seconds."""
_OPTIONAL = frozenset({
    "reason", "by", "note", "topic", "delete", "pid_file", "group", "bounds", "timeout", "delay",
    "relay_factor",
})  # fmt: skip
"""The arguments for which None stands for an empty default. None of them chooses what a command
acts on: there, empty means everything, and None is most likely a value that was not found."""
_LOOKUPS = frozenset({
    "members", "services", "services_of", "as_served", "instances", "coordinate", "rtt", "history",
    "tags_room",
})  # fmt: skip
"""The methods that only return what they find, so that None may stand for any empty default."""
_NEED_NO_LOOK = (str, bytes, bool, int, float, Member)
"""The types whose values are all valid, so that an argument of exactly that type is passed on
unconverted. A string must also be ASCII for that."""
_NO = frozenset({"false", "no", "off", "0"})
"""Strings that are true for Python, although their author means the opposite."""


@dataclass(eq=False)
class _Refused(Exception):
    """A value does not suit its type."""

    value: object
    expected: str
    place: str = ""
    """Where the value is within the argument, such as `['load']`."""


_Convert = Callable[[Any], object]
"""Returns a value as its type wants it. Raises _Refused."""


class _Parameter(NamedTuple):
    label: str
    """Its name in errors, such as `join(): addresses`."""
    usual: object
    """For the fast path, the parameter's first type if that is in `_NEED_NO_LOOK`, and it is no
    duration; otherwise None."""
    convert: _Convert
    default: object
    is_none_default: bool
    """Whether None stands for `default`."""

    def converted(self, value: object) -> object:
        if value is self.default:
            return value
        try:
            return self.convert(value)
        except _Refused as refused:
            if value is None and self.is_none_default:
                return self.default
            raise ArgumentError(
                f"{self.label}{refused.place} is {_described(refused.value)}, "
                f"expected {refused.expected}"
            ) from None


def checks_arguments[C: type](kind: C) -> C:
    """Let a class's public methods, also inherited ones, raise ArgumentError for wrong types."""
    members: dict[str, Any] = {}
    for base in reversed(kind.__mro__):
        members |= vars(base)
    for name, method in members.items():
        is_public = isinstance(method, FunctionType) and not name.startswith("_")
        if is_public and not hasattr(method, "checks_arguments") and _has_parameters(method):
            setattr(kind, name, checked(method))
    return kind


def checked[F: Callable[..., Any]](method: F) -> F:
    """Return a method or `__init__` that checks its arguments, by annotations read at first use."""
    parameters = cache(partial(_parameters, method))

    @wraps(method)
    def call(self: object, /, *args: Any, **kwargs: Any) -> Any:
        positional, named = parameters()
        index = 0
        for parameter in positional[: len(args)]:
            given = args[index]
            if type(given) is not parameter.usual or (type(given) is str and not given.isascii()):
                args = (*args[:index], parameter.converted(given), *args[index + 1 :])
            index += 1  # noqa: SIM113 - enumerate takes longer
        for name, given in kwargs.items():
            if name in named and (type(given) is not named[name].usual or type(given) is str):
                kwargs[name] = named[name].converted(given)
        return method(self, *args, **kwargs)

    call.__dict__["checks_arguments"] = True
    return cast(F, call)


def _has_parameters(method: Any) -> bool:
    code = inspect.unwrap(method).__code__
    return bool(code.co_argcount + code.co_kwonlyargcount > 1)


def _described(value: object) -> str:
    """Show a number or a word, and otherwise only the type: a longer value may be a secret."""
    if value is None or isinstance(value, Number) or (isinstance(value, str) and len(value) < 10):
        return repr(value)
    if inspect.iscoroutine(value):
        return "the result of calling an async function"
    if inspect.iscoroutinefunction(value):
        return "an async function"
    return f"of type {type(value).__name__}"


# From annotations to conversions.


def _parameters(method: Any) -> tuple[list[_Parameter], dict[str, _Parameter]]:
    """Return the parameters that can be given by position, and all parameters by name."""
    hints = get_type_hints(method)
    title = method.__qualname__.removesuffix(".__init__").rpartition(".")[2]
    positional = []
    named = {}
    for name, parameter in list(inspect.signature(method).parameters.items())[1:]:
        if parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
            hint = hints.get(name, Any)
            is_duration = name in _DURATIONS
            first = get_args(hint)[0] if isinstance(hint, UnionType) else hint
            usual = first if first in _NEED_NO_LOOK and not is_duration else None  # NaN is a float
            convert = _conversion(hint, is_duration=is_duration)
            is_empty = not parameter.default  # such as "" or (); `Parameter.empty` is true
            is_none_default = is_empty and (name in _OPTIONAL or title in _LOOKUPS)
            label = f"{title}(): {name}"
            named[name] = _Parameter(label, usual, convert, parameter.default, is_none_default)
            if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
                positional.append(named[name])
    return positional, named


def _conversion(hint: Any, *, is_duration: bool = False) -> _Convert:
    """Return the conversion for a type hint."""
    origin = get_origin(hint) or hint
    parts = get_args(hint)
    if origin in (Union, UnionType):
        options = [
            _conversion(part, is_duration=is_duration) for part in parts if part is not NoneType
        ]
        if [get_origin(part) for part in parts] == [Mapping, Iterable]:
            return partial(_mapping_or_pairs, *options)
        return partial(_any_of, options, parts)
    if origin is Literal:
        return partial(_choice, parts)
    if origin is Callable:
        return _plain_function if parts and parts[1] in (None, NoneType) else _function
    if origin is Mapping:
        return partial(_mapping, *map(_conversion, parts))
    if origin in (Sequence, Collection, Iterable):
        return partial(_sequence, parts[0], _conversion(parts[0]))
    if origin is tuple and ... in parts:
        return partial(_items, _conversion(parts[0]))
    if hint == tuple[str, str]:
        return _pair
    if hint is float and is_duration:
        return _duration
    if hint in _SIMPLE:
        return _SIMPLE[hint]
    if hasattr(origin, "providedBy"):  # the only Zope interface in any annotation
        return partial(_having, "buildProtocol", "a protocol factory")
    if not isinstance(origin, type) or origin is Any or getattr(origin, "_is_protocol", False):
        return _unchanged
    if origin.__name__ == "PluginAgent":  # a plugin may put an object in front of its agent
        return partial(_having, "later", "the plugin's agent")
    return partial(_choice if issubclass(origin, Enum) else _instance, origin)


# The conversions.


def _unchanged(value: object) -> object:
    return value


def _text(value: object) -> str:
    if isinstance(value, str):
        return without_half_characters(value)  # which no message or file could hold
    if isinstance(value, bytes | os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, Enum) and hasattr(value, "text"):
        return str(value.text)
    raise _Refused(value, "a string")


def _bytes(value: object) -> bytes:
    if value is None:
        return b""
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, str):
        with suppress(UnicodeError):
            return value.encode("utf-8", "surrogateescape")
    raise _Refused(value, "bytes or a string of valid Unicode")


def _flag(value: object) -> bool:
    if isinstance(value, str) and value.lower() in _NO:
        raise _Refused(value, "True or False")
    return bool(value)


def _number(value: Any) -> float:
    if isinstance(value, int | float):
        return value
    try:
        return float(value)
    except TypeError, ValueError:
        raise _Refused(value, "a number") from None


def _whole_number(value: object) -> int:
    with suppress(_Refused):
        number = _number(value)
        if number % 1 == 0:
            return int(number)
    raise _Refused(value, "a whole number")


def _duration(value: object) -> float:
    try:
        seconds = _number(value)
    except _Refused:
        if isinstance(value, str):
            with suppress(ValueError):
                return parse_duration(value)
        raise _Refused(value, "seconds, or a duration like '500ms' or '5m'") from None
    if math.isnan(seconds):
        raise _Refused(seconds, "a number of seconds")
    return seconds


def _function(value: object) -> object:
    if not callable(value):
        raise _Refused(value, "a function")
    return value


def _plain_function(value: object) -> object:
    if inspect.iscoroutinefunction(value):
        raise _Refused(value, "a plain function, because nothing awaits its result")
    return _function(value)


def _having(method: str, expected: str, value: object) -> object:
    """Accept any object that has this method, but not its class."""
    if isinstance(value, type) or not hasattr(value, method):
        raise _Refused(value, expected)
    return value


def _choice(choices: Any, value: object) -> object:
    """Return the choice that equals `value`. A member of serfd's enums also equals its text."""
    for choice in choices:
        if choice == value:
            return choice
    texts = (repr(getattr(choice, "text", choice)) for choice in choices)
    raise _Refused(value, f"one of {', '.join(texts)}")


def _instance(kind: type, value: object) -> object:
    """Accept an instance of a class."""
    if not isinstance(value, kind):
        raise _Refused(value, f"an instance of {kind.__name__}")
    return value


def _problem(value: Any) -> object:
    """Convert a `NodeProblem` field by field: plugins fill it in, and `serfctl status` shows it."""
    _instance(NodeProblem, value)
    fields = {
        name: _at(f".{name}", convert, getattr(value, name)) for name, convert in _PROBLEM.items()
    }
    return structs.replace(value, **fields)


def _sequence(kind: object, convert: _Convert, value: object) -> object:
    if isinstance(value, list | tuple) and kind is Member and set(map(type, value)) <= {kind}:
        return value  # the quick way for thousands of members
    items = _items(convert, value)
    return list(items) if isinstance(value, list) else items


def _items(convert: _Convert, value: object) -> tuple[object, ...]:
    """Convert each item of an iterable. One string stands for a list of one, not its characters."""
    if isinstance(value, str):
        return (convert(value),) if value else ()
    if isinstance(value, bytes) or not isinstance(value, Iterable):
        raise _Refused(value, "a list")
    return tuple(_at(f"[{index}]", convert, item) for index, item in enumerate(value))


def _pair(value: object) -> object:
    if not isinstance(value, tuple | list) or len(value) != 2:
        raise _Refused(value, "a pair of strings")
    return _items(_text, value)


def _mapping(convert_key: _Convert, convert: _Convert, value: object) -> object:
    given = value if isinstance(value, Mapping) else _as_dict(value)
    return {
        _at("'s key", convert_key, key): _at(f"[{key!r}]", convert, item)
        for key, item in given.items()
    }


def _as_dict(value: Any) -> dict[object, object]:
    """Do as `dict` does, but refuse strings as pairs: `["db"]` would become `{"d": "b"}`."""
    with suppress(TypeError, ValueError):
        if hasattr(value, "keys"):
            return dict(value)
        pairs = list(value)
        if not any(isinstance(pair, str | bytes) for pair in pairs):
            return dict(pairs)
    raise _Refused(value, "a dict")


def _mapping_or_pairs(convert_mapping: _Convert, convert_pairs: _Convert, value: object) -> object:
    """Keep pairs as pairs where the type names both, because they may repeat a key."""
    return convert_mapping(value) if isinstance(value, Mapping) else convert_pairs(value)


def _any_of(options: Sequence[_Convert], kinds: tuple[object, ...], value: object) -> object:
    """Convert a value for a union of `kinds`, with the first of the `options` that accepts it."""
    if type(value) in (NoneType, str, bytes) and type(value) in kinds:
        return value
    refusals = []
    for convert in options:
        try:
            return convert(value)
        except _Refused as refused:
            refusals.append(refused)
    expected = " or ".join(dict.fromkeys(refusal.expected for refusal in refusals))
    # A refusal with a `place` has accepted the outer type and names the wrong part, so it is best.
    raise next((refusal for refusal in refusals if refusal.place), _Refused(value, expected))


def _at(place: str, convert: _Convert, value: object) -> object:
    """Convert a part of a value; a refusal names that part."""
    try:
        return convert(value)
    except _Refused as refused:
        refused.place = place + refused.place
        raise


_SIMPLE: Mapping[object, _Convert] = {
    str: _text, bytes: _bytes, bool: _flag, int: _whole_number, float: _number,
    NodeProblem: _problem,
}  # fmt: skip
_PROBLEM = {name: _conversion(hint) for name, hint in NodeProblem.__annotations__.items()}

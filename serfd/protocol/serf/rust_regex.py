r"""Go's regular expressions on Rust's engine, for installations without RE2.

RE2 has no wheels for musl and 32-bit machines, and a requirement cannot depend on the C library.
pydantic-core has wheels for them all, and contains Rust's `regex`, which matches in linear time
too. Its dialect differs in details (`\w` is not ASCII, `[` and `&&` are special in a class), and
its limit on size cannot be set. So a pattern is rewritten, and its weight, the estimated
microseconds to compile it, is summed on the way. `patterns` refuses one that is too heavy.
"""

import re
from collections.abc import Callable

lazy from pydantic_core import SchemaError, SchemaValidator, core_schema

REPEAT_MAX = 1000
"""The highest count in `x{n,m}`, as in Go."""

# Microseconds to compile each copy of: a character or operator; a class that reaches beyond ASCII;
# a Unicode property; each code point of a range whose case is folded.
_SIMPLE = 3.5
_WIDE = 10.0
_PROPERTY = 1000.0
_FOLDED = 0.01
_ALL_FOLDED = _FOLDED * 0x110000

_ESCAPE = r"\\(?:[pPx]\{[^}\\]*\}|[pP].|x[0-9A-Fa-f]{2}|0[0-7]{0,2}|[1-7][0-7]{1,2}|.)"
_NAMED = r"\[:\^?[a-z]+:\]"
_COUNT = r"0|[1-9][0-9]*"
_TOKEN = re.compile(
    r"\\Q(?P<quoted>.*?)(?:\\E|\Z)"
    rf"|(?P<set>\[\^?+\]?+(?:{_NAMED}|\\.|[^]\\])*+\])"
    r"|(?P<flags>\(\?[imsU]*(?:-[imsU]+)?[:)])"
    r"|(?P<open>\((?:\?P?<\w+>|(?!\?)))"
    rf"|(?P<repeat>(?:[*+?]|\{{(?P<least>{_COUNT})(?:,(?P<most>{_COUNT})?)?\}})\??)"
    rf"|{_ESCAPE}|.",
    re.DOTALL,
)
_IN_SET = re.compile(
    rf"({_NAMED}|(?=\\[dswpDSWP]){_ESCAPE})|({_ESCAPE}|.)(?:-({_ESCAPE}|.))?", re.DOTALL
)
_PERL = {"d": "0-9", "s": r"\t\n\f\r ", "w": "0-9A-Za-z_"}
_POSIX = re.compile(
    r"\[:\^?(alnum|alpha|ascii|blank|cntrl|x?digit|graph|lower|print|punct|space|upper|word):\]"
)
_PLACES = {"^": "^", "$": "$", r"\A": r"\A", r"\z": r"\z", r"\b": r"(?-u:\b)", r"\B": r"(?-u:\B)"}
_CONTROLS = {"a": 7, "t": 9, "n": 10, "v": 11, "f": 12, "r": 13}


def rewritten(pattern: bytes) -> tuple[str, float]:
    """Return a pattern in Rust's dialect, and the seconds to compile it. Raises ValueError."""
    try:
        source = pattern.decode()
    except UnicodeDecodeError:
        raise ValueError("invalid UTF-8") from None
    parts: list[str] = []
    groups: list[float] = []  # the total at the start of each open group
    total = last_weight = 0.0  # of all parts, and of the one that a repetition would apply to
    folds = False
    for token in _TOKEN.finditer(source):
        text = token[0]
        kind = token.lastgroup
        if kind == "repeat":
            copies = max(int(token["least"] or 1), int(token["most"] or 1))
            if not last_weight:
                raise ValueError(f"no argument for repetition operator: {text}")
            if copies > REPEAT_MAX:
                raise ValueError(f"invalid repetition size: {text}")
            total = total + copies * (last_weight + _SIMPLE) - last_weight
            last_weight = 0.0
        elif kind in ("flags", "open") or text == "|":
            text = "(?:" if kind == "open" else text.replace("(?)", "")
            folds |= "i" in text
            if text.endswith(":"):
                groups.append(total)
            total = total + _SIMPLE
            last_weight = 0.0
        elif text == ")":
            if not groups:
                raise ValueError(f"unexpected ): {source}")
            last_weight = total - groups.pop()
        elif text in ("(", "["):
            what = "invalid perl operator" if text == "(" else "missing ]"
            raise ValueError(f"{what}: {source[token.start() :]}")
        elif kind == "quoted":
            text = "".join(_literal(ord(character)) for character in token[kind])
            total = total + _WIDE * len(token[kind])
            last_weight = _WIDE if text else last_weight
        else:
            text, last_weight = (
                _set(text, folds=folds) if kind == "set" else _atom(text, folds=folds)
            )
            total += last_weight
        parts.append(text)
    if groups:
        raise ValueError(f"missing ): {source}")
    return "".join(parts), total * 1e-6


def compile_rewritten(pattern: str, *, whole: bool) -> Callable[[bytes], bool]:
    """Return a function that tests a value against a result of `rewritten`. Raises ValueError."""
    schema = core_schema.str_schema(
        pattern=rf"\A(?:{pattern})\z" if whole else pattern, regex_engine="rust-regex"
    )
    try:
        matches = SchemaValidator(schema).isinstance_python
    except SchemaError as error:
        raise ValueError(str(error).rpartition("rror: ")[2]) from None
    return lambda value: matches(value.decode("utf-8", "replace"))


def _atom(text: str, *, folds: bool) -> tuple[str, float]:
    """Rewrite a character, an anchor or a class with a name; return it with its weight."""
    if text in _PLACES:
        return _PLACES[text], _SIMPLE
    if text == ".":
        return text, _WIDE
    letter = text[1:2]
    if letter.lower() in _PERL:
        negated = letter.isupper()
        weight = _WIDE if negated or folds else _SIMPLE
        return _bracketed(_PERL[letter.lower()], negated=negated), weight
    if letter in ("p", "P"):
        name = text[2:].strip("{}")
        negated = (letter == "P") != name.startswith("^")
        name = name.removeprefix("^")
        if not re.fullmatch("[A-Z][A-Za-z_]*", name):
            raise ValueError(f"invalid character class range: {text}")
        # Of Rust's many properties, Go has only categories and scripts.
        kind = "gc" if name == "Any" or (len(name) <= 2 and name != "Yi") else "sc"
        weight = _PROPERTY + _ALL_FOLDED if folds and name == "Any" else _PROPERTY
        return rf"\{'P' if negated else 'p'}{{{kind}={name}}}", weight
    code = _code(text)
    return _literal(code), _SIMPLE if code < 128 else _WIDE


def _set(text: str, *, folds: bool) -> tuple[str, float]:
    """Rewrite `[...]`; return it with its weight."""
    negated = text[1] == "^"
    items = []
    weight = _WIDE if negated else _SIMPLE
    for named, first, last in _IN_SET.findall(text[1 + negated : -1]):
        if named.startswith("["):
            if not _POSIX.fullmatch(named):
                raise ValueError(f"invalid character class range: {named}")
            item = named
            more = _WIDE
        elif named:
            item, more = _atom(named, folds=folds)
        else:
            low = _code(first)
            high = _code(last or first)
            item = f"{_literal(low)}-{_literal(high)}"
            more = 1.0 if high < 128 else _WIDE
            if folds:
                more += _FOLDED * abs(high - low)
        # In brackets of its own each item is folded alone, and not their union, which may be vast.
        items.append(f"[{item}]")
        weight += more
    return _bracketed("".join(items), negated=negated), weight


def _code(text: str) -> int:
    """Return the code point that a character or an escape sequence stands for."""
    if text[0] != "\\":
        return ord(text)
    rest = text[1:]
    if rest in _CONTROLS:
        return _CONTROLS[rest]
    if re.fullmatch("0|[0-7]{2,3}", rest):
        return int(rest, 8)
    if re.fullmatch(r"x\{?[0-9A-Fa-f]{1,8}\}?", rest):
        return int(rest.strip("x{}"), 16)
    if len(rest) == 1 and rest.isascii() and not rest.isalnum():
        return ord(rest)
    raise ValueError(f"invalid escape sequence: {text}")


def _literal(code: int) -> str:
    return rf"\x{{{code:x}}}"


def _bracketed(items: str, *, negated: bool) -> str:
    return f"[^{items}]" if negated else f"[{items}]"

"""Finds the programs that a line for the shell runs, also behind `flock`, `env` and the like.

Nothing is expanded or run: this only approximates the shell's syntax.
"""

import os
import re
import shlex
from collections.abc import Mapping, Sequence
from itertools import groupby

# Words that may precede a program: keywords of the shell, and assignments such as `LANG=C`.
_BEFORE_PROGRAM = re.compile(r"if|then|elif|else|while|until|do|[!{]|\w+=.*", re.DOTALL)
_ENCLOSED = r"`[^`]*`|\$\{[^}]*\}"
_SUBSTITUTION = r"\$\((?:[^()]|\([^()]*\))*\)"
# In "$(echo "a #b")", the second quote does not end the first.
_DOUBLE_QUOTED = rf'"(?:\\.|{_ENCLOSED}|{_SUBSTITUTION}|[^"\\])*+"'
_COMMENT_OR_WORD = re.compile(
    rf"\\\n|#[^\n]*|(?P<word>(?:'[^']*'|{_DOUBLE_QUOTED}|\\.|{_ENCLOSED}|[^ \t\n;&|(<>])+)",
    re.DOTALL,
)
"""Only a `#` that begins a word begins a comment. shlex would also find one in `a#b` and `$#`."""
_HERE_DOCUMENT = r"""(?ms)(?<!<)<<-?[ \t]*['"\\]?([\w.-]+)['"]?([^\n]*)\n.*?^\t*\1$"""
_CASE_PATTERN = r"(?:\bcase\s[^\n;]*?\sin\s|;;&?)\s*\(?[^()\n;]*\)"
_INNER_LINE = rf"`[^`]*`|{_SUBSTITUTION}"
_PIECE = rf"(?s)(?<![^\s;])#[^\n]*|'[^']*'|\\.|{_DOUBLE_QUOTED}|{_INNER_LINE}|[<>=]\([^()]*\)"
_QUOTED_OPERATOR = r"""'[;&|()<>\n]*'|"[;&|()<>\n]*"|\\[;&|()<>]"""
_WRAPPERS: Mapping[str, tuple[int, tuple[str, ...]]] = {
    "command": (0, ()),
    "env": (0, ("-u", "--unset", "-C", "--chdir")),
    "exec": (0, ("-a",)),
    "flock": (1, ("-w", "--wait", "--timeout", "-E", "--conflict-exit-code")),
    "ionice": (0, ("-c", "--class", "-n", "--classdata")),
    "nice": (0, ("-n", "--adjustment")),
    "nohup": (0, ()),
    "setsid": (0, ()),
    "timeout": (1, ("-s", "--signal", "-k", "--kill-after")),
}
"""Programs that run another one. Each has the number of its arguments before that program, and its
options that take a value."""


def split_line(line: str) -> tuple[list[list[str]], list[str]]:
    """Return the words of each command in a line, and the files that its redirections write.

    Both are empty if the line cannot be parsed.
    """
    code = _COMMENT_OR_WORD.sub(r"\g<word>", line).replace("\\\n", "")
    lexer = shlex.shlex(code, posix=True, punctuation_chars=";&|()<>\n")
    lexer.whitespace = " \t"
    lexer.whitespace_split = True
    lexer.commenters = ""
    try:
        words = list(lexer)
    except ValueError:  # an open quote, or an apostrophe in a here-document
        return [], []
    kept: list[str] = []
    written = []
    rest = iter(words)
    for word in rest:
        # A redirection is left out with its target. `>&` names a descriptor, and so no file.
        if re.fullmatch("&?[<>]+&?", word):
            target = next(rest, "")
            if word.endswith(">") and target:
                written.append(target)
            if kept and kept[-1].isdigit():
                kept.pop()  # the descriptor in `2>file`
        else:
            kept.append(word)
    groups = groupby(kept, lambda word: not word.strip(";&|()\n"))
    return [list(group) for is_separator, group in groups if not is_separator], written


def plain_lines(line: str) -> list[str]:
    """Return a line without the parts in which `split_line` would take other words for programs.

    These are here-documents, the patterns of `case`, quoted operators and command substitutions.
    The lines of the substitutions follow.
    """
    inner: list[str] = []

    def without_line(found: re.Match[str]) -> str:
        text = found[0]
        if text.startswith("\\"):
            return text
        if not text.startswith(("$((", "=")):  # arithmetic, or an array
            inner.extend(plain_lines(text[1:-1] if text[0] == "`" else text[2:-1]))
        return "=$_" if text[0] == "=" else "$_"

    def plain(found: re.Match[str]) -> str:
        text = found[0]
        if re.fullmatch(_QUOTED_OPERATOR, text):
            return "$_"
        if text.startswith('"'):
            return re.sub(rf"\\.|{_INNER_LINE}", without_line, text)
        if text.startswith("#"):
            return ""
        return text if text.startswith("'") else without_line(found)

    code = re.sub(_HERE_DOCUMENT, r"\2", line) if "<<" in line else line
    while re.search(r"""[#'"\\`(]""", code) and (simpler := re.sub(_PIECE, plain, code)) != code:
        code = simpler
    return [re.sub(_CASE_PATTERN, " ; ", code) if "case" in code else code, *inner]


def unwrapped(words: Sequence[str]) -> list[str]:
    """Return the program that a command finally runs, with its arguments; empty if it has none."""
    rest = list(words)
    while rest:
        name = os.path.basename(rest[0])
        if _BEFORE_PROGRAM.fullmatch(rest[0]):
            del rest[0]
        elif name in _WRAPPERS:
            operands, with_value = _WRAPPERS[name]
            del rest[0]
            while rest and rest[0].startswith("-"):
                del rest[: 2 if rest[0] in with_value else 1]
            del rest[:operands]
            if name == "flock" and rest[:1] in (["-c"], ["--command"]):
                return ["sh", "-c", *rest[1:]]
        else:
            break
    return rest


def line_for_shell(words: Sequence[str]) -> str | None:
    """Return the line that a shell's arguments give it with `-c`; None if they name a script."""
    has_line = False
    rest = iter(words)
    for word in rest:
        if not word.startswith(("-", "+")):
            return word if has_line else None
        if not word.startswith("--"):
            has_line |= "c" in word
            if word.endswith(("o", "O")):  # as in `-o pipefail`
                next(rest, None)
    return None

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
_PIECE_IN_QUOTES = r"""(?s)\\.|`[^`]*`|\$[({]|["}]"""
_PIECE = rf"{_PIECE_IN_QUOTES}|(?<![^\s;])#[^\n]*|\$'(?:\\.|[^'\\])*'|'[^']*'|[<>=]?\(|\)"
"""What `_plain` looks for: a quotation or a comment, or the start or end of a part that nests."""
_CLOSERS = {'"': '"', "${": "}", **dict.fromkeys(("(", "$(", "<(", ">(", "=("), ")")}
_REDIRECTION = r"&?[<>]+[&|]?"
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
    commands, written = split_with_parentheses(line)
    return [words for words in commands if words not in (["("], [")"])], written


def split_with_parentheses(line: str) -> tuple[list[list[str]], list[str]]:
    """Like `split_line`, but each parenthesis counts as a command."""
    code = _COMMENT_OR_WORD.sub(r"\g<word>", line).replace("\\\n", "")
    lexer = shlex.shlex(code, posix=True, punctuation_chars=";&|()<>\n")
    lexer.whitespace = " \t"
    lexer.whitespace_split = True
    lexer.commenters = ""
    try:
        words = [word for token in lexer for word in _operators_apart(token)]
    except ValueError:  # an open quote, or an apostrophe in a here-document
        return [], []
    kept: list[str] = []
    written = []
    rest = iter(words)
    for word in rest:
        # A redirection is left out with its target. `>&` names a descriptor, and so no file.
        if re.fullmatch(_REDIRECTION, word):
            target = next(rest, "")
            if word.endswith((">", ">|")) and target:
                written.append(target)
            if kept and kept[-1].isdigit():
                kept.pop()  # the descriptor in `2>file`
        else:
            kept.append(word)
    commands = []
    for is_separator, group in groupby(kept, lambda word: not word.strip(";&|()\n")):
        if is_separator:
            commands += [[word] for word in group if word in ("(", ")")]
        else:
            commands.append(list(group))
    return commands, written


def _operators_apart(token: str) -> list[str]:
    """Split adjacent operators such as `;>`, which shlex returns as one token."""
    if not token or token.strip(";&|()<>\n"):
        return [token]
    return re.findall(rf"(?s)[<>]\(|{_REDIRECTION}|.", token)


def plain_lines(line: str) -> list[str]:
    """Return a line without the parts in which `split_line` would take other words for programs.

    These are here-documents, the patterns of `case`, quoted operators and command substitutions.
    The lines of the substitutions follow.
    """
    inner: list[str] = []
    code = re.sub(_HERE_DOCUMENT, r"\2", line) if "<<" in line else line
    if re.search(r"""[#'"\\`({]""", code):
        code, _ = _plain(code, 0, "", inner)
    return [
        re.sub(_CASE_PATTERN, " ; ", each) if "case" in each else each for each in (code, *inner)
    ]


def _plain(code: str, at: int, closer: str, inner: list[str]) -> tuple[str, int]:
    """Return the plain code from `at` to its `closer`, and where the rest begins.

    The lines of substitutions are added to `inner`.
    """
    pieces = re.compile(_PIECE_IN_QUOTES if closer in ('"', "}") else _PIECE)
    text = ""
    while found := pieces.search(code, at):
        text += code[at : found.start()]
        piece, at = found[0], found.end()
        if piece == closer:
            return text, at
        if piece in _CLOSERS:
            content, at = _plain(code, at, _CLOSERS[piece], inner)
            piece = _plain_part(piece, content, inner)
        elif piece.startswith("`"):
            inner += plain_lines(piece[1:-1])
            piece = "$_"
        elif piece.startswith("#"):
            piece = ""
        text += "$_" if piece.startswith("$'") or re.fullmatch(_QUOTED_OPERATOR, piece) else piece
    return text + code[at:], len(code)


def _plain_part(opener: str, content: str, inner: list[str]) -> str:
    """Return what stands for a part that nests, whose `content` is plain already."""
    if opener in ('"', "(") or (opener == "${" and content.isidentifier()):
        return opener + content + _CLOSERS[opener]
    if opener == "=(":  # an array
        return "=$_"
    if opener != "${" and not content.startswith("("):  # which would be arithmetic
        inner.append(content)
    return "$_"


def unwrapped(words: Sequence[str]) -> list[str]:
    """Return the program that a command finally runs, with its arguments; empty if it has none."""
    return split_command(words)[1]


def split_command(words: Sequence[str]) -> tuple[list[list[str]], list[str]]:
    """Return what precedes a command's program, and what `unwrapped` does.

    Each part that precedes it is a keyword, an assignment, or a wrapper with its own arguments.
    """
    parts: list[list[str]] = []
    rest = list(words)
    name = ""
    while rest:
        # `env` also takes names that a shell would not, such as `a-b=c`.
        if _BEFORE_PROGRAM.fullmatch(rest[0]) or (name == "env" and "=" in rest[0]):
            parts.append([rest.pop(0)])
            continue
        name = os.path.basename(rest[0])
        if name not in _WRAPPERS:
            break
        operands, with_value = _WRAPPERS[name]
        end = 1
        while end < len(rest) and rest[end].startswith("-"):
            if name == "env" and rest[end] in ("-S", "--split-string"):
                rest[end + 1 : end + 2] = "".join(rest[end + 1 : end + 2]).split()
            end += 2 if _takes_next_word(rest[end], with_value) else 1
        parts.append(rest[: end + operands])
        del rest[: end + operands]
        if name == "flock" and rest[:1] in (["-c"], ["--command"]):
            return parts, ["sh", "-c", *rest[1:]]
    return parts, rest


def _takes_next_word(option: str, with_value: Sequence[str]) -> bool:
    """Short options may share a word: `-xw` takes the next one, but `-w5` has its value."""
    if option.startswith("--"):
        return option in with_value
    takes_value = [f"-{letter}" in with_value for letter in option[1:]]
    return any(takes_value[-1:]) and not any(takes_value[:-1])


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

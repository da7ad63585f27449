"""Fits the rows of `serfctl status` into a terminal, and keeps their commands fit for copying."""

lazy import re  # slow to import, and a healthy agent has no long row

_HEADING = r"(?:\S[^:]*:)? *"
"""Matches the heading of a row, such as `Error:`, and the spaces up to its value."""
_UNBROKEN = r"""(?x)
    \S*`[^`]*`\S*
  | (?: (?<=\btype[ ]) | (?<=\brun[ ])
      | \(?(?:sudo|\w+ctl|chmod|chown|pipx?|uv|apt|\S*/s?bin/\S+)[ ]
      | serfd[ ]- | from[ ]\S+[ ]import[ ] | \S+[ ]=[ ] )
    (?: (?<!\w)'[^']*' | "[^"]*" | \[[^]]*\] | [^,;] | [,;](?![ ]) )+ [,;]?
  | \S+
"""
"""Matches text in backticks, a command or a setting, or else one word.

Agents do not mark the commands in their remedies, so a command is taken to last from its program,
or from "type" or "run", to the end of the clause.
"""


def wrapped(text: str, width: int) -> str:
    """Break rows of more than `width` columns between words, and indent the rest below the value.

    A command that is too long for a line is left to the terminal, which adds no newline to it.
    """
    return "".join(
        f"{line if len(line) <= width else _row(line, width)}\n" for line in text.splitlines()
    )


def _row(row: str, width: int) -> str:
    heading: str = re.findall(_HEADING, row)[0]
    lines: list[str] = []
    for piece in re.findall(_UNBROKEN, row[len(heading) :]):
        if lines and len(f"{heading}{lines[-1]} {piece}") <= width:
            lines[-1] += f" {piece}"
        else:
            lines.append(piece)
    return heading + ("\n" + " " * len(heading)).join(lines)

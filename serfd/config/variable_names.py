"""Recognizes texts such as "${TOKEN}", which other programs expand, and serfd does not."""

import re

from serfd.config.redaction import SECRET_NAME

VARIABLE = re.compile(r"(Bearer )?\$([A-Z_][A-Z0-9_]*|\{[A-Za-z_]\w*(:?[-?][^{}]*|:\w+)?\})")


def names_a_variable(secret: str) -> bool:
    """Whether a secret is surely meant as a variable: `${NAME}` or `$TOKEN`, but not `$X7Q2`."""
    if not VARIABLE.fullmatch(secret):
        return False
    return "{" in secret or bool(SECRET_NAME.search(secret))

"""Looks into the history's file before the daemon opens it, to learn of earlier starts."""

import sqlite3
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import quote


def last_row(path: Path) -> int:
    """Return the number of the history's last row; 0 if there is none, or it cannot be read."""
    return _number(path, "SELECT max(id) FROM history")


def starts_after(path: Path, row: int) -> int:
    """Return how many starts of serfd follow a row; 0 if the history cannot be read."""
    return _number(path, "SELECT count(*) FROM history WHERE kind = 'start' AND id > ?", row)


def _number(path: Path, query: str, *values: int) -> int:
    # `Path.as_uri` would import urllib.request, and with it OpenSSL.
    uri = f"file://{quote(bytes(path.absolute()))}"
    with suppress(sqlite3.Error), closing(sqlite3.connect(f"{uri}?mode=ro", uri=True)) as database:
        return int(database.execute(query, values).fetchone()[0] or 0)
    return 0

"""Words the errors for unknown keys in TOML and JSON files, and guesses which key was meant."""

from __future__ import annotations

import re
lazy from collections.abc import Callable, Collection, Sequence

from serfd.base.text import cut, nearest

NAMED_MAX = 20
"""The most unknown keys that one error names; it counts the others."""

_GUESSES = {
    "node_name": "name|id|hostname|(node|member|agent)(name|id)?",
    "bind": "(bind|listen|gossip)?(addr|address|host|ip)|listen|(bind|listen|gossip)?port",
    "advertise": "(advertised?|public|external)(addr|address|host|ip|port)",
    "rpc_addr": "rpc(address|bind|listen|host|port|socket)?|clientaddr",
    "retry_join": "(join|seeds?|peers?)(addrs?|address(es)?|hosts|nodes)?|members|nodes|servers",
    "log_level": "log|logging|debug|verbose|verbosity",
    "enable_syslog": "syslog|logs?(file|path|dir|output)",
    "drop_in_dir": "(plugin|hook|dropin)s?(d|dir|directory|folder|path)",
    "state_dir": "data(dir|directory|path)",
    "encrypt_key": "encrypt|encryption|secret|(encryption|secret|gossip|cluster)?key",
}
"""For a setting, a pattern of what people write in its place, in lower case and without `_`."""
_GUESSES_IN_TABLES = {
    "http": "url|https",
    "url": "ur[il]s?|endpoint",
    "command": "cmd|exec|script",
    "cron": "schedule|crontab",
    "listen": "bind|port|addr|address",
}
"""The same for the keys of checks and plugins. A guess counts only in a table that has the key."""
NO_LOG_FILE = "serfd writes no log file: redirect its output, or use"


def hint(key: str, known: Collection[str]) -> str:
    """Return the advice that follows "unknown key" in an error; empty if no known key is related.

    The advice begins with its punctuation, as in `; did you mean 'bind'?`.
    """
    near = meant(key, known)
    if near == "enable_syslog" and key.lower().startswith("log"):
        return f". {NO_LOG_FILE} enable_syslog"
    is_port = near in ("bind", "advertise", "rpc_addr") and key.endswith("port")
    # Only serfd's own settings have `retry_join`; a plugin's `bind` may take another form.
    form = ' It takes "HOST:PORT"' if is_port and "retry_join" in known else ""
    return f"; did you mean {near!r}?{form}" if near else ""


def meant(key: str, known: Collection[str]) -> str:
    """Return the known key that the author of `key` has probably meant, or an empty string."""
    key = cut(key).lower().replace("-", "_")
    if "retry_join" in known:  # these are serfd's own settings, and not those of a table
        for setting, pattern in _GUESSES.items():
            if re.fullmatch(pattern, key.replace("_", "")):
                return setting if setting in known else ""
    for setting, pattern in _GUESSES_IN_TABLES.items():
        if setting in known and re.fullmatch(pattern, key):
            return setting
    words = set(key.split("_"))
    # `snapshot` is short for one setting, but `timeout` could be any of five.
    partial = [name for name in known if words < {*name.split("_")} or words > {*name.split("_")}]
    misspelled = [name for name in known if _is_misspelling(key, name)]
    return nearest(key, misspelled or (partial if len(partial) == 1 else ()), cutoff=0.5)


def _is_misspelling(key: str, known: str) -> bool:
    """Whether two keys are similar apart from shared words, unlike `pid_file` and `tags_file`."""
    written = "".join(word for word in key.split("_") if word not in known.split("_"))
    right = "".join(word for word in known.split("_") if word not in key.split("_"))
    # One wrong letter is a third of a word like `url`.
    cutoff = 0.75 if len(written) > 3 else 0.65
    return written == right or bool(nearest(written, [right.lower()], cutoff=cutoff))


def all_of[T](keys: Sequence[T], explain: Callable[[T], str]) -> str:
    """Return one error for several keys, from the error that `explain` returns for each."""
    text, *others = map(explain, keys[:NAMED_MAX])
    if len(keys) > NAMED_MAX:
        others.append(f"further unknown keys: {len(keys) - NAMED_MAX}")
    for other in others:
        text += f"{'' if text.endswith(('?', '.')) else '.'} {other[0].upper()}{other[1:]}"
    return text

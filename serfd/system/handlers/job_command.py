"""`JobCommand`: what a job runs, and which values its arguments may have."""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from serfd.base.digests import sha256
from serfd.config.durations import Seconds
lazy from serfd.protocol.serf.patterns import matcher

JOB_TIMEOUT = Seconds(600.0)
"""The default of a job's `timeout`."""

_PLACE = re.compile(r"\{([A-Za-z_][A-Za-z0-9_]*)\}")
"""A placeholder for an argument, such as `{version}`."""
_IN_UNIT = re.compile(r"[A-Za-z0-9:_.-]*")
"""Characters of an argument in a unit's name: systemctl gives others a meaning, like `*`."""


class JobCommand(NamedTuple):
    """The fields are the job's settings."""

    command: Sequence[str]
    unit: str
    arguments: Mapping[str, str]

    def check(self, version: str = "") -> None:
        """Raise ValueError if these settings and the job's `version` do not fit together."""
        if bool(self.command) == bool(self.unit):
            raise ValueError("a job needs either `command` or `unit`")
        if self.arguments and self.command and _PLACE.search(self.command[0]):
            raise ValueError("the program itself, the first word of `command`, must be fixed")
        # Without arguments, braces in a command belong to its program: `awk '{print}'`.
        words = self.command if self.arguments else ()
        for name in _PLACE.findall(" ".join((*words, self.unit, version))):
            if name not in self.arguments:
                raise ValueError(f"{{{name}}} is used, but `arguments` has no pattern for {name!r}")

    @property
    def words(self) -> tuple[str, ...]:
        """The program and its arguments, with `{NAME}` not yet replaced."""
        return tuple(self.command) or ("systemctl", "start", "--", self.unit)

    def argv(self, values: Mapping[str, str]) -> list[str]:
        """Return the program and its arguments. Raises ValueError, which quotes no value."""
        if wrong := sorted(values.keys() ^ self.arguments.keys()):
            names = ", ".join(self.arguments) or "no arguments"
            raise ValueError(
                f"the argument {wrong[0]!r:.50} is missing or unknown: expected {names}"
            )
        for name, pattern in self.arguments.items():
            allowed = matcher(pattern, whole=True)(values[name]) and "\0" not in values[name]
            if not allowed or (self.unit and not _IN_UNIT.fullmatch(values[name])):
                raise ValueError(f"the value of the argument {name!r} is not allowed")
        return [filled(word, values) for word in self.words]


def filled(word: str, values: Mapping[str, str]) -> str:
    """Replace each `{NAME}` for which there is a value."""
    return _PLACE.sub(lambda place: values.get(place[1], place[0]), word)


def job_file_name(job: str, suffix: str) -> str:
    """Return the name of one of a job's files. A job's name need not be a valid file name."""
    return f"job-{sha256(job.encode()).hexdigest()[:16]}.{suffix}"

"""`GroupLeader`: Twisted's `Process` in a process group of its own."""

from collections.abc import Mapping
from typing import ClassVar

from twisted.internet.process import Process

from serfd.system.subprocesses.parent_program import spawn_leader


class GroupLeader(Process):
    """A process with its own process group, which can be signalled as a whole."""

    blocked_signals: ClassVar[set[int]] = set()

    def _fork(  # type: ignore[override]
        self,
        path: None,
        uid: None,
        gid: None,
        executable: str,
        args: tuple[str, ...],
        environment: Mapping[str, str],
        *,
        fdmap: Mapping[int, int],
    ) -> None:
        """Start the program. Twisted's own way cannot make it the leader of a group."""
        files = dict(fdmap)
        self.pid = spawn_leader(executable, args, dict(environment), files, self.blocked_signals)

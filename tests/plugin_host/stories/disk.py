"""`Disk`: a member's state directory, which can fill up, and loses what a power cut would take."""

import os
import resource
import shutil
from contextlib import ExitStack, contextmanager
from unittest import mock

from serfd.plugin_host.durable.journal_file import JournalFile


class Syncs(ExitStack):
    """Remembers, by inode, what each file had when it was last synced."""

    def __init__(self):
        super().__init__()
        self.content = {}
        scrub = JournalFile.scrub

        def sync(fd):
            self.note(f"/proc/self/fd/{fd}")

        def checkpoint(file):
            scrub(file)
            self.note(file.write_ahead_log.path)  # SQLite syncs by itself here

        self.enter_context(mock.patch.object(os, "fsync", sync))
        self.enter_context(mock.patch.object(JournalFile, "scrub", checkpoint))

    def note(self, path):
        if os.path.isfile(path):
            with open(path, "rb") as file:
                self.content[os.fstat(file.fileno()).st_ino] = file.read()

    def of(self, path):
        # With a write-ahead log, only a checkpoint changes a database, and that syncs it.
        if path.suffix == ".sqlite":
            return path.read_bytes()
        return self.content.get(path.stat().st_ino, b"")


class Disk:
    def __init__(self, folder, syncs):
        folder.mkdir()
        self.folder, self._syncs = folder, syncs
        self.is_full = False

    @contextmanager
    def in_use(self):
        """Within the block, the kernel refuses every write to a file if this disk is full."""
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        if self.is_full:
            resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))
        try:
            yield
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)

    @contextmanager
    def frozen(self):
        """Undo what the block writes: a killed daemon closes no file in good order."""
        before = {path: (path.read_bytes(), self._syncs.of(path)) for path in self._files()}
        yield
        shutil.rmtree(self.folder)
        self.folder.mkdir()
        for path, (content, synced) in before.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            self._syncs.content[path.stat().st_ino] = synced

    def cut_power(self, rng):
        """Each file may have reached the disk without a sync, or not."""
        for path in self._files():
            if rng.random() < 0.7:
                path.write_bytes(self._syncs.of(path))
        self.unmount()

    def unmount(self):
        for path in self._files():
            self._syncs.note(path)

    def _files(self):
        return sorted(path for path in self.folder.rglob("*") if path.is_file())

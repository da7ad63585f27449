"""A real Docker on a `Host`, with a socket, storage and networks that nothing else sees."""

import os
import subprocess
from pathlib import Path

from tests.end_to_end.hosts import Host
from tests.end_to_end.podman import IMAGE, SOCKET, image_archive
from tests.end_to_end.processes import LIMIT, until
from tests.programs import require

PROGRAMS = ("dockerd", "containerd", "runc", "busybox", "iptables", "ip")

# The default storage driver and limits are refused on machines that are containers themselves.
_OPTIONS = (
    f"--host=unix://{SOCKET}", "--data-root=/run/images", "--exec-root=/run/containers",
    "--pidfile=/run/engine.pid", "--storage-driver=vfs", "--exec-opt=native.cgroupdriver=cgroupfs",
    "--default-ulimit=nofile=1024:1024", "--default-ulimit=nproc=1024:1024",
)  # fmt: skip
_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
"""The engine's own client and runtime, even if others come first in the user's PATH."""


class Docker:
    """`close` removes the containers, which would outlive the host."""

    def __init__(self, host: Host, folder: Path) -> None:
        self.host, self._folder = host, folder
        self.service: subprocess.Popen[bytes] | None = None
        folder.mkdir()
        for private in filter(os.path.isdir, ("/run", "/var/lib", "/etc/docker")):
            host.run("mount", "-t", "tmpfs", "none", private)
        self.env = {"DOCKER_HOST": f"unix://{SOCKET}"}
        self._env = {"PATH": _PATH, "HOME": str(folder), **self.env}

    def __call__(self, *arguments: str, check: bool = True, limit: float = LIMIT) -> str:
        """Run a command of docker, and return its output."""
        argv = [*self.host.prefix, "docker", *arguments]
        done = subprocess.run(argv, env=self._env, capture_output=True, text=True, timeout=limit)
        assert done.returncode == 0 or not check, done.stderr
        return done.stdout

    def serve(self) -> None:
        """Start the engine, and give it the image."""
        with (self._folder / "service.log").open("ab") as log:
            argv = [*self.host.prefix, require("dockerd"), *_OPTIONS]
            self.service = subprocess.Popen(argv, env=self._env, stdout=log, stderr=log)
        until("Docker answers", lambda: self("ps", check=False))
        if not self("images", "--quiet"):
            self("import", "--change=ENV PATH=/bin", str(image_archive(self._folder)), IMAGE)

    def close(self) -> None:
        if self.service is not None:
            if containers := self("ps", "--quiet", check=False).split():
                self("rm", "--force", *containers, check=False)
            self.service.terminate()  # it ends its containerd too
            self.service.wait(LIMIT)

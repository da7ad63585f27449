"""A real Podman on a `Host`, with a socket, storage and networks that nothing else sees."""

import os
import re
import shutil
import subprocess
from functools import partial
from pathlib import Path

from tests.end_to_end.hosts import Host
from tests.end_to_end.processes import LIMIT, until
from tests.programs import PATH, require

PROGRAMS = ("podman", "runc", "busybox", "iptables", "ip")
SOCKET = "/run/engine.sock"
"""In the host's own /run."""
IMAGE = "docker.io/library/busybox:latest"
"""Made of this machine's busybox; nothing is downloaded."""

# The default runtime and limits are refused on machines that are containers themselves.
_SETTINGS = """
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""
_STORAGE = """
[storage]
driver = "vfs"
graphroot = "/run/images"
runroot = "/run/containers"
"""


class Podman:
    """`close` removes the containers, which would outlive the host."""

    program = "podman"

    def __init__(self, host: Host, folder: Path) -> None:
        self.host, self._folder = host, folder
        self.service: subprocess.Popen[bytes] | None = None
        folder.mkdir()
        for private in ("/run", "/dev/shm", "/var/lib"):
            host.run("mount", "-t", "tmpfs", "none", private)
        (folder / "containers.conf").write_text(_SETTINGS)
        (folder / "storage.conf").write_text(_STORAGE)
        self.env = {
            "CONTAINERS_CONF": str(folder / "containers.conf"),
            "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
            "DOCKER_HOST": f"unix://{SOCKET}",
        }
        self._env = {"PATH": PATH, "HOME": str(folder), **self.env}
        self("import", "--change=ENV=PATH=/bin", str(image_archive(folder)), IMAGE)

    def __call__(self, *arguments: str, check: bool = True, limit: float = LIMIT) -> str:
        """Run a command of podman, and return its output."""
        if arguments[:-1] == ("stop", "--time=0"):
            return self._stop_at_once(arguments[-1])
        return self._run(*arguments, check=check, limit=limit)

    def _stop_at_once(self, name: str) -> str:
        """Stop a container for certain, even if it is in a restart loop.

        Between two of its runs, the `stop` of Podman 4.3 starts the next run. It then succeeds, or
        refuses to clean up the container that it has started.
        """
        started_at = partial(self._run, "inspect", "--format={{.State.StartedAt}}", name)
        while True:
            before = started_at()
            try:
                output = self._run("stop", "--time=0", name)
            except AssertionError as error:
                if "refusing to clean up" in str(error):
                    continue
                raise
            if started_at(check=False) in (before, ""):
                return output

    def _run(self, *arguments: str, check: bool = True, limit: float = LIMIT) -> str:
        argv = [*self.host.prefix, require(self.program), *arguments]
        done = subprocess.run(argv, env=self._env, capture_output=True, text=True, timeout=limit)
        assert done.returncode == 0 or not check, done.stderr
        return done.stdout

    def serve(self) -> None:
        """Start the API."""
        command = [require(self.program), "system", "service", "--time=0", f"unix://{SOCKET}"]
        self.host.run("rm", "-f", SOCKET)
        with (self._folder / "service.log").open("ab") as log:
            self.service = subprocess.Popen(
                [*self.host.prefix, *command], env=self._env, stdout=log, stderr=log
            )
        until("Podman listens", lambda: os.path.exists(f"/proc/{self.host.pid}/root{SOCKET}"))

    def kill_service(self) -> None:
        """End the API; containers go on."""
        if self.service is not None:
            self.service.kill()
            self.service.wait()

    def close(self) -> None:
        self.kill_service()
        self("rm", "--all", "--force", "--time=0", limit=10 * LIMIT)


class Podman5(Podman):
    """Debian 12 has Podman 4.3, so `.ci/run` installs a current one under this name."""

    program = "podman5"


def image_archive(folder: Path) -> Path:
    """Return an archive with busybox, and its libraries unless it is Debian's busybox-static."""
    root, busybox = folder / "image", require("busybox")
    (root / "bin").mkdir(parents=True)
    shutil.copy(busybox, root / "bin/busybox")
    for program in ("sh", "hostname", "httpd", "mkdir", "sleep", "test", "touch", "wget"):
        (root / "bin" / program).symlink_to("busybox")
    linked = subprocess.run(["ldd", busybox], capture_output=True, text=True).stdout
    for library in re.findall(r"/(\S+) \(", linked):
        (root / library).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(f"/{library}", root / library)
    return Path(shutil.make_archive(str(root), "tar", root))

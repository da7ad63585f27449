"""Plugins on mounts as container platforms and sandboxes make them, in a mount namespace."""

import subprocess
import sys

import pytest

from tests.end_to_end.processes import LIMIT
from tests.programs import unavailable

pytestmark = pytest.mark.slow

# The volume has the layout and modes of a ConfigMap of Kubernetes. Its name has a space, which the
# kernel escapes in its list of mounts.
SET_UP = """
mount -t tmpfs -o mode=755 none /run
cd /run
mkdir -p host/volume/..2031 "my plugins"
touch host/volume/..2031/a.py
ln -s ..2031 host/volume/..data
ln -s ..data/a.py host/volume/a.py
chmod 777 host/volume
bind() { mount --bind "$1" "my plugins"; mount -o "remount,bind,$2" "my plugins"; }
"""
ASK = (
    "import pathlib, serfd.system.storage.other_writers as module; "
    "print(module.other_writers(pathlib.Path('/run/my plugins/a.py')))"
)
HIDDEN = "chmod 750 host;"
SECRET = (
    "mount -t tmpfs none 'my plugins'; touch 'my plugins/a.py'; mount -o remount,ro 'my plugins'"
)
OPEN = "/run/my plugins is writable by others; run chmod go-w '/run/my plugins'"
MOUNTS = {
    "a ConfigMap": (f"{HIDDEN} bind host/volume ro", ""),
    "a Secret": (SECRET, ""),
    "another owner's files": (f"{HIDDEN} chown -hR 1000 host/volume; bind host/volume ro", ""),
    "a writable volume": (
        f"{HIDDEN} bind host/volume rw",
        f"{OPEN}, or in a container, mount that volume read-only",
    ),
    "a volume that is writable at another path": (
        "bind host/volume ro",
        "/run/host/volume is writable by others; run chmod go-w /run/host/volume",
    ),
    "a read-only view of a directory": ("chmod 777 'my plugins'; bind 'my plugins' ro", OPEN),
    "the sandbox of a service": (
        f"{SECRET}; export INVOCATION_ID=1",
        "/run/my plugins is writable by others; choose another directory",  # a tmpfs is sticky
    ),
    "a volume that a writable mount covers": (
        f"{SECRET}; mount -t tmpfs -o mode=755 none /run; mkdir -m 777 '/run/my plugins'",
        OPEN,
    ),
    "a link out of a volume": (
        f"{HIDDEN} install -m 666 /dev/null b.py; ln -sf /run/b.py host/volume/a.py;"
        " bind host/volume ro",
        "/run/b.py is writable by others; run chmod go-w /run/b.py",
    ),
}


def in_namespace(script):
    argv = ["env", "-u", "INVOCATION_ID", "unshare", "--mount", "sh", "-ec", script]
    return subprocess.run(
        [*argv, sys.executable, ASK], capture_output=True, text=True, timeout=LIMIT, check=False
    )


@pytest.fixture(scope="module", autouse=True)
def _can_mount():
    if in_namespace(SET_UP).returncode:
        unavailable("needs root, to mount file systems")


@pytest.mark.parametrize("kind", MOUNTS)
def test_only_a_volume_that_others_cannot_write_is_safe_whatever_its_modes(kind):
    commands, verdict = MOUNTS[kind]
    done = in_namespace(f'{SET_UP}{commands}\n"$0" -c "$1"')
    assert (done.stdout, done.stderr) == (f"{verdict}\n", "")


def test_a_read_only_root_is_no_volume(tmp_path):
    script = f"""
    mount -t tmpfs -o mode=755 none {tmp_path}; cd {tmp_path}
    mkdir -p proc "run/my plugins"; chmod 777 "run/my plugins"
    mount --rbind /proc proc; mount -o remount,ro .
    modules="pathlib, serfd.system.storage.mounts, serfd.system.storage.other_writers"
    "$0" -c "import os, $modules; os.chroot('.'); $1"
    """
    assert in_namespace(script).stdout.startswith(f"{OPEN} where that file system is writable")

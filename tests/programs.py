"""Other people's programs, and what else of the system tests need."""

import os
import shutil
from typing import NoReturn

import pytest

PACKAGES = {
    "ansible": "ansible-core",
    "dig": "bind9-dnsutils",
    "dnsmasq": "dnsmasq-base",
    "dockerd": "docker.io",
    "ip": "iproute2",
    "losetup": "mount",
    "man": "man-db",
    "mkfs.ext4": "e2fsprogs",
    "musl-gcc": "musl-tools",
    "named": "bind9",
    "nft": "nftables",
    "nginx": "nginx-light",
    "pkaction": "polkitd",
    "promtool": "prometheus",
    "systemd-nspawn": "systemd-container",
}
"""Where the package is not named like the program."""
PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin:/lib/systemd"
CHROMIUM_OPTIONS = [
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
"""With these, the browser makes no requests of its own."""


def require(program: str) -> str:
    """The path of a program; without it the test is skipped, or fails if it must run."""
    found = shutil.which(program, path=PATH)
    if found is not None:
        return found
    lacking(f"the program `{program}`", PACKAGES.get(program, program))


def lacking(what: str, package: str) -> NoReturn:
    """Skip the test for want of this, or fail if it must run."""
    unavailable(f"needs {what}: apt-get install {package}")


def unavailable(reason: str) -> NoReturn:
    """Skip the test for this reason, or fail if it must run."""
    if os.environ.get("SERFD_INTEROP") == "required":
        pytest.fail(f"{reason} (SERFD_INTEROP=required)", pytrace=False)
    pytest.skip(reason)

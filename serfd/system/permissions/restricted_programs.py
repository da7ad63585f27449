"""Common programs that fail under serfd's unit, or give another answer there, with the remedy."""

import os
import re
from collections.abc import Sequence

ASK_SYSTEMD = "write `systemctl is-active UNIT` instead"
_PACKAGED = re.compile(r"^((/usr)?/s?bin|/usr/lib(64)?(/nagios/plugins)?)/")
"""The directories of packaged programs. Elsewhere, a `ping` may be the operator's own script."""


def _add(*settings: str) -> str:
    # A drop-in of the operator's, or the permissions of another plugin, may have them already.
    return f"see that the unit has {' and '.join(settings)} (`systemctl edit serfd`)"


def _capability(name: str, *further: str) -> str:
    settings = (f"AmbientCapabilities={name}", f"CapabilityBoundingSet={name}", *further)
    return f"needs a capability: {_add(*settings)}"


_ADVICE = {
    ("pidof", "pgrep", "ps", "check_procs"): (
        f"sees no other user's processes by default: {ASK_SYSTEMD}, "
        f"or {_add('ProtectProc=default')}"
    ),
    ("findmnt", "mount"): (
        "shows writable file systems as read-only under the unit: "
        "set run_as, or let a unit of its own run the command"
    ),
    ("hostname",): (
        "keeps the name that the host had when serfd started: "
        f"restart serfd after a change of name, or {_add('ProtectHostname=no')}"
    ),
    ("lsof", "fuser"): (
        f"cannot see what other users' processes have open: {ASK_SYSTEMD}, or `ss` for a port"
    ),
    ("ping", "ping4", "ping6", "fping", "check_ping"): (
        f"{_capability('CAP_NET_RAW')}, or that net.ipv4.ping_group_range includes serfd's group"
    ),
    ("check_icmp",): _capability("CAP_NET_RAW"),
    ("arping",): _capability("CAP_NET_RAW", "RestrictAddressFamilies=AF_PACKET"),
    ("nft", "iptables", "ip6tables"): _capability("CAP_NET_ADMIN"),
    ("journalctl",): f"needs a group: {_add('SupplementaryGroups=systemd-journal')}",
    ("mail", "mailx", "bsd-mailx", "s-nail", "mutt", "sendmail", "exim", "exim4", "postdrop"): (
        "cannot queue mail for Exim or Postfix under the unit: set run_as, "
        "or send it by SMTP, as with `curl smtp://127.0.0.1`"
    ),
}
_FILE_READERS = ("ls", "du", "find", "stat", "test", "[", "[[", "cat", "head", "tail", "grep")
"""Programs whose answer depends on the files that their arguments name."""
_ADVICE_ON_FILES = {
    r"(/var)?/tmp(/.*)?": (
        "sees serfd's own /tmp and /var/tmp: "
        f"for the host's, {_add('PrivateTmp=no', 'ReadWritePaths=/tmp /var/tmp')}, "
        "after which no command with run_as may rely on a file there"
    ),
    r"/dev(/(sd|vd|xvd|nvme|mmcblk|md|dm-|disk|mapper).*)?": (
        f"sees no disks in /dev: write `lsblk` instead, or {_add('PrivateDevices=no')}"
    ),
}


def restriction_of(program: str, words: Sequence[str]) -> str:
    """Return what the unit changes for a program with these arguments, and the remedy; or ""."""
    name = _PACKAGED.sub("", program)
    if name in _FILE_READERS:
        for paths, advice in _ADVICE_ON_FILES.items():
            if any(re.fullmatch(paths, os.path.normpath(word)) for word in words):
                return f"{name} {advice}"
    return next((f"{name} {advice}" for names, advice in _ADVICE.items() if name in names), "")

"""Common programs that need something which serfd's unit takes away, with the remedy."""

import re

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
        "cannot queue mail for Exim or Postfix under the unit: send it by SMTP instead, "
        "as with `curl smtp://127.0.0.1` (docs/operate/permissions.md has a script)"
    ),
}


def restriction_of(program: str) -> str:
    """Return what keeps a program from working under the unit, and the remedy; empty if unknown."""
    name = _PACKAGED.sub("", program)
    return next((f"{name} {advice}" for names, advice in _ADVICE.items() if name in names), "")

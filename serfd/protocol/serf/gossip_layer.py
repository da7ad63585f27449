"""How the gossip layer of a node is set up from its configuration."""

from collections.abc import Sized

from serfd.config.settings import AUTO, Config
from serfd.protocol.context import Context
from serfd.protocol.extensions.memberlist import FullMemberlist
from serfd.protocol.gossip.allow_list import AllowList
from serfd.protocol.gossip.delegate import Delegate
from serfd.protocol.gossip.peer import PROTOCOL, PROTOCOL_MAX, PROTOCOL_MIN
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.sealing import Keyring

SERF_PROTOCOL_MIN = 2
SERF_PROTOCOL_MAX = 5
"""The versions of Serf's protocol that this node understands (spec/serf 4)."""


def build_memberlist(
    context: Context,
    config: Config,
    *,
    name: str,
    addr: bytes,
    port: int,
    keyring: Keyring,
    broadcast_timeout: float,
    serf_members: Sized,
    delegate: Delegate,
) -> FullMemberlist:
    """Return the gossip layer; log a warning if `cidrs_allowed` excludes this node itself."""
    envelope = Envelope(
        label=config.cluster_label.encode("utf-8", "surrogateescape"),
        verify_label=config.cluster_label_verify,
        keyring=keyring,
        compress=config.enable_compression,
        verify_incoming=config.encrypt_verify_incoming,
        verify_outgoing=config.encrypt_verify_outgoing,
    )
    needs_key = bool(keyring.keys) and config.encrypt_verify_incoming
    refuses_strangers = config.cidrs_allowed == AUTO and not needs_key
    allow_list = AllowList(config.allowed_networks, refuses_strangers=refuses_strangers)
    if (refusal := allow_list.refusal(addr)) is not None:
        context.log.warning(
            "This node's own address %s; peers with the same list will reject it", refusal
        )
    protocol = (PROTOCOL_MIN, PROTOCOL_MAX, PROTOCOL)
    serf_protocol = (SERF_PROTOCOL_MIN, SERF_PROTOCOL_MAX, config.protocol)
    return FullMemberlist(
        context,
        config.gossip,
        name=name,
        addr=addr,
        port=port,
        versions=bytes((*protocol, *serf_protocol)),
        envelope=envelope,
        allow_list=allow_list,
        broadcast_timeout=broadcast_timeout,
        serf_members=serf_members,
        delegate=delegate,
        zone=config.zone or config.tags.get("zone", ""),
    )

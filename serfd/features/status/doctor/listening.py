"""Finds instances that pass their checks at a loopback address, but that no client can reach."""

from ipaddress import ip_address
from typing import Any

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.error import ConnectError, ConnectionRefusedError

from serfd.agent.agent import Agent
from serfd.base.address import unmap_host
from serfd.base.problems import NodeProblem
from serfd.events import Instance
from serfd.features.services.registry import Registry
from serfd.system.net.dial import dial

CONNECT_TIMEOUT = 3.0
"""Seconds after which a connection to an instance's announced address is given up."""


def checked_at_loopback(agent: Agent, registry: Registry) -> list[Instance]:
    """Return own instances whose check passes on loopback, but that announce another host."""
    member = agent.me
    local = {
        (instance_id, port)
        for instance_id, host, port in registry.passing_targets()
        if _is_loopback(host)
    }
    found = (
        Instance(member, service)
        for service in member.services
        if (service.id, service.port) in local
    )
    return [instance for instance in found if not _is_loopback(instance.host)]


async def try_announced_address(reactor: Any, instance: Instance) -> list[NodeProblem]:
    """Return a warning if the instance's announced address refuses connections.

    Other failures prove nothing: many routers do not send a host's own connection back to it.
    """
    name = instance.service.id
    port = instance.service.port
    connecting = Deferred.fromCoroutine(dial(reactor, instance.host, port))
    try:
        (await connecting.addTimeout(CONNECT_TIMEOUT, reactor)).close()
    except ConnectionRefusedError:
        cause = (
            f"the check of {name} passes at a loopback address, but its announced address "
            f"{instance.address} refuses connections"
        )
        remedy = 'let the program listen there, and check it there, as with http = "/health"'
        return [NodeProblem("loopback", cause, remedy, nodes=(instance.member.name,), subject=name)]
    except ConnectError, TimeoutError, OSError, ValueError:
        pass
    return []


def _is_loopback(host: str) -> bool:
    """Whether connections to this host stay on loopback, as those to `0.0.0.0` do too."""
    try:
        ip = ip_address(unmap_host(host))
    except ValueError:
        return host.lower().rstrip(".").rpartition(".")[2] == "localhost"
    return ip.is_loopback or ip.is_unspecified

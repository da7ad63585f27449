"""Consul's HTTP API, so that Consul's clients work with serfd.

It builds on the other modules of the plugin, which know nothing of it.
"""

from serfd.hooks import Agent

from ..directory import Directory
from ..router import Route
from .reads import FAMILIES, Consul, ConsulSettings
from .registration import ConsulRegistration

__all__ = ["FAMILIES", "ConsulSettings", "consul_routes"]


def consul_routes(agent: Agent, directory: Directory, settings: ConsulSettings) -> list[Route]:
    """Return all of Consul's paths that serfd has."""
    return [*Consul(agent, directory, settings).routes(), *ConsulRegistration(agent).routes()]

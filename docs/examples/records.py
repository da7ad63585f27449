"""Keep a name in PowerDNS pointed at the healthy instances of a service."""

import json
from ipaddress import ip_address
from urllib.request import Request, urlopen

from serfd.hooks import Agent, Instance, Struct, keep_in_step


def replace_records(url: str, key: str, name: str, hosts: set[str]) -> None:
    """The provider's client: make these addresses the only ones of a name."""
    sets = [
        {"name": name, "type": kind, "ttl": 10, "changetype": "REPLACE", "records": [
            {"content": host} for host in sorted(hosts) if ip_address(host).version == version
        ]}
        for kind, version in (("A", 4), ("AAAA", 6))
    ]  # fmt: skip
    body = json.dumps({"rrsets": sets}).encode()
    urlopen(Request(url, body, {"X-API-Key": key}, method="PATCH"), timeout=3).close()


class Plugin:
    class Settings(Struct):
        url: str
        key: str
        name: str
        service: str = "web"
        quorum: int | str = "majority of 3"

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self.settings = settings
        keep_in_step(
            agent, self.update, service=settings.service, quorum=settings.quorum, give_up_after=60
        )

    def update(self, instances: list[Instance]) -> None:
        hosts = {each.host for each in instances}
        replace_records(self.settings.url, self.settings.key, self.settings.name, hosts)

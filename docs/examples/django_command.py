"""A command of Django that clears the cache of this host on `serfctl event clear-cache`."""

import asyncio
import os
import socket
from typing import Any

from django.core.cache import cache
from django.core.management.base import BaseCommand

from serfd.aio import Cluster, UserEvent


class Command(BaseCommand):
    def handle(self, *args: Any, **options: Any) -> None:
        asyncio.run(self.follow())

    async def follow(self) -> None:
        key, seeds = os.environ["CLUSTER_KEY"], ["10.0.0.1:7946"]
        name = f"{socket.gethostname()}-cache"
        async with Cluster(name, bind="0.0.0.0:7947", key=key, retry_join=seeds) as cluster:
            async for event in cluster.events():
                if isinstance(event, UserEvent) and event.name == "clear-cache":
                    await cache.aclear()

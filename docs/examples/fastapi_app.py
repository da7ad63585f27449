"""A web application that lists the members. Starlette takes the same `lifespan`."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request

from serfd.aio import Cluster


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, Cluster]]:
    key, seeds = os.environ["CLUSTER_KEY"], ["10.0.0.1:7946"]
    async with Cluster("app1", bind="0.0.0.0:7947", key=key, retry_join=seeds) as cluster:
        yield {"cluster": cluster}


app = FastAPI(lifespan=lifespan)


# Use `async def`: FastAPI runs a plain function in a thread, and the cluster is not thread-safe.
@app.get("/members")
async def members(request: Request) -> dict[str, str]:
    cluster: Cluster = request.state.cluster
    return {member.name: member.status.text for member in cluster.members()}

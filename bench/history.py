"""What the history costs: a daemon's CPU and memory at 10 changes a second, by where it is kept.

Each figure includes the RPC request and the change itself, so it is an upper bound.
"""

import tempfile
import time
from pathlib import Path

from cluster import Agent, say

from serfd.client.connection import Connection

RATE, SECONDS = 10, 30


def measure(what: str, *options: str) -> None:
    """Change a tag of a single daemon again and again."""
    with Agent("serfd", "n1", *options) as agent, Connection(agent.rpc) as client:
        time.sleep(1)
        before = agent.cpu()
        for number in range(RATE * SECONDS):
            client.tags({"n": str(number)})
            time.sleep(1 / RATE)
        share, rss = (agent.cpu() - before) / SECONDS, agent.rss()
        entries = len(client.call("history", {})["Entries"])
        say(f"{what}: {share:.2%} of a core, {rss:.1f} MiB, {entries} entries")


if __name__ == "__main__":
    measure("in memory")
    with tempfile.TemporaryDirectory() as folder:
        config = Path(folder, "serfd.toml")
        config.write_text(f'state_dir = "{folder}"')
        measure("in SQLite", f"-config-file={config}")

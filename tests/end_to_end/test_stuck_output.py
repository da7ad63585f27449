"""A daemon whose log nobody reads."""

import os
import signal
import subprocess

import pytest

from serfd import client
from tests.end_to_end.processes import SERFD, free_port, until

pytestmark = pytest.mark.daemon

CHATTY = """
from serfd.hooks import hookimpl

@hookimpl
def user_event(agent):
    for _ in range(2000):
        agent.logger.info("%s", "x" * 1000)

@hookimpl
def query(agent):
    return str(agent.metrics.all().counters.get("agent.log.dropped", 0))
"""


def test_the_daemon_goes_on_and_says_later_how_many_lines_it_has_dropped(tmp_path):
    rpc, read = f"127.0.0.1:{free_port()}", bytearray()
    (tmp_path / "chatty.py").write_text(CHATTY)
    (config := tmp_path / "serfd.toml").write_text(
        f"bind='127.0.0.1:{free_port()}'\nrpc_addr='{rpc}'\nplugin_dirs=['.']\n[plugins.chatty]"
    )

    def dropped():
        with client.connect(rpc) as serf:
            return sum(int(each.payload) for each in serf.query("dropped", timeout=1))

    with subprocess.Popen(
        [SERFD, "--config", config], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, bufsize=0
    ) as daemon:
        try:
            os.set_blocking(daemon.stdout.fileno(), False)
            with until("the daemon answers", lambda: client.connect(rpc)) as serf:
                serf.event("talk")
            assert 800 < until("lines are dropped", dropped) < 1100
            until(
                "the gap is logged",
                lambda: read.extend(daemon.stdout.readall() or b"") or b"Log lines lost" in read,
            )
        finally:
            daemon.send_signal(signal.SIGKILL)

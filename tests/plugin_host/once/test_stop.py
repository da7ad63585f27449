"""A daemon that stops while `once` is asking other members in the background."""

import gc
import logging

import pytest
from twisted.logger import capturedLogs

from tests.plugin_host.once.site import Site

pytestmark = pytest.mark.slow


def test_a_stop_while_a_given_up_event_is_followed_is_quiet_and_others_handle_it(
    serf_cluster, caplog
):
    cluster = serf_cluster(3)
    site = Site(cluster, event_retries=0)
    site.broken = {"n1:v1"}
    with cluster.errors_allowed():
        site.wait(5)
        site.send("v1", wait=0.1)
        assert site.calls == ["n1:v1"]
        caplog.clear()
        with capturedLogs() as unhandled, cluster.simulation.cut(["n2", "n3"], ["n1"]):
            site.wait(1.2)  # n1 has asked about v1, and gets no answer
            cluster.stop("n1")
            gc.collect()
        assert [event for event in unhandled if "log_failure" in event] == []
        assert [it.message for it in caplog.records if it.levelno >= logging.ERROR] == []
        site.wait(60)
    assert site.calls[1:] in (["n2:v1"], ["n3:v1"])

"""What a table of scripts lists of the events that arrive while serfd stops for a reboot."""

import pytest

from serfd.agent.last_run import Boot
from serfd.hooks import hookimpl
from serfd.testing.virtual_machine import VirtualMachine
from tests.plugin_host.dead_letters.operating import failed


class SlowStop:
    @hookimpl
    async def stop(self, agent):
        await agent.sleep(4)


def reboot_amid(op, names, monkeypatch):
    """Reboot n1, while n2 sends events during its stop."""
    cluster = op.cluster
    cluster.load(SlowStop)
    reactor = cluster._hosts["n1"].daemon.reactor
    for number, name in enumerate(names):
        send = cluster.simulation.user_event
        reactor.callLater(1 + number / 10, send, "n2", name, b"x", coalesce=False)
    cluster.stop("n1")
    monkeypatch.setattr(VirtualMachine, "boot", lambda _: Boot("second boot", 1.0))
    cluster.restart("n1")


@pytest.mark.parametrize(
    ("table", "listed"),
    [
        ({"handlers": ["member-down=true"], "once": True}, []),
        ({"handlers": ["user:other=true"]}, []),
        ({"handlers": ["user:other=true"], "wait": True}, []),
        ({"handlers": ["user:other=true"], "own_process": True}, []),
        ({"handlers": ["user:ping=true"]}, ["ping"]),
    ],
)
def test_an_event_during_the_stop_is_listed_only_with_a_handler(
    operate, monkeypatch, table, listed
):
    op = operate("script", **table)
    reboot_amid(op, ["ping"], monkeypatch)
    assert failed(op) == listed


@pytest.mark.parametrize(
    ("name", "listed"), [("ping", ["deploy"]), ("audit", ["deploy", "audit", "audit", "audit"])]
)
def test_a_flood_during_the_stop_pushes_out_no_other_failure(operate, monkeypatch, name, listed):
    monkeypatch.setattr("serfd.plugin_host.delivery.failed_list.FAILED_MAX", 4)
    monkeypatch.setattr("serfd.plugin_host.durable.left_over.FAILED_MAX", 4)
    op = operate("script", handlers=["user:deploy,user:audit=exit 3"])
    op.send("v1")
    reboot_amid(op, [name] * 6, monkeypatch)
    assert failed(op) == listed

"""A table of scripts on virtual time, one of which is slow."""

from contextlib import ExitStack

import pytest
from twisted.internet.task import deferLater

from serfd.testing.virtual_machine import VirtualMachine
from tests.plugin_host.dead_letters.operating import Operator
from tests.plugins.script.script_host import result


@pytest.fixture
def start(serf_cluster, tmp_path, monkeypatch):
    """Returns the `Operator` of `script` on n1.

    The script `slow` takes five minutes, and `filter` exits with 1 in silence.
    """
    with ExitStack() as stack:

        def start(size=2, **table):
            cluster = serf_cluster(size, state_dir=str(tmp_path))
            stack.enter_context(cluster.errors_allowed())
            stack.callback(cluster.close)
            op = Operator(cluster, "script")

            def run(machine, argv, *, stdin, **_):
                op.begun.append(f"{argv[-1]} {stdin.decode().split()[0]}")
                is_slow = argv[-1] == "slow" and op.slow
                status = int(argv[-1] == "filter")
                return deferLater(machine.reactor, 300 if is_slow else 0, result, status=status)

            monkeypatch.setattr(VirtualMachine, "run_program", run)
            cluster.load("script", **table)
            op.wait()
            return op

        yield start


def send(op, name, *payloads):
    for payload in payloads:
        op.cluster.simulation.user_event("n2", name, payload.encode(), coalesce=False)

"""`serfctl event -wait` goes on when a handler restarts the daemon that it talks to."""

import signal
import subprocess
from contextlib import contextmanager

import pytest

from tests.end_to_end.processes import LIMIT, SERFCTL, agents, all_see_exactly, until
from tests.interop.released_nodes import serfctl, start_release

__all__ = ["agents", "start_release"]

pytestmark = [pytest.mark.daemon, pytest.mark.slow]

UPGRADE = """
echo run >> "runs.$SERF_SELF_NAME"
while [ -e "hold.$SERF_SELF_NAME" ]; do sleep 0.05; done
[ ! -e "fail.$SERF_SELF_NAME" ] || exit 7
"""
HANDLER = {"event_handlers": ["user:upgrade=sh upgrade.sh"]}


@pytest.fixture(autouse=True)
def script(tmp_path):
    (tmp_path / "upgrade.sh").write_text(UPGRADE)
    yield
    for hold in tmp_path.glob("hold.*"):
        hold.unlink()


@contextmanager
def waiting(agent, *options):
    """Run `event -wait` until the agent's script has begun, which goes on until `finish`."""
    (agent.folder / f"hold.{agent.name}").touch()
    runs = agent.folder / f"runs.{agent.name}"
    runs.write_text("")
    command = [SERFCTL, "event", f"-rpc-addr={agent.rpc_addr}", "-wait", *options, "upgrade", "v2"]
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(command, text=True, **streams) as client:
        try:
            until("the script runs", runs.read_text)
            yield client
        finally:
            client.kill()


def finish(agent):
    (agent.folder / f"hold.{agent.name}").unlink()


def stop(agent, how=signal.SIGTERM):
    agent.signal(how)
    agent.exit_code()


def result_of(client):
    output, _ = client.communicate(timeout=LIMIT)
    return client.returncode, output.splitlines()[-1]


def pair(agents):
    started = [agents.start("serfd", name, config=HANDLER) for name in ("n1", "n2")]
    started[1].join(started[0])
    all_see_exactly(started, {"n1": "alive", "n2": "alive"})
    return started


@pytest.mark.parametrize(
    ("how", "ends_first"),
    [
        (signal.SIGUSR2, False),
        (signal.SIGUSR2, True),
        (signal.SIGINT, False),
        (signal.SIGINT, True),
        (signal.SIGKILL, False),
    ],
    ids=[
        "systemd, still running",
        "systemd, ended meanwhile",
        "leave, still running",
        "leave",
        "kill",
    ],
)
def test_a_lone_member_restarts(agents, tmp_path, how, ends_first):
    agent = agents.start("serfd", "n1", config=HANDLER)
    with waiting(agent) as client:
        stop(agent, how)
        if ends_first:
            finish(agent)
        agent.restart()
        if not ends_first:
            finish(agent)
        assert result_of(client) == (0, "Succeeded: 1 handled")
    assert (tmp_path / "runs.n1").read_text() == "run\n"


def test_the_wait_stays_with_its_event_although_an_equal_one_follows(agents, tmp_path):
    first, second = pair(agents)
    (tmp_path / "fail.n2").touch()
    with waiting(first) as client:
        until("n2 has failed", lambda: " failed " in serfctl(second, "deliveries").stdout)
        stop(first)
        (tmp_path / "fail.n2").unlink()
        serfctl(second, "event upgrade v2")
        finish(first)
        first.restart()
        assert result_of(client) == (1, "Failed: 1 failed, 1 handled")


@pytest.mark.parametrize(
    ("how", "options"),
    [(signal.SIGTERM, ()), (signal.SIGTERM, ("-node=n1", "-node=n2")), (signal.SIGINT, ())],
    ids=["stop", "stop of chosen members", "leave"],
)
def test_all_members_restart_and_the_one_that_has_failed_returns_last(
    agents, tmp_path, how, options
):
    first, second = pair(agents)
    (tmp_path / "fail.n2").touch()
    with waiting(first, *options) as client:
        until("n2 has failed", lambda: " failed " in serfctl(second, "deliveries").stdout)
        stop(second, how)
        stop(first, how)
        finish(first)
        first.restart()
        until("n1 is done", lambda: " handled " in serfctl(first, "deliveries script").stdout)
        second.restart()
        second.join(first)
        assert result_of(client) == (1, "Failed: 1 failed, 1 handled")


def test_a_daemon_that_has_forgotten_the_event_cannot_tell(agents, tmp_path):
    agents.state_for = "none"
    agent = agents.start("serfd", "n1", config=HANDLER)
    with waiting(agent) as client:
        stop(agent)
        agent.restart()
        assert result_of(client) == (
            3,
            "The event was sent, but a restart has left no record of it",
        )
    assert (tmp_path / "runs.n1").read_text() == "run\n"


def test_a_daemon_that_refuses_the_client_afterwards_is_no_failure_of_the_event(agents, tmp_path):
    agent = agents.start("serfd", "n1", config=HANDLER)
    with waiting(agent) as client:
        stop(agent)
        config = tmp_path / "n1.toml"
        config.write_text(f'rpc_auth = "new"\n{config.read_text()}')
        agent.rpc_auth = "new"
        agent.restart()
        assert result_of(client) == (2, "Not finished: the agent has stopped reporting")


def test_a_member_that_left_before_the_send_does_not_spoil_the_result(agents):
    first, second = pair(agents)
    stop(second, signal.SIGINT)
    all_see_exactly([first], {"n1": "alive", "n2": "left"})
    with waiting(first) as client:
        stop(first)
        finish(first)
        first.restart()
        assert result_of(client) == (0, "Succeeded: 1 handled")


def test_a_member_that_the_sender_has_forgotten_is_no_success(agents):
    first, second = pair(agents)
    with waiting(first) as client:
        stop(first, signal.SIGINT)
        stop(second, signal.SIGINT)
        finish(first)
        first.restart()
        assert result_of(client)[0] == 3


def test_a_member_that_was_down_at_the_send_is_no_success_once_it_is_forgotten(agents):
    first, second = pair(agents)
    stop(second, signal.SIGKILL)
    all_see_exactly([first], {"n1": "alive", "n2": "failed"})
    with waiting(first) as client:
        stop(first, signal.SIGINT)
        finish(first)
        first.restart()
        assert result_of(client)[0] == 3


def test_the_wait_outlasts_a_restart_of_the_last_release(agents, start_release, tmp_path):
    first = start_release("n1", config=HANDLER)
    second = agents.start("serfd", "n2", config=HANDLER)
    second.join(first)
    all_see_exactly([first, second], {"n1": "alive", "n2": "alive"})
    (tmp_path / "fail.n2").touch()
    with waiting(first) as client:
        until("n2 has failed", lambda: " failed " in serfctl(second, "deliveries").stdout)
        stop(first)
        (tmp_path / "fail.n2").unlink()
        serfctl(second, "event upgrade v2")
        finish(first)
        first.restart()
        assert result_of(client) == (1, "Failed: 1 failed, 1 handled")

"""`serfctl event -wait` and `serfctl deliveries -all` with real daemons."""

import json
import os
import pty
import re
import signal
import subprocess

import pytest

from tests.end_to_end.processes import SERFCTL, agents, all_see_exactly, until
from tests.interop.released_nodes import serfctl, start_release

__all__ = ["agents", "start_release"]

pytestmark = pytest.mark.daemon

DEPLOY = """
read -r version
touch "began.$SERF_SELF_NAME"
while [ -e "hold.$version" ]; do sleep 0.05; done
[ "$version" != bad ] || { echo "login with hunter2-$SERF_SELF_NAME refused" >&2; exit 7; }
"""
HANDLER = {"event_handlers": ["user:deploy=sh deploy.sh", "query=touch queried"]}


@pytest.fixture
def pair(agents, tmp_path):
    """n1 has no handler. n2 runs the script in the background, from a process of its own."""
    (tmp_path / "deploy.sh").write_text(DEPLOY)
    first = agents.start("serfd", "n1")
    second = agents.start(
        "serfd", "n2", config=HANDLER | {"plugins": {"script": {"own_process": True}}}
    )
    second.join(first)
    all_see_exactly([first, second], {"n1": "alive", "n2": "alive"})
    return first, second


def wait(agent, arguments):
    return serfctl(agent, f"event -wait -coalesce=false {arguments}")


def begin_wait(agent, *arguments, **streams):
    command = [SERFCTL, "event", f"-rpc-addr={agent.rpc_addr}", "-wait", "-coalesce=false"]
    return subprocess.Popen([*command, *arguments], text=True, **streams)


def edit_and_reload(agent, path, old, new):
    path.write_text(path.read_text().replace(old, new, 1))
    assert serfctl(agent, "reload").returncode == 0


def test_each_result_has_its_text_and_its_exit_status(pair, tmp_path):
    first, _ = pair
    good = wait(first, "deploy v1")
    assert (good.returncode, good.stderr) == (0, "")
    assert good.stdout == (
        "MEMBER  PLUGIN  STATE\n"
        "n2      script  handled\n"
        "No handler on n1\n"
        "Succeeded: 1 handled, 1 without a handler\n"
    )
    bad = wait(first, "deploy bad")
    assert (bad.returncode, bad.stderr) == (1, "Failed: 1 failed, 1 without a handler\n")
    assert "n2      script  failed  script 'sh': exit status 7\n" in bad.stdout
    assert wait(first, "dpeloy v1").returncode == 1
    (tmp_path / "hold.slow").touch()
    slow = wait(first, "-format=json -timeout=1s deploy slow")
    (tmp_path / "hold.slow").unlink()
    answer = json.loads(slow.stdout)
    assert (slow.returncode, answer["event"], answer["result"]) == (2, "deploy", "unfinished")
    assert answer["members"][0] == {"member": "n1", "plugin": "", "state": "none", "detail": ""}


@pytest.mark.slow
def test_a_reload_applies_share_stderr(pair, tmp_path):
    first, second = pair
    assert "hunter2" not in wait(first, "deploy bad").stdout
    listed = serfctl(first, "deliveries -all").stdout
    assert re.search(r"^MEMBER +PLUGIN .*\nn2 +script .* failed .*exit status 7$", listed, re.M)
    edit_and_reload(second, tmp_path / "n2.toml", "", "share_stderr = true\n")
    second.wait_for_log("share_stderr is on without a key")
    assert "hunter2-n2" in wait(first, "deploy bad").stdout
    assert "hunter2-n2" in serfctl(first, "deliveries -all").stdout


@pytest.mark.slow
def test_a_runs_outcome_outlasts_the_process_that_follows_it(pair, tmp_path):
    first, second = pair
    (tmp_path / "hold.v1").touch()
    with begin_wait(first, "deploy", "v1", stdout=subprocess.PIPE) as client:
        until("the script runs", (tmp_path / "began.n2").exists)
        edit_and_reload(second, tmp_path / "n2.toml", "own_process = true", "own_process = false")
        (tmp_path / "hold.v1").unlink()
        assert re.search(r"^n2 +script +handled$", client.communicate()[0], re.M)
    assert client.returncode == 0


@pytest.mark.slow
def test_a_terminal_shows_the_progress_and_a_stopped_agent_is_no_success(pair, tmp_path):
    first, _ = pair
    (tmp_path / "hold.v1").touch()
    screen, terminal = pty.openpty()
    command = "-timeout=8s", "deploy", "v1"
    with begin_wait(first, *command, stderr=terminal) as client, open(screen) as lines:
        os.close(terminal)
        assert "So far: 1 without a handler, 1 running\n" in lines
        first.signal(signal.SIGKILL)
        assert next(lines) == "The agent has gone. Waiting for it to return ...\n"
        assert next(lines) == "Not finished: the agent has stopped reporting\n"
    (tmp_path / "hold.v1").unlink()
    assert client.returncode == 2


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("event -timeout=1s deploy", "-timeout and -plugin need -wait."),
        ("event -plugin=script deploy", "-timeout and -plugin need -wait."),
        ("event -wait -timeout=0s deploy", "-timeout must be longer than 0."),
        ("deliveries -since=1h -skip=all script", "-since only lists events"),
    ],
)
def test_a_wrong_option_is_refused_before_anything_is_sent(command, error):
    refused = subprocess.run([SERFCTL, *command.split()], capture_output=True, text=True)
    assert (refused.returncode, refused.stderr[: len(error)]) == (1, error)


@pytest.mark.long
@pytest.mark.interop("serf")
def test_the_last_release_tells_its_outcome_and_serf_cannot(agents, start_release, tmp_path):
    (tmp_path / "deploy.sh").write_text(DEPLOY)
    today = agents.start("serfd", "n1", config=HANDLER)
    older = start_release("n2", config=HANDLER)
    serf = agents.start("serf", "n3", config=HANDLER)
    for agent in older, serf:
        agent.join(today)
    all_see_exactly([today, older, serf], dict.fromkeys(["n1", "n2", "n3"], "alive"))
    assert wait(serf, "deploy never").returncode == 1
    assert not list(tmp_path.glob("began.*"))
    answer = wait(today, "-format=json deploy v1")
    states = [row["state"] for row in json.loads(answer.stdout)["members"]]
    assert (answer.returncode, states) == (3, ["handled", "handled", "older"])
    assert "n3: runs Serf, which cannot tell" in serfctl(today, "deliveries -all").stdout
    until("all have run the script", lambda: len(list(tmp_path.glob("began.*"))) == 3)
    assert not (tmp_path / "queried").exists()


def test_a_timeout_points_to_the_list_which_has_the_process_but_no_argument(agents, tmp_path):
    (tmp_path / "hang.sh").write_text("ps -o pgid= -p $$ > group; exec sleep 600")
    first = agents.start("serfd", "n1")
    second = agents.start("serfd", "n2", config={"event_handlers": ["user=sh hang.sh hunter2"]})
    second.join(first)
    all_see_exactly([first, second], {"n1": "alive", "n2": "alive"})
    slow = wait(first, "-timeout=1s deploy v1")
    path = tmp_path / "group"
    group = int(until("the script has begun", lambda: path.exists() and path.read_text()))
    try:
        listed = serfctl(first, "deliveries -all").stdout
    finally:
        os.killpg(group, signal.SIGKILL)
    assert (slow.returncode, slow.stderr.endswith("run serfctl deliveries -all\n")) == (2, True)
    assert re.search(
        rf"n2 .* running .* script 'sh' has run for \d+s, as process {group}\n", listed
    )
    assert "hunter2" not in listed


def test_handlers_that_wait_for_an_idle_list_wait_neither_for_themselves_nor_each_other(
    agents, tmp_path
):
    (tmp_path / "idle.sh").write_text(
        "until [ -s address ]; do sleep 0.05; done\n"
        f"while {SERFCTL} deliveries -rpc-addr=$(cat address) | grep -E ' (running|waiting) '\n"
        "do sleep 0.05; done; echo $1 >> ended\n"
    )
    handlers = ["user:a=sh idle.sh a", "user:b=sh idle.sh b"]
    waits = {"plugin": "script", "wait": True, "handlers": ["user:c=sh idle.sh c"]}
    agent = agents.start(
        "serfd", "n1", config={"event_handlers": handlers, "plugins": {"c": waits}}
    )
    for name in "aabc":
        serfctl(agent, f"event -coalesce=false {name}")
    ended = tmp_path / "ended"
    ended.touch()
    (tmp_path / "address").write_text(agent.rpc_addr)
    until("all handlers have ended", lambda: sorted(ended.read_text().split()) == list("aabc"))


def test_a_failure_at_the_timeout_points_to_the_handler_that_still_runs(agents, tmp_path):
    (tmp_path / "deploy.sh").write_text(DEPLOY)
    (tmp_path / "hold.v1").touch()
    config = HANDLER | {"plugins": {"other": {"plugin": "script", "handlers": ["user=false"]}}}
    agent = agents.start("serfd", "n1", config=config)
    try:
        answer = wait(agent, "-timeout=5s deploy v1")
    finally:
        (tmp_path / "hold.v1").unlink()
    assert (answer.returncode, "1 running" in answer.stderr) == (1, True)
    assert answer.stderr.endswith("run serfctl deliveries -all\n")

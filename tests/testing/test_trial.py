"""What `serfctl plugin try` prints, and how long it waits for a plugin's threads."""

import re
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

HEADER = "import asyncio, queue, time\nfrom serfd.hooks import hookimpl, keep_in_step, on_event\n"
IMPATIENT = """
from serfd.testing import thread_limit, trial
trial.THREAD_WAIT_MAX = thread_limit.LATER_WAIT_MAX = 1.0
from serfd.program import main
raise SystemExit(main())
"""
WORKER = """
jobs = queue.Queue()
def work(*_): jobs.get()
@hookimpl
def stop():
    print("stopping")
    jobs.put(None)
@hookimpl
async def start(agent):
"""


@pytest.fixture
def tried(tmp_path):
    def tried(source, *options, is_impatient=False):
        (tmp_path / "probe.py").write_text(HEADER + source)
        program = ["-c", IMPATIENT] if is_impatient else ["-m", "serfd.program"]
        command = [sys.executable, *program, "plugin", "try", "probe.py", *options]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)

    return tried


@pytest.mark.parametrize(
    ("statement", "name"),
    [
        ("agent.in_thread(work), agent.in_thread(work)", "work"),
        ("asyncio.create_task(asyncio.to_thread(work))", "work"),
        ("keep_in_step(agent, work)", "work"),
        ("while True: await agent.in_thread(time.sleep, 0.05)", "sleep"),
    ],
)
def test_a_worker_that_never_returns_is_named_and_the_plugin_stops(tried, statement, name):
    done = tried(f"{WORKER} {statement}\n", "-set", "hook_timeout=1s", is_impatient=True)
    assert done.returncode == 1
    assert f"{name} still runs in a thread after 1 s" in done.stderr
    assert "n3 joins" not in done.stdout
    assert "n1 stops" in done.stdout


def test_a_longer_hook_timeout_lets_a_thread_take_longer(tried):
    source = "@hookimpl\nasync def start(agent): await agent.in_thread(time.sleep, 1.5)\n"
    assert tried(source, "-set", "hook_timeout=5m", is_impatient=True).returncode == 0


def test_a_breakpoint_in_a_thread_waits_beyond_the_limit(tried):
    source = """
import io, pdb
class SlowTypist(io.StringIO):
    def readline(self): time.sleep(3); return "continue\\n"
def work():
    pdb.Pdb(stdin=SlowTypist(), stdout=io.StringIO(), nosigint=True, readrc=False).set_trace()
    print("continued")
@hookimpl
async def start(agent): await agent.in_thread(work)
"""
    done = tried(source, "-set", "hook_timeout=1s", is_impatient=True)
    assert (done.returncode, "continued" in done.stdout) == (0, True)


def test_a_traceback_is_printed_once_and_each_exception_every_time(tried):
    done = tried(
        "@hookimpl\ndef member_join(members): raise KeyError(members[-1].name)\n"
        "@hookimpl\ndef member_leave(): raise KeyError('left')\n"
    )
    assert done.stdout.count(", in member_join\n") == done.stdout.count(", in member_leave\n") == 1
    assert "as above)\n    KeyError: 'n4'\n" in done.stdout


@pytest.mark.parametrize("own_process", ["false", "true"])
@pytest.mark.parametrize(
    ("source", "is_noted"),
    [
        ("class Plugin:\n def __init__(_, agent): keep_in_step(agent, len, service='web')", True),
        ("class Plugin:\n def __init__(_, agent): keep_in_step(agent, len)", False),
        ("@hookimpl\ndef user_event(): pass", True),
        ("@hookimpl\ndef stop(): pass", False),
    ],
)
def test_it_says_so_if_it_has_called_nothing(tried, source, is_noted, own_process):
    done = tried(source, "-set", f"own_process={own_process}")
    assert (done.returncode, "no hook was called" in done.stdout) == (0, is_noted)


LOGS = (
    "@hookimpl\ndef member_failed(agent, members):\n  m = members[0]; agent.logger.info('%s', {})\n"
)


def test_the_global_reactor_is_named(tried):
    source = "from twisted.internet import reactor, task\n@hookimpl\ndef member_failed():\n"
    done = tried(f"{source} return task.deferLater(reactor, 0.1)\n")
    assert done.returncode == 1
    assert "global reactor. That works in the daemon, but this simulation" in done.stderr


def test_the_first_failure_has_its_advice_and_its_line(tried, tmp_path):
    done = tried(LOGS.format("agent.log"))
    assert done.stderr.endswith(f"; use agent.logger\nIt was raised at {tmp_path}/probe.py:5\n")


IN_STEP = """
def update(members): print("got", len(members))
class Plugin:
    def __init__(self, agent): keep_in_step(agent, update, {})
"""


def not_tried(done):
    return [line for line in done.stdout.splitlines() if line.startswith("Not tried: ")]


@pytest.mark.parametrize("own_process", ["false", "true"])
def test_a_list_with_tags_is_named_until_the_members_get_those(tried, own_process):
    source = IN_STEP.format("tags={'role': 'app'}, allow_empty=True")
    done = tried(source, "-set", f"own_process={own_process}")
    assert "calling update() for keep_in_step\ngot 0\n" in done.stdout
    assert not_tried(done) == [
        "Not tried: update() of keep_in_step got no member; give the members the tags that it "
        "selects with -tag KEY=VALUE."
    ]
    done = tried(source, "-set", f"own_process={own_process}", "-tag", "role=app")
    assert "calling update('n1', 'n2', 'n3') for keep_in_step\ngot 3\n" in done.stdout
    assert (done.returncode, not_tried(done)) == (0, [])


@pytest.mark.parametrize(
    ("arguments", "why"),
    [("service='web'", "have no services"), ("quorum=9", "n1 does not hold its lease")],
)
def test_a_list_that_no_option_fills_is_named_without_serfds_own_timers(tried, arguments, why):
    [line] = not_tried(tried(IN_STEP.format(arguments)))
    assert why in line


@pytest.mark.parametrize("own_process", ["false", "true"])
def test_no_option_is_advised_for_code_that_a_failed_start_has_kept_from_running(
    tried, own_process
):
    source = """
@hookimpl
def start(agent):
    agent.later(1, lambda: None)
    keep_in_step(agent, print)
    raise OSError("no token")
"""
    done = tried(source, "-set", f"own_process={own_process}")
    assert (done.returncode, not_tried(done)) == (1, [])
    assert "OSError: no token" in done.stderr


@pytest.mark.parametrize("own_process", ["false", "true"])
def test_late_timers_are_named_and_run_only_when_time_is_advanced(tried, own_process):
    source = """
def page(key): raise KeyError("team")
def tick(agent): agent.later(1, tick, agent)
@hookimpl
def start(agent): tick(agent); agent.every(3600, lambda: None)
@hookimpl
def member_failed(agent): agent.later(120, page, "opensesame")
"""
    hourly = "the timer of 3600 s for <lambda>() in line 7 was never due; let time pass with"
    done = tried(source, "-set", f"own_process={own_process}")
    assert done.returncode == 0
    assert not_tried(done) == [
        f"Not tried: {hourly} -advance 3600s.",
        "Not tried: the timer of 120 s for page() in line 4 was never due; let time pass with "
        "-advance 120s.",
    ]
    done = tried(source, "-set", f"own_process={own_process}", "-advance", "5m")
    assert (done.returncode, "KeyError: 'team'" in done.stderr) == (1, True)
    assert not_tried(done) == [f"Not tried: {hourly} -advance 3600s."]


@pytest.mark.parametrize("own_process", ["false", "true"])
def test_hooks_that_no_step_has_called_are_named(tried, own_process):
    source = """
@hookimpl
def member_failed(agent): agent.query("load")
@hookimpl
def query(): return b"1"
@hookimpl
def user_event(): raise KeyError("team")
@hookimpl
def member_update(): raise KeyError("team")
"""
    done = tried(source, "-set", f"own_process={own_process}")
    assert done.returncode == 0
    assert not_tried(done) == [
        "Not tried: no step has called member_update; write a test with serf_cluster.",
        "Not tried: no step has called user_event; add -event NAME=PAYLOAD.",
    ]


NAMED = """
@on_event("deploy")
def deploy(agent, event):
    agent.logger.info("deploying %r: %s", event.text, event.payload == "v2")
@on_event("restart")
def restart(): raise KeyError("unit")
@hookimpl
def query(query): return query.text.upper() if query.name == "shout" else None
"""


@pytest.mark.parametrize("own_process", ["false", "true"])
def test_without_options_each_named_event_is_sent(tried, own_process):
    done = tried(NAMED, "-set", f"own_process={own_process}")
    assert "plugins.probe: deploying '': False\n" in done.stdout
    assert re.search(r"probe\.py:6: \S*BytesWarning: Comparison between bytes and", done.stdout)
    assert done.returncode == 1
    assert "user_event('restart')" in done.stderr
    assert not_tried(done) == ["Not tried: no step has called query; add -query NAME=PAYLOAD."]


def test_options_choose_the_events_and_queries(tried):
    events = "-event", "deploy=a=b", "-event", "deploy=a=b", "-event", "deplyo"
    done = tried(NAMED, *events, "-query", "shout=hi", "-query", "load")
    assert done.returncode == 0
    assert done.stdout.count("deploying 'a=b'") == 2
    assert "'deplyo' with no payload\nThe plugin has no handler for this event.\n" in done.stdout
    assert re.findall("n1 (?:answers|does not).*", done.stdout) == [
        "n1 answers: HI",
        "n1 does not answer.",
    ]
    assert not_tried(done) == [
        "Not tried: no step has sent the event 'restart'; add -event restart."
    ]


def test_a_query_alone_sends_no_event(tried):
    done = tried(NAMED, "-query", "shout")
    assert (done.returncode, "sends the event" in done.stdout) == (0, False)


def test_named_events_do_not_try_the_general_hook(tried):
    done = tried("@on_event('a')\ndef a(): pass\n@hookimpl\ndef user_event(): pass\n")
    assert not_tried(done) == ["Not tried: no step has called user_event; add -event NAME=PAYLOAD."]


@pytest.mark.parametrize("option", ["-event", "-query"])
@pytest.mark.parametrize(("word", "error"), [("=v2", "expects NAME"), ("a=" + "x" * 9999, "bytes")])
def test_a_message_that_cannot_be_sent_is_refused(tried, option, word, error):
    done = tried(NAMED, option, word)
    assert (done.returncode, error in done.stderr, "Traceback" in done.stderr) == (1, True, False)

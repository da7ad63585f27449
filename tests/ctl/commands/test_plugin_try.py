"""`serfctl plugin try`, as a program, because it takes over the process's logging."""

import subprocess
import sys

import pytest

HEADER = "import logging\nfrom serfd.hooks import Struct, hookimpl\n"
SETTINGS = """
class Settings(Struct):
    url: str
    retries: int = 0
@hookimpl
def member_leave(members, settings): print(settings.url, settings.retries + 1, members[0].tags)
"""
PAGER = """
@hookimpl
def member_down(members): print("down", members[0].name)
@hookimpl
def member_up(members): print("up", members[0].name)
"""


@pytest.fixture
def tried(tmp_path):
    def tried(source, *options, file="probe.py", typed=""):
        (tmp_path / file).parent.mkdir(exist_ok=True)
        (tmp_path / file).write_text(HEADER + source)
        command = [sys.executable, "-m", "serfd.program", "plugin", "try", file, *options]
        return subprocess.run(command, cwd=tmp_path, input=typed, capture_output=True, text=True)

    return tried


@pytest.mark.slow
def test_it_prints_each_call_and_then_what_the_plugin_logs_and_prints(tried):
    done = tried(
        "logging.basicConfig(level='INFO')\n"
        "@hookimpl\ndef member_join(agent, members): agent.logger.debug('hi %s', members[0].name)\n"
        "@hookimpl\ndef member_leave(): logging.info('bye')\n"
        "@hookimpl\nasync def member_failed(members): print(members[0].status.text)\n",
        file="probe/__init__.py",
    )
    assert (done.returncode, done.stderr) == (0, "")
    expected = ["side effects are real", "member_join('n3')", "plugins.probe: hi n3"]
    expected += ["member_leave('n3')", "root: bye", "member_failed('n4')", "\nfailed\n"]
    assert sorted(expected, key=done.stdout.index) == expected
    assert "n4 stays away" not in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("hook", ["start", "member_join", "stop"])
def test_a_hook_that_raises_gets_its_traceback_and_status_1(tried, hook):
    done = tried(f"@hookimpl\ndef {hook}(): raise OSError('no disk')\n")
    assert done.returncode == 1
    assert f'probe.py", line 4, in {hook}' in done.stdout
    assert "n4 fails" in done.stdout
    assert "OSError: no disk" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("call", ["fail(settings)", "in_thread(fail, settings)"])
def test_no_line_has_the_secret_that_a_hook_or_its_thread_raises(tried, call):
    done = tried(
        "import threading\nclass Settings(Struct):\n token: str\n"
        "def fail(settings): raise OSError(f'{settings.token} has expired')\n"
        "def in_thread(function, *args):\n"
        " (thread := threading.Thread(target=function, args=args)).start()\n thread.join()\n"
        f"@hookimpl\ndef member_leave(settings): {call}\n",
        *("-set", "token=opensesame"),
    )
    assert "OSError: <hidden> has expired" in done.stdout
    assert "opensesame" not in done.stdout + done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "raised", "is_told"),
    [
        ("threading.excepthook = lambda _: print('told')", "OSError", True),
        ("", "SystemExit", False),
    ],
)
def test_a_thread_keeps_its_own_excepthook_and_exits_silently(tried, statement, raised, is_told):
    done = tried(
        f"import threading\n{statement}\ndef fail(): raise {raised}\n@hookimpl\ndef start():\n"
        " (thread := threading.Thread(target=fail)).start()\n thread.join()\n"
    )
    assert ("\ntold\n" in done.stdout, "Traceback" in done.stdout + done.stderr) == (is_told, False)


@pytest.mark.slow
def test_settings_come_from_a_configuration_and_from_options(tried, tmp_path):
    (tmp_path / "serfd.toml").write_text(
        'state_dir = "real"\nown_process = true\n[tags]\nrole = "web"\n[plugins.other]\n'
        '[plugins.mine]\nplugin = "probe"\nurl = "old"\nretries = 2\n'
    )
    done = tried(SETTINGS, "-config", "serfd.toml", "-set", "url=http://a/?b=c")
    assert "\nhttp://a/?b=c 3 {'role': 'web'}\n" in done.stdout
    assert not (tmp_path / "real").exists()


@pytest.mark.slow
def test_a_tag_is_added_to_those_of_the_configuration(tried, tmp_path):
    (tmp_path / "serfd.toml").write_text('tags = { rack = "7", role = "web" }')
    done = tried(SETTINGS, "-config", "serfd.toml", "-set", "url=a", "-tag", "role=db")
    assert "\na 1 {'rack': '7', 'role': 'db'}\n" in done.stdout


@pytest.mark.slow
def test_tags_that_are_too_long_are_refused_in_one_line(tried):
    done = tried(SETTINGS, "-tag", f"role={'x' * 600}")
    assert (done.returncode, done.stderr) == (
        1,
        "Encoded length of tags exceeds limit of 512 bytes\n",
    )


@pytest.mark.slow
def test_a_pager_is_told_that_a_host_is_down_and_that_it_is_back(tried):
    done = tried(PAGER, "-set", "once=true")
    assert (done.returncode, done.stderr, "Not tried" in done.stdout) == (0, "", False)
    lines = [line for line in done.stdout.splitlines() if "n4" in line and "[" not in line]
    assert lines[1:] == [
        "==> n4 fails",
        "==> n4 stays away",
        "down n4",
        "==> n4 returns",
        "==> n4 stays",
        "up n4",
    ]


@pytest.mark.slow
def test_a_pager_without_once_is_refused(tried):
    done = tried(PAGER)
    assert (done.returncode, "member_down needs once = true" in done.stderr) == (1, True)


@pytest.mark.slow
def test_a_wrong_setting_is_named(tried):
    done = tried(SETTINGS, "-set", "url=a", "-set", "retries=true")
    assert done.returncode == 1
    assert "retries" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.slow
def test_a_thread_that_the_plugin_leaves_running_is_named_and_abandoned(tried):
    done = tried(
        "import threading\nthreading.Timer(60, print).start()\n@hookimpl\ndef start(): ..."
    )
    assert (done.returncode, "abandoning the thread" in done.stdout) == (0, True)


@pytest.mark.slow
def test_quitting_the_debugger_ends_the_run(tried):
    done = tried(
        "@hookimpl\ndef member_leave(members):\n breakpoint()\n pass\n", typed="p 6*7\nq\n"
    )
    assert (done.returncode, "42" in done.stdout, "n4 fails" in done.stdout) == (1, True, False)


@pytest.mark.parametrize(
    ("argv", "error"),
    [
        ("try", "try and one file must be specified."),
        ("try nowhere.py", "nowhere.py does not exist: expected a .py file"),
        ("try .", ". is no plugin: expected a .py file"),
        ("try a.py -set secret", "-set expects KEY=VALUE"),
        ("try a.py -config nowhere.toml", "nowhere.toml"),
        ("try a.py -dir b", "-dir is only for new."),
        ("try a.py -tag role", "Expected KEY=VALUE"),
        ("try a.py -advance 5", "a duration like"),
        ("try a.py -advance -5m", "cannot be negative"),
        ("new b -advance 5m", "-advance is only for try."),
        ("new b -set a=1", "-set is only for try."),
    ],
)
def test_wrong_arguments_are_explained(run, tmp_path, monkeypatch, argv, error):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.py").touch()
    code, out, err = run("plugin", *argv.split())
    assert (code, out) == (1, "")
    assert error in err


@pytest.mark.slow
def test_it_runs_the_jobs_of_a_configuration_as_the_caller_and_says_so(tried, tmp_path):
    (tmp_path / "a.toml").write_text(
        'plugins.runner.jobs.a = { run_as = "bin", command = ["echo", "ran"] }\n'
        'plugins.runner.jobs.b = { cron = "@reboot", command = ["touch", "scheduled"] }'
    )
    hook = "@hookimpl\nasync def member_leave(agent): print((await agent.run_job('a')).stdout)"
    done = tried(hook, "-config=a.toml")
    assert (done.returncode, done.stderr) == (0, "")
    assert "b'ran\\n'" in done.stdout
    assert "run_as has no effect in a simulation" in done.stdout
    assert "cannot write" not in done.stdout
    assert not (tmp_path / "scheduled").exists()

"""Rules 5, 6 and 10 of the border: only root's files count, and only as they are now."""

import json
import os
import re
import shutil
import struct
import subprocess
import sys
from pathlib import Path

import pytest

import serfd
from plugins import hosts, prometheus_sd, runner, script, template
from plugins.runner.jobs import Job
from serfd.plugin_host.loading.options import PluginOptions
from serfd.system.handlers.table import Table
from serfd.system.run_as import known_keys, requests
from tests.programs import require, unavailable
from tests.system.run_as.border import DAEMON, EVENT, KEY, OTHER, acting_as, for_script

pytestmark = pytest.mark.slow

PROGRAM = "#!/bin/sh\nid -un\n"


def give(path, user=DAEMON):
    os.lchown(path, user.pw_uid, -1)


def open_to_group(path):
    os.chown(path, 0, DAEMON.pw_gid)
    os.chmod(path, os.stat(path).st_mode | 0o020)


def open_by_list(path, user=DAEMON):
    nobody = 0xFFFFFFFF
    entries = (1, 7, nobody), (2, 7, user.pw_uid), (4, 5, nobody), (16, 7, nobody), (32, 5, nobody)
    packed = b"".join(struct.pack("<HHI", *entry) for entry in entries)
    os.setxattr(path, "system.posix_acl_access", struct.pack("<I", 2) + packed)


def open_to_all(path):
    os.chmod(path, 0o777)


OPENINGS = pytest.mark.parametrize("opened", [give, open_to_group, open_by_list, open_to_all])


# 5. Only the present files count.


def test_a_removed_handler_does_not_return_while_a_file_has_a_typo(border):
    request = border.script("id -un")
    assert border.output(request) == "root\n"
    border.configure("")
    assert "run serfctl reload" in border.refusal(request)
    border.write("etc/typo.toml", "tags = {")
    assert "typo.toml: not valid TOML: line 1" in border.refusal(request)


def test_nothing_starts_while_a_file_has_a_typo(border):
    request = border.script("id -un")
    border.write("etc/typo.toml", "tags = {")
    assert "typo.toml" in border.refusal(request)


def test_an_edited_command_or_user_waits_for_the_reload(border):
    request = border.script("id -un")
    border.script("id -u")
    assert "run serfctl reload" in border.refusal(request)
    border.script("id -un", user=OTHER.pw_name)
    assert "run serfctl reload" in border.refusal(request)
    request = border.job(["id", "-un"])
    border.job(["id", "-u"])
    assert "run serfctl reload" in border.refusal(request)


def test_files_are_merged_as_the_daemon_merges_them(border):
    border.write("etc/a.json", '{"event_handlers": ["user=echo serf"]}')
    border.write("etc/b.toml", 'plugins.runner.jobs.j.command = ["echo", "earlier"]')
    request = border.job(["echo", "later"], more='[plugins.script]\nrun_as = "root"')
    assert border.output(request) == "later\n"
    assert border.output(for_script("echo serf", table="script")) == "serf\n"


def test_a_check_notices_a_command_that_only_the_daemon_has(border):
    border.script("id")
    table = {"plugin": "script", "run_as": "root", "handlers": ["id"]}
    assert border.output(requests.for_check(Table({"plugins": {"a": table}}), "a")) == ""
    table["handlers"].append("date")
    assert "lack commands" in border.refusal(
        requests.for_check(Table({"plugins": {"a": table}}), "a")
    )


def test_a_check_names_the_path_at_fault_and_the_log_does_not(border):
    line = f"date >>{border.state}/dates"
    border.script(line)
    table = {"plugin": "script", "run_as": "root", "handlers": [line]}
    why = border.refusal(requests.for_check(Table({"plugins": {"a": table}}), "a"))
    assert f"{border.state}/dates" in why
    assert "dates" not in border.log()


def test_a_table_or_a_job_with_an_unknown_key_runs_nothing(border):
    assert "unknown key 'enabled'" in border.refusal(border.script("id", more="enabled = false"))
    assert "unknown key 'timout'" in border.refusal(border.job(["id"], more='timout = "1s"'))


def test_the_launcher_knows_the_keys_of_the_plugins():
    assert set(known_keys.OPTIONS.split()) == set(PluginOptions._fields)
    assert set(known_keys.OF_JOBS.split()) == set(Job.__struct_encode_fields__)
    for module in hosts, prometheus_sd, runner, script, template:
        classes = [each for each in vars(module).values() if isinstance(each, type)]
        (settings,) = {each.Settings for each in classes if "Settings" in vars(each)}
        listed = known_keys.OF_PLUGINS[module.__name__.removeprefix("plugins.")]
        assert set(listed.split()) == set(settings.__struct_encode_fields__)


# 6. Only root may change them.


@OPENINGS
@pytest.mark.parametrize("name", ["etc/site.toml", "etc/serfd.toml", "etc", "."])
def test_a_configuration_that_the_daemon_can_change_is_refused(border, name, opened):
    request = border.script("id")
    opened(border.folder / name)
    assert re.search(f"{border.folder / name}[ ,]", border.refusal(request))


def test_a_link_of_the_configuration_is_followed(border):
    request = border.script("id -un")
    (border.etc / "site.toml").rename(border.state / "site.toml")
    (border.etc / "site.toml").symlink_to("../state/site.toml")
    assert f"the user daemon can write to {border.state}," in border.refusal(request)


def test_a_value_from_a_file_counts_only_if_that_is_roots(border):
    handler = border.write("handler", "user=id -un\n")
    border.configure(f"""
        plugins.a = {{ plugin = "script", run_as = "root" }}
        from_file.plugins.a.handlers = "{handler}"
        from_file.rpc_auth = "{border.state}/not-needed"
    """)
    assert border.output(for_script("id -un")) == "root\n"
    give(handler)
    assert f"{handler} belongs to the user daemon" in border.refusal(for_script("id -un"))


def with_credential(border, text, *, owner):
    """Give each launcher a /run with a credential, sealed as systemd does; return its path."""
    unshare = [require("unshare"), "--mount"]
    if subprocess.run([*unshare, "true"], check=False).returncode:
        unavailable("not allowed to create a mount namespace")
    folder = "/run/credentials/serfd.service"
    original = border.write("original", text)
    steps = f"""
        mount -t tmpfs -o mode=755 none /run; mkdir -p {folder}
        mount -t ramfs -o mode=500 none {folder}; install -m 400 {original} {folder}/more.toml
        chown -R {owner} {folder}; mount -o remount,ro,bind {folder}; INVOCATION_ID=1 exec "$@"
    """
    border.launcher = [*unshare, "sh", "-ec", steps, "sh", *border.launcher]
    return f"{folder}/more.toml"


def test_a_credential_of_the_daemons_is_refused_with_advice_that_can_be_followed(border):
    request = border.script("echo runs")
    link = border.etc / "more.toml"
    link.symlink_to(with_credential(border, "", owner=DAEMON.pw_name))
    why = border.refusal(request)
    assert why.startswith(f"{link} is a credential")
    assert "[from_file]" in why


def test_a_credential_of_roots_is_accepted(border):
    request = border.script("echo runs")
    (border.etc / "more.toml").symlink_to(with_credential(border, "", owner="root"))
    assert border.output(request) == "runs\n"


def test_a_credential_of_the_daemons_may_have_the_key_but_no_setting_of_the_table(border):
    path = with_credential(border, "1m", owner=DAEMON.pw_name)
    border.write("etc/serfd.toml", f'from_file.encrypt_key = "{path}"')
    request = border.script("echo runs")
    assert border.output(request) == "runs\n"
    border.write("etc/times.toml", f'from_file.plugins.a.timeout = "{path}"')
    assert border.refusal(request).startswith(f"{path} is a credential")


def test_serfs_handlers_from_a_file_add_to_the_others(border):
    listed = border.write("listed", '["user=echo a", "user=echo b"]')
    border.configure(f"""
        event_handlers = ["user=echo c"]
        plugins.script.run_as = "root"
        from_file.event_handlers = "{listed}"
    """)
    for word in "bc":
        assert border.output(for_script(f"echo {word}", table="script")) == f"{word}\n"


def test_a_value_from_a_variable_is_refused(border, monkeypatch):
    monkeypatch.setenv("WHO", "root")
    request = border.script("id", more='[from_env]\nplugins.a.run_as = "WHO"')
    assert "from_env.plugins.a.run_as: only the daemon has its variables" in border.refusal(request)


@pytest.mark.parametrize("name", ["serfd/config/toml.py", "serfd/base", "."])
def test_an_installation_that_the_daemon_can_change_is_refused(border, name):
    source = Path(serfd.__file__).parent
    copy = border.folder / "installed"
    for part in "base", "config", "system":
        shutil.copytree(source / part, copy / "serfd" / part)
    shutil.copy(source / "__init__.py", copy / "serfd")
    start = "serfd/system/run_as/start.py"
    border.launcher = [copy / start if word.endswith(start) else word for word in border.launcher]
    request = border.script("id -un")
    assert border.output(request) == "root\n"
    give(copy / name)
    assert re.search(f"{copy / name}[ ,]", border.refusal(request))


@OPENINGS
@pytest.mark.parametrize("name", ["bin/ok", "bin"])
def test_a_program_that_the_daemon_can_change_is_refused(border, name, opened):
    request = border.script(str(border.write("bin/ok", PROGRAM, 0o755)))
    assert border.output(request) == "root\n"
    opened(border.folder / name)
    assert re.search(f"{border.folder / name}[ ,]", border.refusal(request))


@pytest.mark.parametrize(
    "line",
    [
        "{0}",
        "true && nice {0} -v",
        "sh {0}",
        "bash -ec '. {0}'",
        "cd {1} && ./ok",
        "sh -e {0}",
        "bash -- {0}",
        "cd -- {1} && ./ok",
        "env -C {1} ./ok",
        "env a-b=c {0}",
        "PATH={1}:$PATH ok",
        "export PATH={1}:$PATH; ok",
        "~/../..{0}",
        "$HOME/../..{0}",
        'echo "$({0})"',
        "case a in a) {0};; esac",
        ": <<E\nit's\nE\n{0}",
        "a=$(echo ')' \"(\"); {0}",
        "timeout -vk 1 60 {0}",
        "env -iC {1} ./ok",
        "env -S '{0} a'",
        "PATH={1}:$PATH; . ok",
        "true;</dev/null {0}",
        "cd {1}; (cd /usr); (./ok)",
    ],
)
def test_a_program_may_be_its_users_but_no_third_ones(border, line):
    program = border.write("ok", PROGRAM, 0o755)
    give(program, OTHER)
    line = line.format(program, border.folder)
    assert border.output(border.script(line, user=OTHER.pw_name)) == f"{OTHER.pw_name}\n"
    assert f"belongs to the user {OTHER.pw_name}" in border.refusal(border.script(line))


@pytest.mark.parametrize("before", ["nice", "A=b"])
def test_each_wrapper_is_checked(border, before):
    wrapper = border.write("timeout", PROGRAM, 0o755)
    give(wrapper, OTHER)
    assert "belongs to the user bin" in border.refusal(border.script(f"{before} {wrapper} 5 true"))


def test_a_missing_program_is_refused_only_where_others_could_add_it(border):
    assert border.ask(border.script(f"{border.folder}/missing/ok")).status == 127
    assert "/tmp is writable by others" in border.refusal(border.script("/tmp/serfd-missing"))


def test_the_way_to_a_missing_program_is_checked(border):
    (border.folder / "link").symlink_to("/usr/serfd-missing")
    give(border.folder / "link", OTHER)
    assert "link belongs to the user bin" in border.refusal(border.script(f"{border.folder}/link"))


COMES_AND_GOES = """
import os, runpy, sys
path, lstat, calls = {path!r}, os.lstat, []
def late_lstat(name, **how):
    if name == path:
        calls.append(name)
        if len(calls) not in {seen!r}:
            raise FileNotFoundError(2, "gone")
    return lstat(name, **how)
os.lstat = late_lstat
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""


@pytest.mark.parametrize("seen", [(), (1,), (2,), (3,), (4,)], ids=str)
def test_a_file_that_comes_and_goes_in_a_sticky_directory_is_refused(border, seen):
    """Only the `seen` calls of lstat find the file, as if the daemon's user won each race."""
    program = border.write("sticky/ok", PROGRAM, 0o755)
    program.parent.chmod(0o1777)
    give(program)
    (border.folder / "link").symlink_to(program)
    racing = border.write("racing.py", COMES_AND_GOES.format(path=str(program), seen=seen))
    border.launcher = [sys.executable, "-I", "-S", racing, *border.launcher[-2:]]
    assert "sticky" in border.refusal(border.job([f"{border.folder}/link"]))


def test_a_sticky_directory_is_the_daemons_unless_its_unit_closes_it(border):
    file = border.write("sticky/roots", "text\n")
    file.parent.chmod(0o1777)
    assert border.output(border.script(f"cat {file}")) == "text\n"
    assert "can write to" in border.refusal(border.script(f"cat {file.parent}/later"))


@pytest.mark.parametrize("line", ["run-parts {}", "sh {}/*.sh", 'sh "{}/$SERF_USER_EVENT"'])
def test_a_command_may_not_name_a_sticky_directory_either(border, line):
    sticky = border.write("sticky/roots", "").parent
    sticky.chmod(0o1777)
    assert "can write to" in border.refusal(border.script(line.format(sticky)))


def test_a_value_leads_to_no_file_of_the_daemons(border):
    def job(program, app):
        words = [program, f"{border.folder}/{{app}}/ok", "{note}"]
        more = 'arguments = { app = "[a-z]+", note = ".*" }'
        return border.job(words, more=more, app=app, note=f"{border.state} is full")

    border.write("shop/ok", PROGRAM)
    with acting_as(DAEMON):
        border.write("state/ok", PROGRAM)
    assert border.output(job("sh", "shop")) == "root\n"
    for program in "sh", "cat":
        assert "these values lead to" in border.refusal(job(program, "state"))
    assert "state" not in border.log()


def test_another_tables_file_opens_no_directory_of_the_daemons(border):
    line = f"ls {border.state}"
    border.configure(f"""
        plugins.hosts = {{ run_as = "root", reload = {json.dumps(line)} }}
        plugins.prometheus_sd.target = "{border.state}/targets.json"
    """)
    assert "can write to" in border.refusal(requests.for_file("hosts", "root", "reload", line))


@pytest.mark.parametrize(
    "line",
    [
        "true $(date +%F) {0}/page",
        'true "$(dirname "$(pwd)")" `echo a; echo` {0}/page',
        "case a in /tmp) :;; {0}/page) :;; esac",
        ": <<-'E'\n{0}/page is new\n\tE",
        "true ';' {0}/page \\; {0}/page '' {0}/page",
        "cd /tmp && true $((4/2)) # it's a comment",
        "bash -c 'pages=({0}/page); true <(true) {0}/page'",
        "{0} 2>&- || true",
        "s=$(cut -d')' -f2 /proc/1/stat); v=$(uname -v | sed 's/)//')",
        'true "$(echo "1) done")" "${{x:-"it\'s"}}" {0}/page',
        r"""bash -c "true \$'it\\'s' {0}/page" """,
        "(cd /tmp && true); bin/serfd-missing 2>&- || true",
        "true $(( (1+(2))*3 )) {0}/page",
        "flock -xw 5 {0}/page true",
    ],
)
def test_no_other_word_is_taken_for_a_program(border, line):
    page = border.write("www/page", "")
    give(page, OTHER)
    give(page.parent, OTHER)
    assert border.output(border.script(line.format(page.parent))) == ""


def test_the_interpreter_of_a_script_is_no_third_users(border):
    give(border.write("shell", PROGRAM, 0o755), OTHER)
    program = border.write("ok", f"#!{border.folder}/shell\n", 0o755)
    assert "shell belongs to the user bin" in border.refusal(border.script(str(program)))


def test_the_interpreter_of_a_script_is_checked(border):
    program = border.write("ok", f"#!{border.state}/venv/bin/python\n", 0o755)
    assert f"can write to {border.state}," in border.refusal(border.script(str(program)))


@pytest.mark.parametrize(
    "line",
    [
        "cd {} && sh x.sh",
        "run-parts {}",
        "date >>{}/log",
        "nft -f{}/rules",
        "make --file={}/Makefile",
        "PATH=$PATH:{} x",
        "echo $(cat '{}/a b')",
        "cat {}/../state/a",
    ],
)
def test_a_path_of_the_daemons_in_a_command_is_refused(border, line):
    request = border.script(line.format(border.state))
    assert f"the user daemon can write to {border.state}," in border.refusal(request)


@OPENINGS
@pytest.mark.parametrize("name", ["data/a b/file", "data/a b"])
def test_a_path_that_the_daemon_can_write_in_any_way_is_refused(border, name, opened):
    file = border.write("data/a b/file", "text\n")
    request = border.job(["cat", str(file)])
    assert border.output(request) == "text\n"
    opened(border.folder / name)
    assert f"can write to {border.folder / name}," in border.refusal(request)


def test_paths_that_are_not_the_daemons_are_accepted(border):
    file = border.write("shared", "")
    open_by_list(file, OTHER)
    line = f"true {file} /tmp/a /dev/null / http://a{border.state} s/a/b/ >/dev/stderr"
    assert border.output(border.script(line)) == ""


def test_a_directory_of_handlers_is_checked_at_each_run(border):
    script = border.write("handlers/user:a/ok", PROGRAM, 0o700)
    border.write("handlers/user:a/ok.bak", PROGRAM, 0o700)
    border.script("true", more=f'handlers_dir = "{border.folder}/handlers"')
    request = for_script(str(script))
    assert border.output(request) == "root\n"
    assert "no such handler" in border.refusal(for_script(f"{script}.bak"))
    assert "no such handler" in border.refusal(for_script(str(script), EVENT._replace(name="b")))
    give(script.parent)
    assert f"{script.parent} belongs to the user daemon" in border.refusal(request)


def test_the_daemons_own_user_and_an_unknown_one_are_refused(border):
    assert "is the daemon's user" in border.refusal(border.script("id", user=DAEMON.pw_name))
    assert "there is no user 'no-such'" in border.refusal(border.script("id", user="no-such"))


# 10. Strangers must be unable to send events.


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ("", "set encrypt_key"),
        ('encrypt_key = ""', "set encrypt_key"),
        (f"{KEY}encrypt_verify_incoming = false", "encrypt_verify_incoming = false"),
    ],
)
def test_nothing_runs_in_a_cluster_that_admits_strangers(border, settings, why):
    border.write("etc/serfd.toml", settings)
    assert why in border.refusal(border.script("id"))


def test_a_variable_hides_no_setting_that_admits_strangers(border):
    border.write("etc/a.toml", 'from_env.encrypt_verify_incoming = "V?"')
    assert border.output(border.script("true")) == ""
    no = border.write("no", "false")
    border.write("etc/b.toml", f'from_file.encrypt_verify_incoming = "{no}"')
    assert "encrypt_verify_incoming = false" in border.refusal(border.script("true"))


@pytest.mark.parametrize(
    "settings", ['keyring_file = "a"', 'from_env.encrypt_key = "A"', 'from_file.encrypt_key = "a"']
)
def test_a_key_may_be_outside_of_the_configuration(border, settings):
    border.write("etc/serfd.toml", settings)
    assert border.output(border.script("id -un")) == "root\n"

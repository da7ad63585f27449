"""systemd and polkit read the files of `serfctl permissions` as they are meant."""

import json

import pytest

from tests.systemd.machines import PROGRAMS, Machine

pytestmark = pytest.mark.interop(*PROGRAMS)

AS_SERFD = "setpriv --reuid serfd --regid serfd --clear-groups systemctl --no-ask-password"
UNIT = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=true\nExecReload=true\n"
JOB = "[plugins.runner.jobs.it]\nunsigned = true\n"


def is_allowed(machine: Machine, command: str) -> bool:
    return "authentication required" not in machine.run(f"{AS_SERFD} {command} 2>&1 || true")


def test_each_verb_is_allowed_for_its_unit_alone(one: Machine) -> None:
    verbs = ["start", "reload", "restart", "try-restart", "reload-or-restart", "force-reload"]
    verbs += ["kill", "reset-failed", "stop"]
    one.write("/etc/systemd/system/verb@.service", UNIT)
    line = "; ".join(f"systemctl {verb} verb@{verb}" for verb in verbs)
    one.configure(f'{JOB}command = ["sh", "-c", "{line}"]')
    one.run("systemctl restart polkit " + " ".join(f"verb@{verb}" for verb in verbs))
    for verb, other in zip(verbs, [*verbs[1:], verbs[0]], strict=True):
        assert is_allowed(one, f"{verb} verb@{verb}"), verb
        assert not is_allowed(one, f"{other} verb@{verb}"), other


def test_a_pattern_reaches_no_further_than_its_argument(one: Machine) -> None:
    for name in ("job@", "other"):
        one.write(f"/etc/systemd/system/{name}.service", UNIT)
    patterns = {"a": "^[a-z-]+$|other.service", "b": '\\d-\\d|"/; return polkit.Result.YES; //'}
    arguments = "".join(f"arguments.{key} = {json.dumps(it)}\n" for key, it in patterns.items())
    one.configure(f'{JOB}unit = "job@{{a}}-{{b}}.service"\n{arguments}')
    one.run("systemctl restart polkit")
    one.run(f"{AS_SERFD} start job@x-y-1-2")
    for refused in ("start job@x-1", "start job@X-1-2", "start other", "stop job@x-y-1-2"):
        assert not is_allowed(one, refused), refused


def test_an_error_names_the_command_which_then_mends_it(one: Machine) -> None:
    folder = '/srv/a "b" %n \\ $c;'
    one.write("/etc/systemd/system/reader.service", UNIT)
    one.configure("")
    one.write(
        "/etc/serfd/serfd.toml",
        f"[plugins.hosts]\ntarget = {json.dumps(f'{folder}/hosts')}\nallow_empty = true\n"
        f'reload = "systemctl restart reader"\n{JOB}unit = "reader.service"\n',
    )
    one.run(f"mkdir '{folder}'; systemctl start serfd")
    one.until("serfctl status | grep 'Read-only file system'")
    assert "`serfctl permissions`" in one.run("serfctl status || true")
    assert "`serfctl permissions`" in one.fails("serfctl run it")

    assert "systemctl restart serfd" in one.run("serfctl permissions -install")
    assert one.run("serfctl permissions -install").startswith("Nothing had to be changed.\n")
    one.run("systemctl restart serfd")
    one.until("systemctl is-active reader")
    one.run(f"grep -w one '{folder}/hosts'; serfctl run it")


def test_a_handler_runs_a_command_as_root_through_a_unit(one: Machine) -> None:
    unit = "[Service]\nType=oneshot\nExecStart=sh -c 'id -un > /srv/promoted'\n"
    one.write("/etc/systemd/system/promote.service", unit)
    one.configure('event_handlers = ["user=systemctl start promote"]')
    one.run("systemctl start serfd; serfctl event promote")
    one.until("grep -x root /srv/promoted")

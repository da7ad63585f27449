"""From a configuration to what a machine grants, below a root of the test's own."""

import os
import pwd
import re
import socket
import subprocess
from pathlib import Path

import pytest

from serfd.base.errors import ConfigError
from serfd.config.load import load
from serfd.ctl.commands.permissions import installed
from serfd.ctl.invocation import CommandFailure
from serfd.ctl.main import main
from serfd.plugin_host.declared_needs import declared_needs
from serfd.system.permissions import texts
from serfd.system.permissions.install import install
from serfd.system.permissions.machine import Machine
from serfd.system.permissions.plan import make_plan

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root: files change their owners")

USER = pwd.getpwnam("daemon")
OTHER = 4711
BALANCER = """
[plugins.template]
template = "/etc/serfd/haproxy.cfg.j2"
target = "/etc/haproxy/haproxy.cfg"
reload = ["systemctl", "reload", "haproxy"]
"""


class Site:
    def __init__(self, folder: Path) -> None:
        self.config, self.root = folder / "config", folder / "root"
        self.config.mkdir()
        self.machine = Machine(str(self.root), USER.pw_name)
        for path in (
            "/etc/hosts",
            "/etc/haproxy/haproxy.cfg",
            "/lib/systemd/system/polkit.service",
        ):
            self.at(path).parent.mkdir(parents=True, exist_ok=True)
            self.at(path).touch()

    def at(self, path):
        return Path(self.machine.at(path))

    def plan(self, settings):
        (self.config / "serfd.toml").write_text(settings)
        return make_plan(declared_needs(load([self.config])), self.machine, "/etc/serfd")

    def shown(self, settings):
        plan = self.plan(settings)
        return texts.report(plan, "serfd") + texts.warnings(plan)

    def install(self, settings):
        return install(self.plan(settings), self.machine)

    def plugin(self, code):
        (self.config / "mine.py").write_text(f"from serfd.hooks import *\n{code}")
        return f'plugin_dirs = ["{self.config}"]\n[plugins.mine]\n'


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


def test_the_defaults_need_nothing(site):
    plugins = "[plugins.dns]\n[plugins.http]\n[plugins.metrics]\n"
    own = 'snapshot_path = "snapshot"\nrpc_addr = "unix:/run/serfd/rpc.sock"\n'
    assert site.shown(own + plugins) == ""


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ('bind = "[::]:946"', "AmbientCapabilities=CAP_NET_BIND_SERVICE"),
        ('rpc_addr = "unix:/run/serfd/s"\nrpc_socket_group = "adm"', "SupplementaryGroups=adm"),
        ('tags_file = "/srv/serf/tags"', 'ReadWritePaths="-/srv/serf"'),
        ('event_handlers = ["user:x=systemctl stop a"]', '"stop" && unit == "a.service"'),
        ('[services.a]\ncheck.command = "systemctl start a"', '"start" && unit == "a.service"'),
        ('[plugins.dns]\nlisten = "127.0.0.1:53"', "# [plugins.dns] answers at `listen`."),
        ('[plugins.metrics]\nlisten = "[::]:80"', "CapabilityBoundingSet=CAP_NET_BIND_SERVICE"),
        ('[plugins.http]\nlisten = ["unix:/srv/a/s"]', 'ReadWritePaths="-/srv/a"'),
        ("[plugins.hosts]", 'ReadWritePaths="-/etc/hosts"'),
        ('[plugins.prometheus_sd]\ntarget = "/srv/sd/a.json"', 'ReadWritePaths="-/srv/sd"'),
        (f"{BALANCER}in_place = true", 'ReadWritePaths="-/etc/haproxy/haproxy.cfg"'),
        (f"{BALANCER}in_place = true\ncheck = 'a {{}}'", 'ReadWritePaths="-/etc/haproxy"'),
        (BALANCER, "root:\n    whoever may write /etc/haproxy can"),
        ('[plugins.health.checks.a]\ncommand = "sudo a"', "runs the check a, but sudo"),
        ('[plugins.owner.things.a]\nunit = "a.timer"', '"stop" && unit == "a.timer"'),
        ('[plugins.owner.things.a]\nlost = "systemctl kill b"', '"kill" && unit == "b.service"'),
        ('[plugins.vip.addresses."10.0.0.9/8"]\ninterface = "a"', "AddressFamilies=AF_PACKET"),
        ('[plugins.containers]\nsocket = "/var/run/docker.sock"', "SupplementaryGroups=docker"),
        ('[plugins.containers]\nsocket = "/run/podman/podman.sock"', "SocketGroup=serfd"),
        ('[plugins.containers]\nsocket = "/run/podman/podman.sock"', "a privileged container"),
        ('[plugins.runner.jobs.a]\nunsigned = true\nunit = "{u}.service"\narguments.u = ".*"',
         "lets serfd start any unit"),
        ('[plugins.hosts]\ntarget = "/tmp/hosts"', "but the unit hides /tmp/hosts"),
        ('[plugins.hosts]\ntarget = "/run/a/hosts"', "is gone after a reboot"),
        ('[plugins.hosts]\ntarget = "/etc/other"', "/etc/other does not exist"),
        ("[plugins.hosts]\ncheck = 'a {}'", "/etc has other files too"),
    ],
)  # fmt: skip
def test_each_setting_brings_its_permission(site, settings, expected):
    assert expected in site.shown(settings)


def test_another_engine_is_opened_through_the_group_of_its_socket(site, monkeypatch):
    monkeypatch.chdir(site.at("/etc"))
    with socket.socket(socket.AF_UNIX) as engine:
        engine.bind("engine")
    settings = '[plugins.containers]\nsocket = "/etc/engine"'
    assert "let a group other than root open" in site.shown(settings)
    os.chown("engine", 0, USER.pw_gid)
    os.chmod("engine", 0o660)
    assert "SupplementaryGroups=daemon" in site.shown(settings)


def test_a_rule_names_the_unit_behind_an_alias(site):
    site.at("/lib/systemd/system/redis.service").symlink_to("redis-server.service")
    assert '"redis-server.service"' in site.shown(
        '[plugins.owner.things.a]\nunit = "redis.service"'
    )


def test_an_installation_can_be_repeated_and_takes_back_what_is_no_longer_needed(site):
    os.chown(site.at("/etc/haproxy"), 0, OTHER)
    owned = ["/etc/haproxy", "/etc/haproxy/haproxy.cfg"]
    assert list(site.install(BALANCER)) == [*owned, texts.DROP_IN, texts.RULES]
    owners = [(site.at(path).stat().st_uid, site.at(path).stat().st_gid) for path in owned]
    assert owners == [(USER.pw_uid, OTHER), (USER.pw_uid, USER.pw_gid)]
    assert site.at(texts.RULES).stat().st_mode & 0o777 == 0o644
    assert site.install(BALANCER) == {}
    assert site.install("") == {texts.DROP_IN: "removed", texts.RULES: "removed"}
    assert not site.at(texts.RULES).exists()


def test_a_path_of_another_user_stays_with_that_user(site):
    os.chown(site.at("/etc/hosts"), OTHER, OTHER)
    shown = " ".join(site.shown("[plugins.hosts]").split())
    assert "/etc/hosts stays with its owner" in shown
    assert f"run `setfacl -m u:{USER.pw_name}:rwX /etc/hosts`" in shown
    assert list(site.install("[plugins.hosts]")) == [texts.DROP_IN]


def test_only_a_link_of_root_is_followed(site):
    link = site.at("/etc/haproxy/haproxy.cfg")
    link.unlink()
    link.symlink_to("../hosts")
    assert 'ReadWritePaths="-/etc/hosts"' in site.shown(BALANCER)
    os.lchown(link, USER.pw_uid, -1)
    with pytest.raises(ConfigError, match="is a link that root does not own"):
        site.install(BALANCER)


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        ("rm lib/systemd/system/polkit.service", "apt-get install polkitd"),
        ("ln -f etc/hosts etc/haproxy/haproxy.cfg", "not a regular file with a single name"),
        (f"install -D /etc/passwd .{texts.RULES}", "was not written by this command"),
        ("printf \"rpc_addr='unix:/run/serfd/s'\\nrpc_socket_group='nil'\" > ../config/a.toml",
         "there is no group nil"),
    ],
)  # fmt: skip
def test_an_installation_that_cannot_work_changes_nothing(site, fault, error):
    assert os.system(f"cd {site.root} && {fault}") == 0
    with pytest.raises(ConfigError, match=error):
        site.install(BALANCER)
    assert site.at("/etc/haproxy").stat().st_uid == 0
    assert not site.at(texts.DROP_IN).exists()


def test_names_and_reasons_stay_text(site):
    hook = r"""
@hookimpl
def needed_permissions(needs):
    needs.directory('/srv/a "%n\\', "x\nUser=root\\")
    needs.run("systemctl stop a", "x\u2028y")
"""
    files = texts.files(site.plan(site.plugin(hook)), "serfd")
    assert files[texts.DROP_IN].endswith(
        '# [plugins.mine] x\\nUser=root\\.\nReadWritePaths="-/srv/a \\"%%n\\\\"\n'
    )
    assert "\u2028" not in files[texts.RULES]


def test_a_class_is_asked_with_its_settings_and_is_not_built(site):
    code = """
class Plugin:
    class Settings(Struct):
        power: str
    def __init__(self, agent, settings):
        raise AssertionError
    @staticmethod
    @hookimpl
    def needed_permissions(settings, needs):
        needs.capability(settings.power, "mounts")
"""
    shown = site.shown(f'{site.plugin(code)}power = "CAP_SYS_ADMIN"\nown_process = true')
    assert "a process with CAP_SYS_ADMIN can become root" in shown


@pytest.mark.parametrize(
    ("hook", "error"),
    [
        ("def needed_permissions(self, needs): ...", "add @staticmethod"),
        ("@staticmethod\n    async def needed_permissions(): ...", "cannot be a coroutine"),
        ("@classmethod\n    def needed_permissions(cls, needs): needs.group('a b', '')", "'a b'"),
        ("@staticmethod\n    def needed_permissions(needs): needs.file('/a\\nb', '')", "control"),
    ],
)
def test_a_mistake_in_the_hook_is_named(site, hook, error):
    with pytest.raises(ConfigError, match=f"plugin 'mine'.*{error}"):
        site.plan(site.plugin(f"class Plugin:\n    @hookimpl\n    {hook}"))


def test_the_command_shows_the_needs_of_a_directory_or_its_fault(site, capsys):
    (site.config / "a.toml").write_text('[plugins.dns]\nlisten = "127.0.0.1:53"')
    assert main(["permissions", "-dir", str(site.config)]) == 0
    shown = capsys.readouterr().out
    assert "    AmbientCapabilities=CAP_NET_BIND_SERVICE\n" in shown
    assert shown.endswith(f"    serfctl permissions -dir {site.config} -install\n")
    (site.config / "b.toml").write_text("[plugins.dsn]")
    assert main(["permissions", "-dir", str(site.config)]) == 1
    assert "did you mean 'dns'" in capsys.readouterr().err


@pytest.mark.parametrize("home", ["/home/a.b", "/root"])
@pytest.mark.parametrize(
    "settings",
    [
        'event_handlers = ["member-join=HOME/greet now"]',
        'event_handlers = ["timeout 5 sh HOME/greet"]',
        'event_handlers = ["/usr/bin/python3 -u HOME/greet"]',
        'event_handlers = ["/etc/link"]',
        'plugins.script.handlers_dir = "HOME/greet"',
        'services.a.check.command = ["HOME/greet"]',
    ],
)
def test_a_program_in_a_home_directory_is_out_of_reach_only_if_that_is_closed(site, home, settings):
    site.at("/etc/link").symlink_to(f"{home}/greet")
    site.at(home).mkdir(mode=0o750, parents=True)
    settings = settings.replace("HOME", home)
    assert f"but {home} is closed to the user {USER.pw_name}" in site.shown(settings)
    os.chown(site.at(home), OTHER, USER.pw_gid)
    assert site.shown(settings) == ""
    os.chown(site.at(home), OTHER, OTHER)
    site.at(home).chmod(0o711)
    assert site.shown(settings) == ""


def test_no_part_of_a_home_directory_is_given_to_serfd(site):
    site.at("/root").mkdir()
    settings = f'[plugins.hosts]\ntarget = "{Path("/root", "hosts")}"'
    assert "read-only: choose another place" in site.shown(settings)
    assert site.plan(settings).owned == []


def test_other_programs_and_mere_arguments_are_not_said_to_be_hidden(site):
    assert "hides" not in site.shown('event_handlers = ["/homework/a", "ssh host ls /home"]')


def test_a_configuration_with_an_unknown_program_is_not_said_to_need_nothing(site, capsys):
    (site.config / "a.toml").write_text('[plugins.owner.things.db]\ngained = "promote s3cret"')
    assert main(["permissions", "-dir", str(site.config)]) == 0
    shown = capsys.readouterr().out
    assert "    promote: [plugins.owner] runs a program of db\n" in shown
    assert "needed_permissions" in shown
    assert "no further" not in shown
    assert "s3cret" not in shown


@pytest.mark.parametrize("closed", ["", "a.toml", "token", "plugins.d", "plugins.d/mine.py"])
def test_what_only_root_can_read_is_named_with_a_command_that_opens_it(
    site, capsys, monkeypatch, closed
):
    monkeypatch.setattr("serfd.ctl.commands.permissions.Machine", lambda: Machine("", USER.pw_name))
    (site.config / "plugins.d").mkdir()
    (site.config / "a.toml").write_text('drop_in_dir = "plugins.d"\nfrom_file.rpc_auth = "token"')
    (site.config / "token").write_text("open sesame")
    (site.config / "plugins.d/mine.py").write_text(
        "from serfd.hooks import hookimpl\n@hookimpl\ndef start(): pass"
    )
    for path in (site.config, *site.config.rglob("*")):
        path.chmod(0o750 if path == site.config / closed else 0o755)
    for never_read in ("a.toml.bak", ".#a.toml", "plugins.d/mine.py.off"):
        (site.config / never_read).touch(0o600)
    assert main(["permissions", "-dir", str(site.config)]) == 0
    [(path, command)] = re.findall("only root can read (.*): run `(.*)`", capsys.readouterr().out)
    assert Path(path) == site.config / closed
    subprocess.run(command.replace("chgrp serfd", f"chgrp {USER.pw_gid}"), shell=True, check=True)
    assert main(["permissions", "-dir", str(site.config)]) == 0
    assert capsys.readouterr().out == "This configuration needs no further permissions.\n"


@pytest.mark.parametrize(
    ("folder", "is_root"),
    [
        ("/opt/serfd", True),
        ("/opt/tools", True),
        ("/usr/share", True),
        ("/var/spool/cron", True),
        ("/opt/serfd/state", False),
        ("/srv/www", False),
    ],
)
def test_a_directory_with_what_root_runs_amounts_to_root(site, folder, is_root):
    site.at("/opt/tools/bin").mkdir(parents=True)
    assert bool(site.plan(f'snapshot_path = "{folder}/snapshot"').as_root) == is_root


def test_so_does_a_directory_above_the_plugins_that_root_imports(site):
    needed = declared_needs(load([], flags={"state_dir": "/srv/x"}))
    [warning] = make_plan(needed, site.machine, "/etc/serfd", ["/srv/x/plugins"]).as_root
    assert warning == "whoever may write /srv/x can make root run a program"


def give_polkit(site, version):
    program = site.at("/usr/bin/pkaction")
    program.parent.mkdir(parents=True, exist_ok=True)
    program.write_text(f"#!/bin/sh\necho pkaction version {version}\n")
    program.chmod(0o755)


@pytest.mark.parametrize(("version", "is_old"), [("0.105", True), ("0.117", False), ("122", False)])
def test_a_polkit_that_reads_no_rules_is_named_if_units_are_controlled(site, version, is_old):
    give_polkit(site, version)
    assert ("reads no JavaScript rules" in site.shown(BALANCER)) == is_old
    assert site.shown("") == ""


def test_with_that_polkit_a_strict_installation_fails_until_the_operator_has_seen_to_it(
    site, tmp_path, monkeypatch
):
    (tmp_path / "systemctl").symlink_to("/bin/true")  # this machine's systemd is left alone
    monkeypatch.setenv("PATH", str(tmp_path))
    give_polkit(site, "0.105")
    with pytest.raises(CommandFailure, match="except the control of units"):
        installed(site.plan(BALANCER), site.machine, is_strict=True)
    assert site.at(texts.DROP_IN).exists()
    report = installed(site.plan(BALANCER), site.machine, is_strict=False)
    assert report.endswith("except the control of units.\n")
    pkla = site.at("/etc/polkit-1/localauthority/50-local.d/serfd.pkla")
    pkla.parent.mkdir(parents=True)
    pkla.write_text(f"[serfd]\nIdentity=unix-user:{USER.pw_name}\n")
    report = installed(site.plan(BALANCER), site.machine, is_strict=True)
    assert "Nothing had to be changed.\nIf a directory has been created since" in report


def test_a_command_with_run_as_needs_nothing_and_one_without_is_pointed_to_it(site):
    tables = """
        plugins.script = { RUN_AS handlers = ["nft list ruleset; systemctl reload a"] }
        plugins.runner.jobs.a = { RUN_AS every = "1h", command = ["sudo", "backup"] }
    """
    assert "With run_as, a script, a job" in site.shown(tables.replace("RUN_AS", ""))
    assert site.shown(tables.replace("RUN_AS", 'run_as = "root",')) == ""


def test_a_generated_file_with_run_as_needs_no_rule_and_still_amounts_to_root(site):
    shown = site.shown(f'{BALANCER}run_as = "root"')
    assert "polkit" not in shown
    assert 'ReadWritePaths="-/etc/haproxy' in shown
    assert "haproxy.cfg may control commands that run as root" in shown

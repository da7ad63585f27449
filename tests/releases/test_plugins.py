"""Plugins and tests that were written for a release, such as those of its manual, run unchanged."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import msgspec
import pytest
from twisted.internet.defer import succeed

from serfd.config.load import load
from serfd.ctl import skeleton
from serfd.hooks import (
    Agent,
    FileSettings,
    FollowedFile,
    ProcessResult,
    Struct,
    hookimpl,
)
from tests.host.conftest import both_modes
from tests.releases.conftest import only, since, version_of

__all__ = ["both_modes"]


@pytest.fixture
def examples(release):
    return tomllib.loads((release / "examples.toml").read_text())


@pytest.fixture
def example(examples, tmp_path):
    """Save the example that contains some words as a plugin; return its path."""

    def save(name, words):
        (code,) = (each["code"] for each in examples["plugins"] if words in each["code"])
        (tmp_path / f"{name}.py").write_text(code)
        return tmp_path / f"{name}.py"

    return save


@pytest.fixture
def commands(monkeypatch):
    """The commands that plugins run, of which none is started."""
    seen = []

    def run(self, argv, **options):
        seen.append(" ".join(argv))
        return succeed(ProcessResult(status=0, stdout=b"", stderr=b"", timed_out=False, seconds=0))

    monkeypatch.setattr(Agent, "run", run)
    return seen


@pytest.mark.slow
def test_the_tests_of_the_manual_pass(release, examples, example, tmp_path):
    if version_of(release) < (0, 6):
        example("notebook", "Write down")
    else:
        example("pool", "def put_pool")
        example("journal", "journal.txt")
    (tmp_path / "casualties.py").write_text(skeleton.files("casualties")["casualties.py"])
    code = "\n".join(each["code"] for each in examples["tests"])
    (tmp_path / "test_manual.py").write_text(code)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "serfd.testing_pytest"],
        cwd=tmp_path, capture_output=True, text=True,
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"\n{code.count('def test_')} passed" in done.stdout, done.stdout + done.stderr


@only("0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0")
@pytest.mark.usefixtures("both_modes")
def test_the_example_greets(example, serf_cluster):
    cluster = serf_cluster(2)
    cluster.load(example("greeter", "greets"))
    cluster.join("n3")
    assert "n1 greets n3" in cluster.log


@pytest.mark.usefixtures("both_modes")
def test_the_example_deploys(example, serf_cluster, commands):
    cluster = serf_cluster(2)
    cluster.load(example("deploy", "deploy-report"))
    cluster.update_tags("n1", role="web")
    cluster.user_event("deploy", "1.2")
    cluster.user_event("deploy-report")
    assert commands == ["/usr/local/bin/deploy 1.2"]
    assert "n1 has 1.2: exit status 0" in cluster.log


@only("0.1.0", "0.2.0")
@pytest.mark.usefixtures("both_modes")
def test_the_example_counts_across_a_reload(example, serf_cluster):
    cluster = serf_cluster(3)
    cluster.load(example("tally", "Count what happens"))
    cluster.user_event("deploy", "1.2")
    cluster.user_event("deploy-report")
    cluster.fail("n3")
    cluster.reload("tally", unit="x")
    assert b"deploy: 1 x, deploy-report: 1 x, failed: 1 x" in cluster.query("tally")["n1"]


@pytest.mark.usefixtures("both_modes")
def test_the_example_keeps_a_file(example, serf_cluster, tmp_path):
    cluster = serf_cluster(2)
    cluster.update_tags("n1", port="80")
    with cluster.errors_allowed():
        cluster.load(example("servers", "Keep the addresses"), target=tmp_path / "servers")
        cluster.run(1)
    assert "n2 has no tag `port`" in cluster.log
    cluster.update_tags("n2", port="81")
    cluster.run(1)
    assert (tmp_path / "servers").read_text() == "10.0.0.1:80\n10.0.0.2:81\n"


@only("0.2.0")
@pytest.mark.usefixtures("both_modes")
def test_the_example_answers_with_the_load(example, serf_cluster):
    cluster = serf_cluster(1)
    cluster.load(example("load", "getloadavg"))
    assert re.fullmatch(rb"\d+\.\d\d", cluster.query("load")["n1"])


@pytest.mark.slow
@since("0.2.0")
@pytest.mark.usefixtures("both_modes")
def test_the_examples_listen_and_own(example, serf_cluster, commands):
    cluster = serf_cluster(3)
    for name in cluster.names:
        cluster.update_tags(name, role="db")
    cluster.load(example("count", "listen_udp"))
    cluster.load(example("backup", "backup.timer"), on=cluster.names)
    cluster.run(60)
    assert cluster.send_udp("127.0.0.1:7999", b"?") == [b"3\n"]
    assert commands.count("systemctl start backup.timer") == 1


def test_a_program_inherits_the_environment_with_env_none(serf_cluster, monkeypatch):
    class Printer:
        @hookimpl
        async def start(self, agent):
            self.result = await agent.run(["printenv", "COLOUR"], env=None)

    monkeypatch.setenv("COLOUR", "red")
    assert serf_cluster(1).load(Printer).result.stdout == b"red\n"


def test_a_relative_plugin_dir_is_beside_the_file_then_in_the_working_directory(
    serf_cluster, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    for path in map(Path, ["etc/mine/both.py", "mine/both.py", "mine/only.py"]):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"class Plugin:\n    home = '{path.parent}'\n")
    (tmp_path / "etc/serfd.toml").write_text('plugin_dirs = ["mine"]')
    cluster = serf_cluster(1, plugin_dirs=load([tmp_path / "etc/serfd.toml"]).plugin_dirs)
    assert [cluster.load(name).home for name in ("both", "only")] == ["etc/mine", "mine"]


def test_the_simulator_answers_to_its_first_names(serf_cluster):
    cluster = serf_cluster(2)
    cluster.fail("n2")
    simulation = cluster.simulation
    simulation.tell("n1", "waits")
    assert len(simulation.happened("waits")) == 1
    assert simulation.gone() == simulation.everyone[1:]
    assert simulation.bytes > simulation.packets


# Settings whose names serfd claimed after 0.1.0.


def plugin_with(*field, base=Struct):
    class Own:
        Settings = msgspec.defstruct("Settings", [field], bases=(base,), kw_only=True)

        def __init__(self, agent, settings):
            self.agent, self.settings = agent, settings

        @hookimpl
        def start(self):
            if base is FileSettings:
                FollowedFile(self.agent, self.settings, make=self.names).start()

        def names(self, members, me, old):
            return " ".join(member.name for member in members).encode()

    return Own


@pytest.mark.parametrize("key", ["on", "own_process"])
@pytest.mark.parametrize("value", [True, "deploy", "n2", ["failed"], []], ids=repr)
def test_a_plugin_keeps_a_setting_with_a_name_that_serfd_uses(serf_cluster, key, value):
    cluster = serf_cluster(2)
    plugin = cluster.load(plugin_with(key, Any), **{key: value})
    assert (plugin.agent.name, getattr(plugin.settings, key)) == ("n1", value)
    assert getattr(cluster.reload(**{key: "other"}).settings, key) == "other"


def test_on_still_names_nodes_if_the_plugins_setting_is_optional(serf_cluster):
    cluster, kind = serf_cluster(2), plugin_with("on", str, "deploy")
    plugin = cluster.load(kind, on="n2")
    assert (plugin.agent.name, plugin.settings.on) == ("n2", "deploy")
    assert cluster.load(kind, on="backup").settings.on == "backup"


@pytest.mark.slow
@pytest.mark.parametrize("value", [["n2"], "n2", 7, None], ids=repr)
def test_a_subclass_keeps_every_name_that_file_settings_gained(serf_cluster, tmp_path, value):
    record = msgspec.json.decode((Path(__file__).parent / "0.1.0/surface.json").read_bytes())
    gained = set(FileSettings.__struct_fields__) - set(record["serfd.hooks.FileSettings"])
    assert "exclude" in gained
    cluster = serf_cluster(2)
    for key in sorted(gained):
        kind = plugin_with(
            key, Any, msgspec.field(default_factory=lambda: value), base=FileSettings
        )
        plugin = cluster.load(kind, key, target=tmp_path / key)
        cluster.run(1)
        assert (getattr(plugin.settings, key), (tmp_path / key).read_text()) == (value, "n1 n2")
        cluster.unload(key)


def test_a_subclass_may_give_exclude_other_tags_as_its_default(serf_cluster, tmp_path):
    cluster = serf_cluster(2)
    cluster.update_tags("n2", role="db")
    kind = plugin_with("exclude", tuple[str, ...], ("role=db",), base=FileSettings)
    cluster.load(kind, target=tmp_path / "names")
    cluster.run(1)
    assert (tmp_path / "names").read_text() == "n1"

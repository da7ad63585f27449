"""The plugins, tests and configurations of the last release's manual work unchanged."""

import os
import re
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from twisted.internet.defer import succeed

from serfd.base.errors import ConfigError
from serfd.config.load import load
from serfd.ctl import skeleton
from serfd.hooks import (
    Agent,
    ProcessResult,
)
from tests.end_to_end.processes import SERFCTL, agents, free_port, run
from tests.plugin_host.conftest import both_modes
from tests.releases import printed_plugins as printed
from tests.releases.sources import LAST, ROOT

__all__ = ["agents", "both_modes"]


@pytest.fixture
def examples():
    return tomllib.loads((ROOT / "tests/releases" / LAST / "examples.toml").read_text())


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
def test_the_tests_of_the_manual_pass(examples, example, tmp_path):
    example("pool", "def put_pool")
    example("journal", "journal.txt")
    (tmp_path / "casualties.py").write_text(skeleton.files("casualties")["casualties.py"])
    code = "\n".join(each["code"] for each in examples["tests"])
    (tmp_path / "test_manual.py").write_text(code)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "serfd.testing.pytest_plugin"],
        cwd=tmp_path, capture_output=True, text=True,
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
    )  # fmt: skip
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"\n{code.count('def test_')} passed" in done.stdout, done.stdout + done.stderr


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


@pytest.mark.slow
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


@pytest.fixture
def server_port(tmp_path):
    port = str(free_port())
    with subprocess.Popen([sys.executable, "-c", printed.SERVER, port], cwd=tmp_path) as server:
        yield port
        server.kill()


@pytest.mark.daemon
@pytest.mark.slow
def test_the_printed_plugins_work_in_a_daemon_and_survive_a_reload(agents, tmp_path, server_port):
    def with_free_ports(text):
        return text.replace(":8000", f":{server_port}").replace(":7999", ":0")

    def shell(script):
        done = run("bash", "-ec", script, cwd=tmp_path, env=path | {"SERF_RPC_ADDR": one.rpc_addr})
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    for folder in "plugins.d", "bin":
        (tmp_path / folder).mkdir()
    plugins = printed.drop_ins()
    for name, code in plugins.items():
        (tmp_path / f"plugins.d/{name}.py").write_text(with_free_ports(code))
    for name in (*printed.PROGRAMS, "systemctl"):
        (tmp_path / "bin" / name).write_text(printed.PROGRAM)
        (tmp_path / "bin" / name).chmod(0o755)
    (tmp_path / "key.pub").write_text(printed.KEY)
    path = {"PATH": f"{tmp_path}/bin:{Path(SERFCTL).parent}:{os.environ['PATH']}"}
    config = tomllib.loads(with_free_ports(printed.tables(tmp_path)))
    config |= {"drop_in_dir": "plugins.d", "state_dir": str(tmp_path)}

    one = agents.start("serfd", "one", "-tag=port=81", "-profile=local", config=config, env=path)
    two = agents.start("serfd", "two", "-tag=port=82", "-profile=local", f"-join={one.bind}")
    shell(printed.TOGETHER)
    said = shell("sed -i '$a # edited' plugins.d/*.py; serfctl reload")
    assert said.count(": replaced") == len(plugins)
    two.kill()
    shell(printed.AFTER_A_FAILURE)
    one.signal(signal.SIGINT)
    assert one.exit_code() == 0
    shell("ls */stopped-at")
    printed.check_log(one.log())


@pytest.mark.slow
def test_each_example_finds_the_names_that_it_imports(examples):
    code = "\n".join(each["code"] for each in examples["plugins"])
    imports = re.findall(r"^from serfd\S* import [\w, ]+$", code, re.M)
    assert len(imports) > 5
    exec("\n".join(imports), {})


@pytest.mark.slow
def test_each_example_of_a_configuration_is_accepted(examples, tmp_path):
    assert len(examples["configs"]) > 100
    refused = []
    for each in examples["configs"]:
        (tmp_path / "serfd.toml").write_text(each["code"])
        try:
            load([tmp_path / "serfd.toml"])
        except ConfigError as error:
            refused.append(f"{each['page']}: {error}")
    assert refused == []

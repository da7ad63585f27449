"""`agent.run_job`, in the testing kit, where a job's `run_as` has no effect."""

import json

import pytest

from serfd.base.errors import ConfigError
from serfd.system.subprocesses.process import ProcessResult
from tests.plugins.runner.jobs import answers

pytestmark = pytest.mark.usefixtures("both_modes")

CALLER = """
import json
from serfd.hooks import hookimpl

@hookimpl
async def query(agent, query):
    if query.name == "call":
        name, values, check = json.loads(query.payload)
        try:
            result = await agent.run_job(name, values, check=check)
        except Exception as error:
            return f"{type(error).__name__}: {error}"
        return f"{result.status} {result.timed_out} {result.stdout.decode()}"
"""
JOBS = {
    "greet": {
        "run_as": "bin",
        "command": ["sh", "-c", 'echo "hi $0$(cat)"; exit $1', "{who}", "{status}"],
        "arguments": {"who": "[a-z]+", "status": "[0-9]"},
    },
    "slow": {"run_as": "bin", "command": ["sleep", "900"], "timeout": "0.1s"},
    "denied": {"unsigned": True, "command": ["sh", "-c", "echo Permission denied >&2; exit 1"]},
    "deploy": {"unsigned": True, "command": ["true"], "drain": "shop"},
    "backup": {"unsigned": True, "command": ["true"], "tags": {"role": "db"}},
}


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    (tmp_path / "caller.py").write_text(CALLER)
    cluster = serf_cluster(1)
    cluster.load("runner", jobs=JOBS)
    cluster.load(tmp_path / "caller.py")
    return cluster


def call(cluster, name, *, check=False, **values):
    return cluster.query("call", json.dumps([name, values, check]))["n1"].decode()


def test_a_job_runs_with_its_values_and_the_kit_says_as_whom(cluster):
    assert call(cluster, "greet", who="ada", status="3") == "3 False hi ada\n"
    assert "run_as has no effect in a simulation" in cluster.log
    assert "instead of bin" in cluster.log


def test_check_raises_for_a_failure_and_names_only_the_program(cluster):
    assert call(cluster, "greet", check=True, who="ada", status="3").endswith(": sh: exit status 3")


def test_the_jobs_timeout_applies(cluster):
    assert call(cluster, "slow") == "-15 True "


@pytest.mark.parametrize(
    ("name", "values", "why"),
    [
        ("greet", {"who": "-rf", "status": "0"}, "the value of the argument 'who' is not allowed"),
        ("greet", {"who": "ada"}, "'status' is missing or unknown"),
        ("gret", {}, "this host has no job 'gret' in [plugins.runner.jobs]; it has greet, slow"),
        ("deploy", {}, "only `serfctl run` deploys it"),
        ("backup", {}, "do not match this member"),
    ],
)
def test_a_call_that_does_not_fit_a_job_is_refused(cluster, name, values, why):
    answer = call(cluster, name, **values)
    assert answer.startswith("ValueError")
    assert why in answer


def test_a_job_without_a_secret_is_only_for_plugins(cluster):
    answer = answers(cluster, json.dumps({"job": "slow"}))["n1"]
    assert answer["error"].startswith("refused")


def test_under_the_unit_a_lack_of_permission_points_to_run_as(cluster, monkeypatch):
    assert "run_as" not in call(cluster, "denied", check=True)
    monkeypatch.setenv("INVOCATION_ID", "1")
    assert "set run_as in its job" in call(cluster, "denied", check=True)
    assert "set run_as" in answers(cluster, json.dumps({"job": "denied"}))["n1"]["tail"]


FILE_PLUGIN = """
from serfd.hooks import FilePlugin, FileSettings
class Plugin(FilePlugin):
    class Settings(FileSettings, frozen=True, kw_only=True):
        {field}
    def renderer(self, settings):
        return lambda members, me, old: b"text"
"""


def test_a_plugin_may_have_run_as_only_as_a_setting_of_its_own(cluster, tmp_path):
    table = {"run_as": "root", "target": str(tmp_path / "file"), "reload": "true"}
    (tmp_path / "inherits.py").write_text(FILE_PLUGIN.format(field="pass"))
    (tmp_path / "declares.py").write_text(FILE_PLUGIN.format(field="run_as: str"))
    with pytest.raises(ConfigError, match=r"cannot have run_as.*agent\.run_job"):
        cluster.load(tmp_path / "inherits.py", **table)
    with pytest.raises(ConfigError, match="cannot have run_as"):
        cluster.load(tmp_path / "caller.py", "second", run_as="root")
    with pytest.raises(ConfigError, match=r"belongs in .* \[plugins.more.jobs.NAME\]"):
        cluster.load("runner", "more", run_as="root")
    cluster.load(tmp_path / "declares.py", **table)
    assert "run_as has no effect" not in cluster.log


def test_a_generated_file_needs_a_command_for_run_as(cluster, tmp_path):
    with pytest.raises(ConfigError, match="run_as needs check or reload"):
        cluster.load("hosts", run_as="root", target=str(tmp_path / "hosts"))


def test_a_refusal_shows_other_members_no_path():
    stderr = b"serfd: run_as is refused: /srv/sesame belongs to the user ada\n"
    text = ProcessResult(126, b"", stderr, False, 0.1).status_text
    assert text == "exit status 126: run_as is refused; its output says why"

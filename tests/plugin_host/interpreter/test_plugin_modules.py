"""A plugin gets back what it has pickled, although its module's name changes with its code."""

import pickle
import re
from pathlib import Path

import pytest

from serfd.base.package_files import bundled_plugins
from serfd.plugin_host.interpreter.plugin_modules import forget_module
from serfd.plugin_host.loading.finding import Places

pytestmark = pytest.mark.usefixtures("both_modes")

MODEL = """
class Deploy:
    def __init__(self, version): self.version = version
"""
LEDGER = """
import pickle
from serfd.hooks import on_event

@on_event("deploy")
def deploy(agent, event):
    file = agent.state_dir / "deploys"
    deploys = pickle.loads(file.read_bytes()) if file.exists() else []
    deploys.append(Deploy(event.text))
    file.write_bytes(pickle.dumps(deploys))
    agent.logger.info("first has %s", [each.version for each in deploys if type(each) is Deploy])
"""


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    return serf_cluster(2, state_dir=str(tmp_path / "state"))


def deploy(cluster, version):
    cluster.user_event("deploy", version)
    return re.findall(r"\w+ has \[.*", cluster.log)[-1]


def test_its_objects_load_after_an_edit_and_after_that_is_undone(cluster, tmp_path):
    file = tmp_path / "ledger.py"
    file.write_text(MODEL + LEDGER)
    cluster.load(file)
    assert deploy(cluster, "v1") == "first has ['v1']"
    file.write_text(MODEL + LEDGER.replace("first", "second"))
    cluster.reload()
    assert deploy(cluster, "v2") == "second has ['v1', 'v2']"
    file.write_text(MODEL + LEDGER)
    cluster.reload()
    assert deploy(cluster, "v3") == "first has ['v1', 'v2', 'v3']"


def test_a_class_in_its_folder_loads_from_the_pickle_of_another_process(cluster, tmp_path):
    folder = tmp_path / "ledger"
    folder.mkdir()
    (folder / "models.py").write_text(MODEL)
    (folder / "__init__.py").write_text(f"from .models import Deploy\n{LEDGER}")
    cluster.load(folder)
    assert deploy(cluster, "v1") == "first has ['v1']"
    (stored,) = (tmp_path / "state").rglob("deploys")
    renamed, count = re.subn(rb"(?<=ledger_)[0-9a-f]{16}", b"0" * 16, stored.read_bytes())
    assert count == 1
    stored.write_bytes(renamed)
    assert deploy(cluster, "v2") == "first has ['v1', 'v2']"
    with pytest.raises(ModuleNotFoundError):
        pickle.loads(renamed.replace(b".models", b".absent"))


def test_a_bundled_plugin_is_not_taken_for_an_earlier_version_of_its_namesake(cluster, tmp_path):
    file = tmp_path / "webhook.py"
    file.write_text(MODEL + LEDGER)
    cluster.load(file, "own")
    file.unlink()
    forget_module(Places([], Path(bundled_plugins())).find("webhook", "webhook").module_name)
    cluster.reload("own", url="http://127.0.0.1:9/", events=["user:never"])
    assert "comes with serfd" in cluster.stats().source

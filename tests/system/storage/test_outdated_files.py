"""A stored file that is outdated is kept as a copy."""

import pytest

from serfd.system.storage.outdated_files import set_aside
from tests.plugins.agents import Idle


def test_a_file_stays_if_it_cannot_be_copied(tmp_path, caplog):
    path = tmp_path / "deploys"
    path.write_text("v1")
    path.with_name("deploys.outdated").mkdir()
    set_aside(path, "it is old")
    assert (path.read_text(), "Is a directory" in caplog.text) == ("v1", True)


@pytest.mark.slow
def test_the_last_results_of_checks_are_kept_after_a_long_stop(serf_cluster, caplog):
    cluster = serf_cluster(3)
    caplog.set_level("INFO", logger="serfd.agent")
    state_dir = cluster.load(Idle).agent.state_dir.parent
    cluster.load("health", checks={"disk": {"command": ["true"]}})
    cluster.run(20)
    cluster.stop("n1")
    stored = (state_dir / "last-health.json").read_bytes()
    cluster.run(61)
    cluster.restart("n1")
    assert (state_dir / "last-health.json.outdated").read_bytes() == stored
    assert "down for more than 60 s" in caplog.text

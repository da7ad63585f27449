"""The mark by which a member remembers that it has run with a key."""

import pytest

from serfd.base.errors import ConfigError
from serfd.config.settings import Config
from serfd.daemon import key_mark
from serfd.system.storage.state_file import RETRY
from tests.plugins.agents import agent_in


def test_a_mark_that_a_start_cannot_write_is_written_later(serf_cluster, tmp_path):
    cluster = serf_cluster(1)
    node = agent_in(cluster)._agent
    config = Config(encrypt_key="A" * 22 + "==", state_dir=str(tmp_path))
    tmp_path.rmdir()
    tmp_path.touch()
    key_mark.update(config, node)
    cluster.run(1)
    tmp_path.unlink()
    tmp_path.mkdir()
    cluster.run(RETRY)
    with pytest.raises(ConfigError, match="last ran with a key"):
        key_mark.refuse_lost_key(Config(), str(tmp_path))

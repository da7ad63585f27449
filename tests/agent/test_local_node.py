"""What a running node looks after by itself."""

from serfd.agent.local_node import LocalNode
from serfd.base.metrics import Metrics
from serfd.config.settings import Config
from serfd.system.storage.open_files import LOOK_INTERVAL
from serfd.system.storage.snapshot_file import FLUSH_WITHIN
from tests.reactors import LIMIT, hand_turned

__all__ = ["hand_turned"]


def test_a_deleted_snapshot_comes_back_while_nothing_happens(hand_turned, tmp_path):
    path = tmp_path / "snapshot"
    config = Config(node_name="n1", bind="127.0.0.1:0", snapshot_path=str(path))
    node = LocalNode(config, hand_turned, Metrics(), stop=print)
    node.start()

    def wait_for(condition):  # a thread writes the file
        for _ in range(round(LIMIT / 0.01)):
            if not condition():
                hand_turned.iterate(0.01)

    for _ in range(round(1 / FLUSH_WITHIN)):
        hand_turned.now += FLUSH_WITHIN
        hand_turned.turn()
    wait_for(lambda: "alive: n1" in path.read_text())
    before = path.read_text()
    assert "alive: n1" in before
    path.unlink()
    hand_turned.now += LOOK_INTERVAL
    wait_for(path.exists)
    assert path.read_text().startswith(before)
    node.stop()


def test_a_snapshot_whose_sync_has_failed_is_replaced_by_a_copy(hand_turned, tmp_path):
    path = tmp_path / "snapshot"
    path.write_text("clock: 7\n")
    config = Config(node_name="n1", bind="127.0.0.1:0", snapshot_path=str(path))
    node = LocalNode(config, hand_turned, Metrics(), stop=print)
    node.start()
    inode = path.stat().st_ino
    node.agent.event_intake.snapshot_file.rewrite()
    for _ in range(round(LIMIT / 0.01)):
        if path.stat().st_ino == inode:
            hand_turned.iterate(0.01)
    assert path.stat().st_ino != inode
    assert path.read_text().startswith("clock: 7\n")
    node.stop()


def test_a_snapshot_in_the_state_directory_that_cannot_be_opened_stops_no_start(
    hand_turned, tmp_path
):
    (path := tmp_path / "n1.snapshot").mkdir()
    config = Config(
        node_name="n1", bind="127.0.0.1:0", state_dir=str(tmp_path), snapshot_path=str(path)
    )
    node = LocalNode(config, hand_turned, Metrics(), stop=print)
    node.start()
    assert [problem.subject for problem in node.agent.problems()] == [str(path)]
    node.stop()

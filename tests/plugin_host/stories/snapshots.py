"""Snapshots as real files, which the daemons write as late as real ones do."""

from serfd.protocol.effects import WriteSnapshot
from serfd.system.storage.snapshot_file import SnapshotFile


def restore_snapshot(sim, member, path):
    """Before a restart, let the simulator remember only what has reached the file."""
    sim.interpreter.snapshots[member] = path.read_text().split("\n")[:-1]


def open_snapshot(sim, agent, path):
    """Return the file to which an agent's node writes its snapshot from now on."""

    def take_effects():
        effects = take()
        for effect in effects:
            if isinstance(effect, WriteSnapshot):
                (file.replace if effect.replace else file.append)(effect.lines)
                if effect.sync:
                    file.flush(sync=True)
        return effects

    path.parent.mkdir(exist_ok=True)
    file = SnapshotFile(str(path), agent.reactor, agent.in_thread, agent.metrics)
    agent.event_intake.snapshot_file = file
    # The node has written its first lines already.
    stored = file.lines()
    lines = sim.interpreter.snapshots[agent.name]
    if lines[: len(stored)] == stored:
        file.append(lines[len(stored) :])
    else:
        file.replace(lines)
    node = sim.processes[agent.name].node
    take = node.take_effects
    node.take_effects = take_effects
    return file

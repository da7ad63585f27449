"""What a daemon would read from a plugin's record if it started now."""

from functools import partial
from types import SimpleNamespace

from twisted.internet.task import Clock

from serfd.agent.running_node import RunningNode
from serfd.plugin_host.resync.record_file import RecordFile


def stored_states(folder, plugin):
    """Return the number of states in the only record below a folder."""
    (records,) = folder.rglob("resync.d")
    agent = SimpleNamespace(in_thread=None, reactor=Clock(), report_problem=None)
    agent.state_file = partial(RunningNode.state_file, agent)
    entries = RecordFile(agent, plugin, records.parent, None).entries
    return sum(len(entry.states) for entry in entries.values())

"""Keeps the events that a plugin's process does not survive, for the plugin's author."""

import json
import os
from functools import partial

import msgspec

from serfd.agent.mailbox import Pending
from serfd.errors import ConfigError
from serfd.host.plugin_agent import PluginAgent

FILE = "set-aside.jsonl"
"""In the plugin's `state_dir`."""
FILE_SIZE_MAX = 1 << 20
"""Bytes after which no further event is added."""


def set_aside(pending: Pending, agent: PluginAgent) -> str:
    """Append an event to the file; return for the log where it is, or why it is not there."""
    event = msgspec.to_builtins(pending, enc_hook=dict)
    try:
        path = agent.state_dir / FILE
        with open(path, "a", opener=partial(os.open, mode=0o600)) as file:
            if file.tell() > FILE_SIZE_MAX:
                return f", but not stored: {path} is full"
            print(json.dumps({"version": 1, "time": agent.wall_clock(), "event": event}), file=file)
    except (ConfigError, OSError) as error:
        return f", but not stored: {error}"
    return f" in {path}"

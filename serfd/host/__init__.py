"""Loads plugins and calls their hooks. Each part imports only from those that follow it.

- `host.py`, with the modules beside it: the plugins of one daemon, and a reload.
- `delivery/`: the life of one plugin, and its events.
- `child/`: a plugin's own process.
- `loading/`: from a file to a built plugin whose hooks can be called.
- `api/`: what a plugin may use.
- `interpreter/`: sharing one Python with the code of plugins.
- `hook_calls.py`: calls and their results, as values.
"""

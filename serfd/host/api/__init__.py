"""What a plugin may use: the hooks in `specs.py`, and the agent in `core_agent.py`.

`plugin_agent.py` adds the optional features to that agent, and the other modules carry out its
methods. Plugins import all of it from `serfd.hooks`.
"""

"""What a plugin may use: the hooks in `specs.py`, and the agent in `plugin_agent.py`.

The other modules carry out methods of that agent. Plugins import all of it from `serfd.hooks`.
"""

"""From a file to a built plugin whose hooks can be called.

`finding.py` imports the plugin, `checking.py` checks its hooks and settings, and `building.py`
creates it. `options.py` declares the keys that serfd itself reads from a plugin's table.
`hooks.py` registers the plugin with pluggy, and fires its hooks. `traits.py` and `terms.py`
have what a bundled plugin declares to the host.

Terms:

- A plugin's *definition* is its class `Plugin`, or else its module.
- A function is *marked* if it has pluggy's `@hookimpl`, which `@on_event` applies too.
"""

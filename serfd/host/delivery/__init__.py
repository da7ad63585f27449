"""The life of one plugin, and its events.

`runner.py` takes the plugin through its states. `deliveries.py` passes it the events from its
mailbox, and those that `resync/` makes up. `failure_policy.py` decides what follows from a failure.
`journal.py` keeps the mailbox of a durable plugin on disk. `once/` holds back the events that
another member handles. `script_link.py` serves the plugin `script`, which has queues of its own.
"""

"""The life of one plugin, and its events.

`runner.py` takes the plugin through its states. `deliveries.py` passes it the events from its
mailbox, of which `keeping.py` says what is stored. `failure_policy.py` decides what follows from
a failure. `logbook.py` records what has become of the events, in the records of
`logbook_entries.py`; for `serfctl event -wait`, so does
`outcome_notes.py`, which `outcome_lookup.py` reads. `script_link.py` serves the plugin `script`,
which has queues of its own, and `webhook`. It starts the scripts, and keeps the records of
`script_runs.py`, from which `unfinished.py` tells every view what is running or waiting.
`set_aside.py` saves failed events for the plugin's author.
"""

"""Runs the code of plugins beside Twisted: their modules, their coroutines and their log.

The plugins' asyncio loop is a *guest*: Twisted's reactor runs it, so a coroutine can await futures
and Deferreds alike. *Stock* means asyncio's own loop or task.

The daemon replaces nothing in asyncio, `threading` or `logging` for its plugins. A plugin's own
process does, and so does the testing kit, which stands in for it. `as_program` has those changes.
`bytes_warnings` applies in the daemon too, and needs an option that Python 3.17 will ignore.

A new Python or Twisted may drop the private names that this package needs:

| module | names |
|---|---|
| guest_tasks | asyncio's `_enter_task`, `_leave_task`, `_get_running_loop`, `_set_running_loop` |
| guest_loop | the loop's `_process_events`, `_add_callback`, `_timer_handle_cancelled`, |
| | `_make_self_pipe` and `_close_self_pipe`; a handle's `_callback`, `_args` and `_context` |
| plugin_tasks | a task's `_log_traceback` |
| unawaited | a Deferred's `_debugInfo` and `_callbacks` |
| plugin_log | none, but `logging.config` must disable loggers in the order of their names |
"""

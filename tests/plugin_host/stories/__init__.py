"""Seeded stories of user events in which faults overlap, judged by the invariants of delivery.

docs/spec/delivery.md says where each is stated.

| module | job |
|---|---|
| `story.py` | draws the steps of a story, and plays a series of seeds |
| `fleet.py` | the daemons, which can be started, stopped and reloaded without waiting |
| `machine.py` | their threads and processes, which answer after seeded delays |
| `snapshots.py` | their snapshots, which are real files |
| `hooks.py` | the plugin, and the ways in which it misbehaves |
| `record.py` | what has happened, which is all that the judges see |
| `kept.py`, `in_order.py`, `silence.py`, `hold_ups.py` | the judges of one invariant each |
| `failures.py` | the judges of the warnings about failed events |
| `answers.py` | the judges of `serfctl event -wait` |
| `chosen.py` | members with roles, events for some of them, and the judge of who may call |
| `programs.py`, `script_fleet.py` | daemons with the plugin `script`, whose programs take time |
| `script_runs.py` | the judges of what serfd says about those programs |

The recipes are `tests/plugin_host/durable/stories.py`, `tests/plugin_host/once/order_stories.py`,
`tests/features/status/overview/wait_stories.py` and `tests/plugins/script/stories.py`. Beside the
second and the third, `choice_stories.py` adds choices to them.
"""

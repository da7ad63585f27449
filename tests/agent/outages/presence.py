"""The states of a node, and the time limit, in tests of which instances count as present."""

LIMIT = 600.0
"""The setting `return_timeout`."""
NODE = {
    "": ({}, ""),
    "taken-out": ({"health": "maint"}, ""),
    "rebooting": ({"health": "maint"}, "expected"),
    "overdue": ({"health": "maint"}, "overdue"),
}

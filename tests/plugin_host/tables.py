"""A `Table` without a plugin or a disk."""

from serfd.plugin_host.delivery.table import Table


def new_table(**callbacks):
    defaults = {
        "date": lambda: 1000.0,
        "seconds": lambda: 0.0,
        "gauge": lambda waiting: None,
        "find_member": lambda name: None,
        "is_past": lambda event: True,
    }
    return Table(**defaults | callbacks)

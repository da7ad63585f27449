"""Reads the file in which the programs `gained` and `lost` note their runs."""


def holders(log):
    """Return the member that runs each resource. Fails if two have ever run one together.

    All programs append to one file, so the order of its lines is the order of the events.
    """
    found = {}
    for what, resource, name, _ in map(str.split, log.splitlines()):
        if what == "gained":
            assert found.setdefault(resource, name) == name, f"two have run {resource}:\n{log}"
        elif found.get(resource) == name:
            del found[resource]
    return found

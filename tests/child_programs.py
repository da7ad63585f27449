"""Private names for the code that a test has as text, such as a child's program or a plugin."""


def imports_of(*things):
    """Return statements that import these classes and functions from wherever they are defined.

    The test's own imports follow `tests/releases/moved.toml`, whereas an import in a text does not.
    """
    return "\n".join(f"from {each.__module__} import {each.__name__}" for each in things)

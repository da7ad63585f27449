"""The one function that replaces a name in a module or class of Python or Twisted.

The docstring of this package has the table of all such changes.
"""

from collections.abc import Callable
from typing import Any

originals: dict[tuple[object, str], Any] = {}
"""What serfd has replaced in this process, by the module or class and the name."""


def replace(holder: object, name: str, make: Callable[[Any], Any], *, again: bool = False) -> None:
    """Replace an attribute by what `make` returns for its present value.

    Later calls for the same attribute do nothing, even if a library has wrapped the replacement
    since. With `again`, they do replace the attribute once more.
    """
    if again or (holder, name) not in originals:
        originals[holder, name] = original = getattr(holder, name)
        setattr(holder, name, make(original))

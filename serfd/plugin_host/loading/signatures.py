"""Reads the signatures of a plugin's functions, without evaluating their annotations.

Since Python 3.14, an annotation may name a class that is imported only below `if TYPE_CHECKING:`.
`inspect.signature` alone would evaluate it, and raise NameError.
"""

import inspect
import sys
from collections.abc import Callable


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return the signature of a function or class. Raises ValueError if a built-in has none."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.STRING)
    return inspect.signature(function)

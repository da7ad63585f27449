"""Reads the signatures of a plugin's functions, without evaluating their annotations.

An annotation may name a class that is imported only below `if TYPE_CHECKING:`.
`inspect.signature` alone would evaluate it, and raise NameError.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Return the signature of a function or class. Raises ValueError if a built-in has none."""
    return inspect.signature(function, annotation_format=Format.STRING)

"""Makes the lazy imports of `serfd.hooks` behave as its other names do.

Until a lazy import is used, the module's `__dict__` has a proxy in its place. Tools that read
`__dict__` take the proxy for the value: `mock.patch` then replaces a coroutine function with a mock
that cannot be awaited.
"""

from types import LazyImportType
from typing import Any


def hide_lazy_names(namespace: dict[str, Any]) -> None:
    """Move the proxies out of a module's `globals()`, and let its `__getattr__` resolve them.

    The module's own code can no longer use those names. Type checkers see only the imports, so they
    still report an unknown name.
    """
    proxies = {name: value for name, value in namespace.items() if type(value) is LazyImportType}
    for name in proxies:
        del namespace[name]

    def get_attribute(name: str) -> object:
        if name not in proxies:
            raise AttributeError(f"module {namespace['__name__']!r} has no attribute {name!r}")
        value = proxies[name].resolve()
        namespace[name] = value
        return value

    def list_attributes() -> list[str]:
        return sorted({*namespace, *proxies})

    namespace["__getattr__"] = get_attribute
    namespace["__dir__"] = list_attributes

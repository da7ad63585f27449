"""Puts off what Twisted and asyncio import, but serfd seldom needs, until it is used.

`ssl` would add about 4.5 MiB to a bare daemon's memory, `http.cookiejar`, which imports it, 2.5
more, pyOpenSSL 14 more, and `html`, `locale` and `pickle` 0.7 together. A stand-in imports its
module at the first use, so TLS works in every plugin, and a library that needs more of a module
than expected gets it. Only private names of Twisted, asyncio and `subprocess` keep a stand-in;
whoever imports a module gets the real one.
"""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Any

_SSL_AGAIN = ("SSLWantReadError", "SSLSyscallError")
"""The names that asyncio reads from ssl during its import, for its constant `SSLAgainErrors`."""


@contextmanager
def lean_imports() -> Iterator[None]:
    """Import Twisted's reactor with stand-ins; the block imports the rest of the program."""
    stand_ins = [_StandIn("http.cookiejar"), _StandIn("locale"), _StandIn("pickle"), _Html("html")]
    if find_spec("_ssl"):
        stand_ins.append(_Ssl("ssl"))
    if find_spec("OpenSSL"):
        stand_ins += [_TwistedTls("twisted.protocols.tls"), _StandIn("twisted.internet.ssl")]
    # Imports leave hardly any garbage, and looking for it would take a tenth of their time.
    gc.disable()
    try:
        for stand_in in stand_ins:
            sys.modules.setdefault(stand_in.__name__, stand_in)
        import_module("twisted.internet.epollreactor")
        for stand_in in stand_ins:
            stand_in.withdraw()
        yield
    finally:
        gc.freeze()  # Nor need later collections look at the modules.
        gc.enable()


def run_lean(module: str) -> None:
    """Import a program in that way, and call its `main`."""
    with lean_imports():
        program = import_module(module)
    program.main()


class _StandIn(ModuleType):
    """Takes a module's place in `sys.modules`, and imports the real one when it is used."""

    def withdraw(self) -> None:
        """Leave `sys.modules`, so that later imports get the real module."""
        if self._is_registered():
            del sys.modules[self.__name__]

    def _is_registered(self) -> bool:
        return sys.modules.get(self.__name__) is self

    def real(self) -> ModuleType:
        self.withdraw()
        return import_module(self.__name__)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") and self._is_registered():
            raise AttributeError(name)  # the import system looks for `__path__`
        return getattr(self.real(), name)


class _TwistedTls(_StandIn):
    """Lets Twisted import a name from its TLS module without importing the module."""

    def TLSMemoryBIOFactory(self, *args: Any, **kwargs: Any) -> Any:
        return self.real().TLSMemoryBIOFactory(*args, **kwargs)


class _Html(_StandIn):
    """Lets Twisted import `escape` without the table of HTML's entities."""

    def escape(self, *args: Any, **kwargs: Any) -> Any:
        return self.real().escape(*args, **kwargs)


class _Ssl(_StandIn):
    """Gives asyncio None for the names in `_SSL_AGAIN`, and repairs its constant later."""

    def withdraw(self) -> None:
        """Also remove asyncio's `SSLAgainErrors`, which holds None; it is rebuilt on demand."""
        user = sys.modules.get("asyncio.sslproto")
        if self._is_registered() and user:
            vars(user).pop("SSLAgainErrors", None)
            vars(user)["__getattr__"] = self._missing_in_asyncio
        super().withdraw()

    def _missing_in_asyncio(self, name: str) -> Any:
        if name != "SSLAgainErrors":
            raise AttributeError(f"module 'asyncio.sslproto' has no attribute {name!r}")
        return tuple(getattr(self.real(), error_name) for error_name in _SSL_AGAIN)

    def real(self) -> ModuleType:
        ssl = super().real()
        if user := sys.modules.get("asyncio.sslproto"):
            vars(user)["SSLAgainErrors"] = tuple(getattr(ssl, name) for name in _SSL_AGAIN)
        return ssl

    def __getattr__(self, name: str) -> Any:
        is_early = name in _SSL_AGAIN and self._is_registered()
        return None if is_early else super().__getattr__(name)

"""What a plugin finds in the modules that were imported with stand-ins."""

import subprocess
import sys

import pytest

PLUGIN = """
import sys
from serfd.system.net.lazy_imports import lean_imports

with lean_imports():
    import serfd.daemon.service
assert not {"ssl", "OpenSSL", "http.cookiejar", "html", "locale", "pickle"} & sys.modules.keys()

import html, http.cookiejar, locale, pickle, ssl, subprocess
from asyncio.sslproto import SSLAgainErrors
from twisted.internet import interfaces, posixbase, ssl as twisted_ssl
from twisted.protocols import tls
from twisted.python.compat import cookielib, escape
from twisted.python.reflect import fullFuncName

assert SSLAgainErrors == (ssl.SSLWantReadError, ssl.SSLSyscallError)
for module in ssl, twisted_ssl, tls, http.cookiejar, html, locale, pickle:
    assert not type(module).__module__.startswith("serfd")
assert cookielib.CookieJar is http.cookiejar.CookieJar
assert cookielib.__file__ == http.cookiejar.__file__
assert escape("<'>", quote=False) == "&lt;'&gt;"
assert fullFuncName(html.escape) == "html.escape"
assert subprocess.check_output(["echo", "text"], text=True) == "text\\n"
assert interfaces.IReactorSSL.implementedBy(posixbase.PosixReactorBase)
"""


@pytest.mark.slow
def test_a_plugin_gets_the_real_modules_and_constants():
    done = subprocess.run(
        [sys.executable, "-c", PLUGIN], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr


JOIN = """
import sys
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from serfd.system.net.resolve import resolve

before = set(sys.modules)
Deferred.fromCoroutine(resolve(reactor, "127.0.0.1", default_port=7946)).addBoth(print)
print(sorted(sys.modules.keys() - before))
"""


@pytest.mark.slow
def test_the_first_join_of_an_ip_address_waits_for_no_import():
    done = subprocess.run([sys.executable, "-c", JOIN], capture_output=True, text=True, check=True)
    assert done.stdout.splitlines() == ["[Address(host='127.0.0.1', port=7946)]", "[]"]

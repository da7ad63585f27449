"""TLS for the RPC client: a connection that behaves like a plain socket, and clear errors.

`client_context` decides which certificates are accepted, for checks and webhooks too.

Imported only when TLS is used: ssl takes as long to import as everything else in a `serfctl`.
"""

from __future__ import annotations

import os
import socket
import ssl
lazy import _socket
lazy from collections.abc import Callable

from .errors import CannotConnect
lazy from .tls_files import TlsFiles

_NOT_YET_VALID = 9
_EXPIRED = 10
_OTHER_PURPOSE = 26
_OTHER_HOST = 62
_OTHER_ADDRESS = 64
"""OpenSSL's codes for what is wrong with a certificate: X509_V_ERR_..."""

_NO_CERTIFICATE = ("certificate required", "handshake failure")
"""Alerts of an agent that requires a client certificate, in TLS 1.3 and 1.2."""

_HOST_AUTHORITIES = "/etc/ssl/certs"
"""A Python with its own OpenSSL, such as conda's, does not look here by itself."""
_IS_IT_TLS = "Does the agent's [rpc_tls] name a certificate? If not, connect without `tls`."


class TlsSocket:
    """A TLS connection with the methods of a socket.

    With TLS 1.3, an agent refuses the client's certificate only when it answers the first request:
    `sendall` and `recv` then raise CannotConnect.
    """

    def __init__(
        self,
        connection: _socket.socket,
        *,
        address: str,
        host: str,
        files: TlsFiles,
    ) -> None:
        """Shake hands.

        Args:
            connection: taken over with its timeout, and closed if the handshake fails.
            address: named in error messages.
            host: the name or IP address that the agent's certificate must be valid for.
            files: certificates and key.

        Raises:
            CannotConnect: a file is invalid, or one side does not accept the other.
        """
        self._address = address
        self._files = files
        timeout = connection.gettimeout()
        plain = socket.socket(fileno=connection.detach())
        try:
            plain.settimeout(timeout)
            context = tls_context(files)
            self._socket = context.wrap_socket(plain, server_hostname=host.removesuffix("."))
        except OSError as error:
            raise tls_failure(error, self._address, self._files) from None
        finally:
            # After a successful handshake, the TLS socket owns the descriptor.
            plain.close()

    def fileno(self) -> int:
        """Return the descriptor; -1 after `close`."""
        return self._socket.fileno()

    def settimeout(self, seconds: float | None) -> None:
        """Set the limit for each later call."""
        self._socket.settimeout(seconds)

    def sendall(self, data: bytes) -> None:
        """Send. Raises OSError, CannotConnect."""
        try:
            self._socket.sendall(data)
        except TimeoutError:
            raise
        except OSError:
            self.recv(1)  # raises CannotConnect if the agent said why it closed
            raise

    def recv(self, size: int) -> bytes:
        """Return what has arrived, empty at the end. Raises OSError, CannotConnect."""
        try:
            return self._socket.recv(size)
        except ssl.SSLWantReadError:
            raise BlockingIOError from None  # what a plain socket raises without a timeout
        except ssl.SSLError as error:
            if refusing_alert(error):
                raise tls_failure(error, self._address, self._files) from None
            raise

    def close(self) -> None:
        """Close."""
        self._socket.close()


class TlsLayer:
    """TLS for a connection that an event loop drives; `send` takes the encrypted bytes."""

    def __init__(self, context: ssl.SSLContext, host: str, send: Callable[[bytes], object]) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        name = host.removesuffix(".")  # no certificate has the final dot
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)
        self._send = send
        self._unsent = b""
        self.is_established = False
        """Whether the handshake has succeeded."""

    def write(self, data: bytes) -> None:
        """Send data as soon as the handshake allows."""
        self._unsent += data
        if self.is_established and self._unsent:
            self._tls.write(self._unsent)
            self._unsent = b""
            self._send(self._outgoing.read())

    def received(self, data: bytes) -> bytes:
        """Continue the handshake, which the first call begins, or decrypt. Raises ssl.SSLError."""
        self._incoming.write(data)
        plain = bytearray()
        try:
            if not self.is_established:
                self._tls.do_handshake()
                self.is_established = True
                self.write(b"")
            while part := self._tls.read(65_536):
                plain += part
        except ssl.SSLWantReadError:
            pass
        finally:
            self._send(self._outgoing.read())
        return bytes(plain)


def tls_failure(error: OSError, address: str, files: TlsFiles) -> CannotConnect:
    """Return the error for a connection over TLS that failed, or was refused."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return CannotConnect(
            f"tls {address}: the agent's certificate is not accepted: {error.verify_message}",
            _advice_on(error.verify_code),
        )
    if alert := refusing_alert(error):
        advice = "The agent's log says more."
        if files.certificate and ("certificate" in alert or alert == "unknown ca"):
            advice = "Your certificate must be valid and signed by the agent's client_authority."
        elif alert in _NO_CERTIFICATE and not files.certificate:
            advice = (
                "The agent requires a client certificate: pass it with `tls.certificate` and "
                "`tls.key`."
            )
        return CannotConnect(f"tls {address}: the agent refuses: {alert}", advice)
    what = "the agent does not speak TLS"
    if isinstance(error, TimeoutError):
        what = "i/o timeout"
    elif isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionError)):
        what = "the agent closed the connection during the handshake"
    return CannotConnect(f"tls {address}: {what}", _IS_IT_TLS)


def refusing_alert(error: OSError) -> str:
    """Return why the agent closed the connection, `certificate required`; empty if unknown."""
    reason = error.reason if isinstance(error, ssl.SSLError) else ""
    return (reason or "").partition("_ALERT_")[2].replace("_", " ").lower()


def client_context(authority: str, *, verify: bool = True) -> ssl.SSLContext:
    """Return settings that accept the same chains of certificates as curl.

    `authority` is a PEM file of trusted certificates; empty: those of the system. Raises OSError.
    """
    # The default context verifies certificates and host names, and requires TLS 1.2 or later.
    # It trusts an intermediate authority without its root.
    context = ssl.create_default_context(cafile=authority or None)
    if not (authority or "SSL_CERT_FILE" in os.environ or "SSL_CERT_DIR" in os.environ):
        context.load_verify_locations(capath=_HOST_AUTHORITIES)
    # An authority from a plain `openssl req -x509` lacks extensions that RFC 5280 demands.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if not verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def tls_context(files: TlsFiles) -> ssl.SSLContext:
    """Return the settings for connections. Raises CannotConnect if a file is invalid."""
    authority = files.authority
    certificate = files.certificate
    key = files.key
    _try_reading("authority", authority)
    try:
        context = client_context(authority)
    except ssl.SSLError:
        raise _invalid_file("authority", authority, "it contains no PEM certificate") from None
    if certificate:
        _try_reading("certificate", certificate)
        _try_reading("key", key)
        try:
            # Without a password, OpenSSL would ask for one at the terminal.
            context.load_cert_chain(certificate, key, password="")
        except ssl.SSLError as error:
            why = f"it contains no PEM certificate, or {key} no PEM key without a passphrase"
            if error.reason == "KEY_VALUES_MISMATCH":
                why = f"the key in {key} belongs to another certificate"
            raise _invalid_file("certificate", certificate, why) from None
    return context


def _advice_on(code: int) -> str:
    if code in (_NOT_YET_VALID, _EXPIRED):
        return (
            "The agent needs a new certificate, or a clock is wrong: this machine's or the agent's."
        )
    if code in (_OTHER_HOST, _OTHER_ADDRESS):
        return "`address` must be a name or an IP address that the agent's certificate names."
    if code == _OTHER_PURPOSE:
        return "The agent needs a certificate that is valid for servers."
    return "`tls.authority` must name the certificate of the authority that signed the agent's."


def _try_reading(which: str, path: str) -> None:
    try:
        with open(path, "rb") as file:
            # What is read from a pipe would be lost to OpenSSL.
            if file.seekable() and file.read(2) in (b"\xff\xfe", b"\xfe\xff"):
                raise _invalid_file(which, path, "it is in UTF-16; save it as UTF-8")
    except OSError as error:
        raise _invalid_file(which, path, str(error.strerror)) from None


def _invalid_file(which: str, path: str, why: str) -> CannotConnect:
    return CannotConnect(f"`tls.{which}`: {path}: {why}", "Expected a PEM file.")

"""TLS for ports that clients connect to, with certificate, key and authority from files.

Imported only when a certificate is configured: it needs pyOpenSSL, which is an optional dependency
and takes a lot of memory.
"""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from OpenSSL import SSL, crypto
from twisted.internet.interfaces import (
    IAddress,
    IOpenSSLServerConnectionCreator,
    IProtocolFactory,
    IReactorTime,
)
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol
from zope.interface import implementer

from serfd.base.errors import ConfigError
from serfd.base.user_files import read_text, why_unreadable
from serfd.config.settings import TlsFiles

CIPHERS: Final = b"ECDHE+AESGCM:ECDHE+CHACHA20"
"""Ciphers for TLS 1.2 with forward secrecy and authenticated encryption; in TLS 1.3 all have it."""


@implementer(IOpenSSLServerConnectionCreator)
class ServerTls:
    """The certificate and the TLS options of new connections."""

    def __init__(self, files: TlsFiles, *, prefix: str) -> None:
        """Read the files. Raises ConfigError: `prefix`, the setting, the file, and the reason."""
        try:
            self._context = _context(files)
            self.warnings = [f"{prefix}{warning}" for warning in _out_of_date(files)]
            """Names the certificates that are not valid at present."""
        except ConfigError as error:
            raise ConfigError(f"{prefix}{error}") from None

    def serverConnectionForTLS(self, protocol: TLSMemoryBIOProtocol) -> SSL.Connection:
        """Return the TLS state of a new connection."""
        return SSL.Connection(self._context)

    def wrap(self, factory: IProtocolFactory, clock: IReactorTime) -> TlsFactory:
        """Return a factory that wraps each connection of `factory` in TLS."""
        return TlsFactory(self, isClient=False, wrappedFactory=factory, clock=clock)

    def replace_by(self, other: ServerTls) -> None:
        """Use the files of `other` for new connections; open connections are not affected."""
        self._context = other._context


class TlsFactory(TLSMemoryBIOFactory):
    """Builds a TLS connection for each client."""

    def buildProtocol(self, addr: IAddress | None) -> Any:
        """Return a connection, or None, which closes it, if there are too many clients."""
        # The inherited method would wrap the None.
        connection = self.wrappedFactory.buildProtocol(addr)
        return None if connection is None else self.protocol(self, connection)


def _context(files: TlsFiles) -> SSL.Context:
    # Twisted's CertificateOptions would not be shorter: it does not forbid renegotiation and
    # tickets, and does not send clients the list of accepted authorities.
    certificate, *between = _certificates("certificate", files.certificate)
    key = _key(files.private_key)
    if key.public_key() != certificate.public_key():
        raise _invalid(
            "private_key", files.private_key, f"it is not the key of {files.certificate}"
        )
    context = SSL.Context(SSL.TLS_SERVER_METHOD)
    context.set_min_proto_version(SSL.TLS1_2_VERSION)
    context.set_cipher_list(CIPHERS)
    # A renegotiation costs the server more than the client; resuming sessions saves nothing here.
    context.set_options(SSL.OP_NO_RENEGOTIATION | SSL.OP_NO_COMPRESSION | SSL.OP_NO_TICKET)
    context.set_session_cache_mode(SSL.SESS_CACHE_OFF)
    try:
        context.use_certificate(certificate)
        context.use_privatekey(key)
        for intermediate in between:
            context.add_extra_chain_cert(intermediate)
    except (SSL.Error, TypeError) as error:
        raise _invalid("certificate", files.certificate, f"OpenSSL rejects it: {error}") from None
    if files.client_authority:
        trusted = context.get_cert_store()
        assert trusted is not None
        # An intermediate authority needs no root, which would admit its siblings' clients too.
        trusted.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)
        for authority in _certificates("client_authority", files.client_authority):
            context.add_client_ca(authority)
            trusted.add_cert(crypto.X509.from_cryptography(authority))
        context.set_verify(SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT)
    return context


def _out_of_date(files: TlsFiles) -> Iterator[str]:
    for certificate in _certificates("certificate", files.certificate):
        if why := _why_out_of_date(certificate):
            yield f"certificate {files.certificate}: {why}, so clients will refuse it"
    if files.client_authority:
        authorities = _certificates("client_authority", files.client_authority)
        reasons = [_why_out_of_date(authority) for authority in authorities]
        if all(reasons):  # an old authority may well stay beside its successor
            yield f"client_authority {files.client_authority}: {reasons[0]}, so it admits nobody"


def _why_out_of_date(certificate: x509.Certificate) -> str:
    now = datetime.now(UTC)
    subject = repr(certificate.subject.rfc4514_string())
    if now > certificate.not_valid_after_utc:
        return f"{subject} has expired on {certificate.not_valid_after_utc:%Y-%m-%d %H:%M} UTC"
    if now < certificate.not_valid_before_utc:
        return f"{subject} is not valid until {certificate.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
    return ""


def _certificates(setting: str, path: str) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(_read(setting, path))
    except ValueError:
        raise _invalid(setting, path, "it contains no PEM certificate") from None


def _key(path: str) -> Any:
    pem = _read("private_key", path)
    try:
        return load_pem_private_key(pem, password=None)
    except TypeError:
        raise _invalid("private_key", path, "a key with a passphrase cannot be used") from None
    except ValueError, UnsupportedAlgorithm:
        raise _invalid("private_key", path, "it contains no PEM private key") from None


def _read(setting: str, path: str) -> bytes:
    try:
        return read_text(path, errors="replace").encode()
    except (OSError, ValueError) as error:
        raise _invalid(setting, path, why_unreadable(error)) from None


def _invalid(setting: str, path: str, why: str) -> ConfigError:
    return ConfigError(f"{setting} {path}: {why}")

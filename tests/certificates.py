"""A certificate authority for tests, which lives as long as its folder.

As a program, it writes the certificates of test-deb into a folder.
"""

import sys
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import TypeAlias

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    NoEncryption,
    PrivateFormat,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

DAY = timedelta(days=1)
Key: TypeAlias = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey

_SIGNING = x509.KeyUsage(
    key_cert_sign=True,
    crl_sign=True,
    digital_signature=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    encipher_only=False,
    decipher_only=False,
)
"""Python's default settings reject an authority without this extension."""


class Authority:
    """Signs certificates; all files are PEM."""

    def __init__(
        self,
        folder: Path,
        name: str = "authority",
        *,
        over: Authority | None = None,
        has_key_usage: bool = True,
    ) -> None:
        """`over` signs this authority's certificate; without it, the authority signs its own."""
        self._folder = folder
        self._name = _name(name)
        self._key = ec.generate_private_key(ec.SECP256R1())
        self.file = folder / f"{name}.crt"
        signer = over or self
        builder = _builder(self._name, signer, self._key, valid=DAY).add_extension(
            x509.BasicConstraints(ca=True, path_length=None), critical=True
        )
        if has_key_usage:
            builder = builder.add_extension(_SIGNING, critical=True)
        certificate = builder.sign(signer._key, hashes.SHA256())
        self.file.write_bytes(certificate.public_bytes(Encoding.PEM))

    def delegate(self, name: str) -> Authority:
        """Create an intermediate authority, signed by this one."""
        return Authority(self._folder, name, over=self)

    def sign(
        self,
        name: str,
        *addresses: str,
        valid: timedelta = DAY,
        passphrase: bytes = b"",
        client: bool = False,
        rsa_bits: int = 0,
    ) -> tuple[Path, Path]:
        """Create a certificate for these IP addresses or host names, and its key.

        The certificate expires after `valid`; if that is negative, it expired that long ago.
        """
        key: Key = ec.generate_private_key(ec.SECP256R1())
        if rsa_bits:
            key = rsa.generate_private_key(public_exponent=65537, key_size=rsa_bits)
        usage = ExtendedKeyUsageOID.CLIENT_AUTH if client else ExtendedKeyUsageOID.SERVER_AUTH
        builder = _builder(_name(name), self, key, valid=valid).add_extension(
            x509.ExtendedKeyUsage([usage]), critical=False
        )
        if addresses:
            names = x509.SubjectAlternativeName(
                [_alternative_name(address) for address in addresses]
            )
            builder = builder.add_extension(names, critical=False)
        certificate = builder.sign(self._key, hashes.SHA256())
        files = self._folder / f"{name}.crt", self._folder / f"{name}.key"
        files[0].write_bytes(certificate.public_bytes(Encoding.PEM))
        encryption = BestAvailableEncryption(passphrase) if passphrase else NoEncryption()
        files[1].write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption))
        return files


def unusual_authorities(folder: Path) -> list[Authority]:
    """Return authorities that curl trusts: one without a key usage, and an intermediate one."""
    return [Authority(folder, "plain", has_key_usage=False), Authority(folder).delegate("issuing")]


def _builder(
    subject: x509.Name, signer: Authority, key: Key, *, valid: timedelta
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    signed_by = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer._key.public_key())
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(signer._name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now + min(valid, -valid) - DAY)
        .not_valid_after(now + valid)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(signed_by, critical=False)
    )


def _name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _alternative_name(address: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(address))
    except ValueError:
        return x509.DNSName(address)


if __name__ == "__main__":
    Authority(Path(sys.argv[1])).sign("server", "127.0.0.1")

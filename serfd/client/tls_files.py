"""`TlsFiles`, apart from `tls` so that naming the files does not import ssl."""


class TlsFiles:
    """Paths of the PEM files for a connection over TLS."""

    __slots__ = ("authority", "certificate", "key")

    def __init__(self, authority: str, certificate: str = "", key: str = "") -> None:
        self.authority = authority
        """The certificate of the authority that must have signed the agent's certificate."""
        self.certificate = certificate
        """The client's own certificate, for an agent that requires one; may be empty."""
        self.key = key or certificate
        """The key of `certificate`; by default, it is in the same file."""

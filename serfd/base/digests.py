"""`sha256` without OpenSSL, whose 3.7 MiB `hashlib` would load. It is slower on long inputs."""

try:
    from _sha2 import sha256  # type: ignore[import-not-found]
except ImportError:
    from hashlib import sha256

__all__ = ["sha256"]

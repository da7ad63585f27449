"""Encryption of version 0, which serfd reads but never writes."""


def seal_padded(keyring, plaintext, *, associated, nonce):
    padding = 16 - len(plaintext) % 16
    padded = plaintext + bytes([padding]) * padding
    return b"\0" + keyring.seal(padded, associated=associated, nonce=nonce)[1:]

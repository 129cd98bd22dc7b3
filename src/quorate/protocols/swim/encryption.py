"""Encryption of messages with a ring of shared keys, which can be replaced while the cluster is running.

The machine is not involved: a host uses `SealedCodec` instead of `MESSAGES`. To replace a key, `add` the new one on all
members, then `use` it on all members, then `remove` the old one on all members. If each step is completed everywhere
before the next one, all members can always decrypt each other's messages.

Layout: version (1 byte, 1)  key id (4 bytes)  nonce (12 bytes)  AES-GCM ciphertext with its tag (16 more bytes).
Version and key id are authenticated. Replayed datagrams are accepted, which is harmless in SWIM.

Source      NIST SP 800-38D (AES-GCM; 96-bit random nonces: at most 2^32 messages per key); memberlist's keyring.
"""

import hashlib
from collections.abc import Callable
from typing import Any, Final

from quorate.kernel import Codec, Malformed
from quorate.kernel.errors import ConfigError
from quorate.protocols.swim.messages import MESSAGES, SwimMessage

VERSION: Final = 1
KEY_ID_BYTES: Final = 4
NONCE_BYTES: Final = 12
TAG_BYTES: Final = 16
KEY_LENGTHS: Final = (16, 24, 32)
_HEADER_BYTES: Final = 1 + KEY_ID_BYTES
# Bytes that encryption adds to every message; AES-128, AES-192 or AES-256, depending on the length of the key.
SEAL_BYTES: Final = _HEADER_BYTES + NONCE_BYTES + TAG_BYTES


class Keyring:
    """The keys that a member accepts, and the primary key, with which it encrypts.

    Args:
        primary: 16, 24 or 32 bytes; used for encryption until `use` selects another key.
    """

    def __init__(self, primary: bytes) -> None:
        self._ciphers: dict[bytes, Any] = {}  # Any: `cryptography` is an optional extra
        self._primary = self.add(primary)

    @property
    def key_ids(self) -> tuple[bytes, ...]:
        """The ids of all keys, the primary key first."""
        return (self._primary, *[key_id for key_id in self._ciphers if key_id != self._primary])

    def add(self, key: bytes) -> bytes:
        """Accept messages encrypted with another key; return its id, which does not reveal the key.

        Raises:
            ConfigError: the length is invalid, or `cryptography` is not installed.
        """
        if len(key) not in KEY_LENGTHS:
            raise ConfigError(f"a key must have 16, 24 or 32 bytes, got {len(key)}")
        try:
            from cryptography.hazmat.primitives.ciphers.aead import AESGCM
        except ImportError as cause:
            raise ConfigError("encryption needs cryptography: install Quorate with the extra 'tls'") from cause
        key_id = hashlib.sha256(b"quorate swim key id" + key).digest()[:KEY_ID_BYTES]
        self._ciphers.setdefault(key_id, AESGCM(key))
        return key_id

    def use(self, key_id: bytes) -> None:
        """Make another key of the ring the primary key."""
        if key_id not in self._ciphers:
            raise ConfigError("this key is not in the ring; add it first")
        self._primary = key_id

    def remove(self, key_id: bytes) -> None:
        """Stop accepting messages encrypted with a key."""
        if key_id == self._primary:
            raise ConfigError("the primary key cannot be removed; use another key first")
        self._ciphers.pop(key_id, None)

    def seal(self, payload: bytes, nonce: bytes) -> bytes:
        """Return the payload encrypted with the primary key. Complexity: O(len(payload))."""
        assert len(nonce) == NONCE_BYTES, "a nonce must have 96 bits"
        header = bytes((VERSION,)) + self._primary
        sealed: bytes = self._ciphers[self._primary].encrypt(nonce, payload, header)
        return header + nonce + sealed

    def open(self, data: bytes) -> bytes:
        """Return the decrypted payload; raise Malformed if no key of the ring has encrypted the data."""
        if len(data) < SEAL_BYTES or data[0] != VERSION:
            raise Malformed("not an encrypted message")
        header, nonce = data[:_HEADER_BYTES], data[_HEADER_BYTES : _HEADER_BYTES + NONCE_BYTES]
        cipher = self._ciphers.get(header[1:])
        if cipher is None:
            raise Malformed("encrypted with a key that is not in the ring")
        from cryptography.exceptions import InvalidTag

        try:
            payload: bytes = cipher.decrypt(nonce, data[_HEADER_BYTES + NONCE_BYTES :], header)
        except InvalidTag as cause:
            raise Malformed("the authentication tag of an encrypted message does not match") from cause
        return payload


class SealedCodec(Codec[SwimMessage]):
    """Encodes and encrypts SWIM messages; raises `Malformed` for messages that cannot be decrypted.

    Args:
        keyring: shared by all codecs of a node, so that changes take effect at once.
        draw_nonce: returns 12 new bytes; from the operating system in production, from a random stream in simulation.
    """

    def __init__(self, keyring: Keyring, draw_nonce: Callable[[], bytes]) -> None:
        super().__init__(SwimMessage)
        self.keyring = keyring
        self._draw_nonce = draw_nonce
        self.encode = self._seal

    def _seal(self, message: SwimMessage) -> bytes:
        return self.keyring.seal(MESSAGES.encode(message), self._draw_nonce())

    def decode(self, data: bytes | memoryview) -> SwimMessage:
        """Return the message; raise `Malformed` for other bytes. Complexity: O(len(data))."""
        return MESSAGES.decode(self.keyring.open(bytes(data)))

"""The keys of one node: it signs as itself, and verifies the signatures of all members."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from hashlib import sha256

import msgspec
import xxhash

from quorate.kernel import NodeId
from quorate.protocols.crypto.groups import sodium
from quorate.protocols.crypto.threshold import ThresholdKey


class Keys(ABC):
    """Signs and verifies bytes."""

    # Distinguishes the logs that use the same keys.
    context = b""
    # This node's share of the group's secret, if a dealer has made one.
    shared: ThresholdKey | None = None

    @abstractmethod
    def sign(self, data: bytes) -> bytes:
        """Return this node's signature."""

    @abstractmethod
    def verifies(self, signer: NodeId, data: bytes, signature: bytes) -> bool:
        """Return whether a member has signed the data."""


class SimulatedKeys(Keys):
    """A hash of signer and data. Any node could compute it, but simulated liars use only their own `sign`."""

    def __init__(self, node: NodeId) -> None:
        self._node = node

    def sign(self, data: bytes) -> bytes:
        """Return the hash."""
        return xxhash.xxh3_64_digest(data, self._node)

    def verifies(self, signer: NodeId, data: bytes, signature: bytes) -> bool:
        """Compare with the hash."""
        return signature == xxhash.xxh3_64_digest(data, signer)


class Ed25519Keys(Keys):
    """Ed25519 (RFC 8032) over the SHA-256 of context and data.

    Args:
        log: names the log. A signature is valid only for this name and these members.
        public: the public key of each member.
        secret: this node's private key, 32 bytes; empty to verify only.
    """

    def __init__(self, log: str, public: Mapping[NodeId, bytes], secret: bytes = b"") -> None:
        self.context = sha256(msgspec.msgpack.encode(("quorate", log, sorted(public.items())))).digest()
        self._public = public
        self._secret = sodium().crypto_sign_seed_keypair(secret)[1] if secret else b""

    def sign(self, data: bytes) -> bytes:
        """Return 64 bytes."""
        assert self._secret, "only members sign"
        return bytes(sodium().crypto_sign(sha256(self.context + data).digest(), self._secret)[:64])

    def verifies(self, signer: NodeId, data: bytes, signature: bytes) -> bool:
        """Verify with the member's public key."""
        verify = sodium().crypto_sign_open
        from nacl.exceptions import BadSignatureError

        try:
            verify(signature + sha256(self.context + data).digest(), self._public[signer])
        except BadSignatureError:
            return False
        return len(signature) == 64


def public_key_of(secret: bytes) -> bytes:
    """Return the Ed25519 public key of a private key of 32 bytes."""
    return bytes(sodium().crypto_sign_seed_keypair(secret)[0])

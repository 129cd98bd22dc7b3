"""The keys of one node: it signs as itself, and verifies the signatures of all members."""

import re
from abc import ABC, abstractmethod
from collections.abc import Mapping
from hashlib import sha256

import msgspec
import xxhash

from quorate.base.crypto.groups import Ed25519Group, sodium
from quorate.base.crypto.threshold import ThresholdKey
from quorate.kernel import NodeId
from quorate.kernel.errors import ConfigError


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
        public: the public key of each member, hexadecimal.
        secret: this node's private key, hexadecimal; empty to verify only.

    Raises:
        ConfigError: a key is malformed, or two members have the same key.
    """

    def __init__(self, log: str, public: Mapping[int, str], secret: str = "") -> None:
        self._public = parse_points(public, "signing.public")
        self._secret = _key_pair(secret)[1] if secret else b""
        self.context = sha256(msgspec.msgpack.encode(("quorate", log, self._public))).digest()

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


def parse_key(text: str, name: str) -> bytes:
    """Return 32 bytes. The error does not show the text, which may be secret."""
    if not re.fullmatch("[0-9a-fA-F]{64}", text):
        raise ConfigError(
            f"{name} must be 64 hexadecimal digits, got {len(text)} characters; see `quorate security keys`"
        )
    return bytes.fromhex(text)


def parse_points(texts: Mapping[int, str], name: str) -> dict[NodeId, bytes]:
    """Return the public value of each node, in the order of the nodes."""
    points = {NodeId(node): parse_key(text, f"{name}.{node}") for node, text in sorted(texts.items())}
    for node, point in points.items():
        if not Ed25519Group().is_point(point):
            raise ConfigError(f"{name}.{node} is not an Ed25519 public key; copy it again")
        if list(points.values()).count(point) > 1:
            raise ConfigError(f"{name}.{node} is also the key of another node, so its owner would have two votes")
    return points


def _key_pair(secret: str) -> tuple[bytes, bytes]:
    public, private = sodium().crypto_sign_seed_keypair(parse_key(secret, "signing.secret"))
    return public, private


def public_key_of(secret: str) -> str:
    """Return the public key of a private key, both hexadecimal."""
    return _key_pair(secret)[0].hex()

"""A secret that any k of n nodes can use and fewer cannot: a common coin, and encryption for the whole group.

A dealer shares a number x (Shamir). For any point P, a node publishes its share times P, with a proof that it used its
share. Any k such values give x·P. The coin is the hash of x·P for a P that is derived from the coin's name. A
ciphertext contains P = r·G and is masked with r·x·G.

Source      Coin: Cachin, Kursawe & Shoup 2000. Encryption: TDH2 of Shoup & Gennaro 1998. Proofs: Chaum & Pedersen 1992.
Limits      Arithmetic on secret numbers uses Python's integers, which do not take constant time.
"""

from collections.abc import Mapping, Sequence
from hashlib import sha512, shake_256
from math import prod
from typing import Annotated

import msgspec

from quorate.base.crypto.groups import Ed25519Group, Group, SimulatedGroup
from quorate.kernel import NodeId

__all__ = ["Ciphertext", "Ed25519Group", "Share", "SimulatedGroup", "ThresholdKey", "deal", "public_value"]

_Short = Annotated[bytes, msgspec.Meta(max_length=32)]


class Share(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The product s·P, with a proof that s is the same number as in a known s·G."""

    point: _Short
    challenge: _Short
    response: _Short


class Ciphertext(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Masked data. The proof binds `point` to the data and to a label, so that it cannot be decrypted elsewhere."""

    point: bytes
    masked: bytes
    proof: Share


def public_value(group: Group, secret: int) -> bytes:
    """Return a number times G."""
    return group.sum((secret, group.hashed(b"G")))


def deal(group: Group, nodes: Sequence[NodeId], needed_count: int, seed: bytes) -> dict[NodeId, "ThresholdKey"]:
    """Return a key for each node. The seed reveals all of them, so the caller must discard it."""
    factors = [_scalar(group, seed, b"%d" % degree) for degree in range(needed_count)]
    secrets = {node: sum(one * node**degree for degree, one in enumerate(factors)) % group.ORDER for node in nodes}
    public = {node: public_value(group, secret) for node, secret in secrets.items()}
    return {node: ThresholdKey(group, public, secret) for node, secret in secrets.items()}


class ThresholdKey:
    """One node's share of the secret, and the share of every node times G."""

    def __init__(self, group: Group, public: Mapping[NodeId, bytes], secret: int) -> None:
        self.group = group
        self.public = public
        self.secret = secret
        self._generator = group.hashed(b"G")
        self._second_generator = group.hashed(b"H")
        self._joint = self.combine(public)

    def share(self, base: bytes) -> Share:
        """Return this node's share of x·base."""
        return self._prove(self.secret, base, b"")

    def is_share(self, node: NodeId, base: bytes, share: Share) -> bool:
        """Return whether a value is a node's share of x·base."""
        return self._is_proven(self.public[node], base, share, b"")

    def combine(self, points: Mapping[NodeId, bytes]) -> bytes:
        """Return x·base from the points of enough valid shares (Lagrange interpolation at 0)."""
        order = self.group.ORDER
        weights = [prod(other * pow(other - node, -1, order) for other in points if other != node) for node in points]
        return self.group.sum(*zip([weight % order for weight in weights], points.values(), strict=True))

    def encrypt(self, data: bytes, label: bytes) -> Ciphertext:
        """Encrypt for the group. The random number is derived from this node's secret, the label and the data."""
        number = _scalar(self.group, b"encrypt", self.secret.to_bytes(32), label, data)
        masked = _masked(data, self.group.sum((number, self._joint)))
        proof = self._prove(number, self._second_generator, sha512(label).digest() + masked)
        return Ciphertext(self.group.sum((number, self._generator)), masked, proof)

    def is_ciphertext(self, text: Ciphertext, label: bytes) -> bool:
        """Return whether a ciphertext was made for a label. Only then may a node publish `share(text.point)`."""
        bound = sha512(label).digest() + text.masked
        return self.group.is_point(text.point) and self._is_proven(
            text.point, self._second_generator, text.proof, bound
        )

    def decrypt(self, text: Ciphertext, points: Mapping[NodeId, bytes]) -> bytes:
        """Return the data, given the points of enough valid shares."""
        return _masked(text.masked, self.combine(points))

    def _prove(self, number: int, base: bytes, bound: bytes) -> Share:
        group = self.group
        nonce = _scalar(group, b"nonce", number.to_bytes(32), base, bound)
        points = [group.sum((factor, point)) for factor in (number, nonce) for point in (self._generator, base)]
        challenge = _scalar(group, bound, base, *points)
        return Share(points[1], challenge.to_bytes(32), ((nonce - challenge * number) % group.ORDER).to_bytes(32))

    def _is_proven(self, known: bytes, base: bytes, share: Share, bound: bytes) -> bool:
        group, challenge, response = self.group, int.from_bytes(share.challenge), int.from_bytes(share.response)
        if not (group.is_point(share.point) and 0 < challenge < group.ORDER and 0 < response < group.ORDER):
            return False
        first = group.sum((response, self._generator), (challenge, known))
        second = group.sum((response, base), (challenge, share.point))
        return challenge == _scalar(group, bound, base, known, share.point, first, second)


def _scalar(group: Group, *parts: bytes) -> int:
    return 1 + int.from_bytes(sha512(msgspec.msgpack.encode(parts)).digest()) % (group.ORDER - 1)


def _masked(data: bytes, key: bytes) -> bytes:
    return (int.from_bytes(data) ^ int.from_bytes(shake_256(key).digest(len(data)))).to_bytes(len(data))

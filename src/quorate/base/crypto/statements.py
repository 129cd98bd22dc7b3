"""Signed statements, and certificates: the same statement signed by a quorum.

A signature covers the type and all fields of a statement, so it cannot be used for another phase, view or position.
"""

from collections.abc import Iterable
from hashlib import sha256
from typing import Annotated, Final, Generic, TypeVar

import msgspec

from quorate.base.crypto.keys import Keys
from quorate.kernel import Message, NodeId

S = TypeVar("S", bound=Message)
S_co = TypeVar("S_co", bound=Message, covariant=True)
Digest = Annotated[bytes, msgspec.Meta(max_length=32)]

_encode: Final = msgspec.msgpack.Encoder().encode


class Signed(Message, Generic[S_co], frozen=True):
    """A statement of one member; any node may pass it on."""

    statement: S_co
    signer: NodeId
    signature: bytes


class Certificate(Message, Generic[S_co], frozen=True):
    """A statement of a quorum."""

    statement: S_co
    signatures: tuple[tuple[NodeId, bytes], ...] = ()


def digest_of(value: object) -> bytes:
    """Return the SHA-256 of the encoded value."""
    return sha256(_encode(value)).digest()


def tolerated_by(member_count: int) -> int:
    """Return f, the number of Byzantine members that a group tolerates."""
    return (member_count - 1) // 3


def quorum_of(member_count: int) -> int:
    """Return the smallest size at which any two sets share an honest member. It is 2f+1 only for 3f+1 members."""
    return (member_count + tolerated_by(member_count)) // 2 + 1


class Signer:
    """Makes and checks the statements of a group, on one node."""

    def __init__(self, node: NodeId, members: tuple[NodeId, ...], keys: Keys) -> None:
        self.node = node
        self.members = members
        self.keys = keys
        self.quorum = quorum_of(len(members))
        # Signatures that did not verify.
        self.forged_count = 0

    def sign(self, statement: S) -> Signed[S]:
        """Sign a statement as this node."""
        return Signed(statement, self.node, self.keys.sign(_encode(statement)))

    def is_authentic(self, signed: Signed[Message]) -> bool:
        """Return whether the signer is a member and has made the statement."""
        signer = signed.signer
        is_valid = signer in self.members and self.keys.verifies(signer, _encode(signed.statement), signed.signature)
        self.forged_count += not is_valid
        return is_valid

    def certify(self, statement: S, votes: Iterable[Signed[S]]) -> Certificate[S] | None:
        """Return a certificate if a quorum made the statement. The votes are authentic, and at most one per member."""
        signatures = [(vote.signer, vote.signature) for vote in votes if vote.statement == statement]
        if len(signatures) < self.quorum:
            return None
        return Certificate(statement, tuple(sorted(signatures)[: self.quorum]))

    def is_certified(self, certificate: Certificate[Message]) -> bool:
        """Return whether a quorum of different members has signed."""
        signatures = certificate.signatures
        return len(dict(signatures)) == len(signatures) >= self.quorum and all(
            self.is_authentic(Signed(certificate.statement, *pair)) for pair in signatures
        )

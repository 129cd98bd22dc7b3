"""The proofs of an audit log: a record, its Merkle path, and a root that a quorum of the members has signed.

Source      RFC 9162 (Certificate Transparency), with the signatures of a quorum instead of one operator's.
"""

from collections.abc import Mapping
from typing import Annotated, Self

import msgspec

from quorate.base.crypto import Certificate, Digest, Ed25519Keys, Signer, merkle
from quorate.kernel import Message, NodeId
from quorate.kernel.errors import Refused

Count = Annotated[int, msgspec.Meta(ge=0, le=2**62)]


class AuditRecord(msgspec.Struct, frozen=True, gc=False, forbid_unknown_fields=True):
    """One record; its MessagePack encoding is a leaf of the tree."""

    # The first number is 1.
    number: Count
    # The member that appended it, and the time that this member claims, ms since 1970.
    author: Count
    time_ms: Count
    data: bytes


class TreeHead(Message, frozen=True):
    """The root of the tree of the first records."""

    record_count: Count
    root: Digest


def head_signer(cluster: str, members: Mapping[int, str], node: int = 0, secret: str = "") -> Signer:
    """Return the signer of a log's heads, from hexadecimal keys. Without a secret it only verifies."""
    keys = Ed25519Keys(f"{cluster}/heads", members, secret)
    return Signer(NodeId(node), tuple(map(NodeId, sorted(members))), keys)


class Proof(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Shows that a log contains a record. Of the other records it contains only hashes."""

    record: AuditRecord
    path: tuple[Digest, ...]
    head: Certificate[TreeHead]

    def to_json(self) -> bytes:
        """Return the proof as JSON, with bytes in Base64."""
        return msgspec.json.encode(self)

    @classmethod
    def from_json(cls, text: bytes | str) -> Self:
        """Parse a proof without verifying it; raise Refused if it is malformed."""
        try:
            return msgspec.json.decode(text, type=cls)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as cause:
            raise Refused(f"the proof is malformed: {cause}") from cause

    def verify(self, cluster: str, members: Mapping[int, str]) -> AuditRecord:
        """Return the record, or raise Refused with the reason. Needs no network.

        Args:
            cluster: the name of the cluster.
            members: the public keys of all members, from a source that you trust.
        """
        head, signer, record = self.head.statement, head_signer(cluster, members), self.record
        if not signer.is_certified(self.head):
            raise Refused(
                f"the proof lacks valid signatures of {signer.quorum} of the {len(members)} members of {cluster!r}: "
                "it was changed, or belongs to another cluster or other keys"
            )
        leaf = msgspec.msgpack.encode(record)
        if not merkle.includes(head.root, leaf, self.path, place=record.number - 1, leaf_count=head.record_count):
            raise Refused(f"record {record.number} is not in the tree that the members signed: the proof was changed")
        return record

"""The state machine of the audit log: records, their Merkle tree, and the members' signatures of its root.

Any entry may come from a Byzantine member. Such a member can append records under its own name, and nothing else.
"""

import struct
from collections.abc import Mapping, Sequence
from itertools import chain, islice
from typing import Final

import msgspec

from quorate.base.common.audit import AuditRecord, Proof, TreeHead
from quorate.base.crypto import Certificate, Signed, Signer, merkle
from quorate.kernel import LogIndex, NodeId
from quorate.kernel.errors import Corrupt
from quorate.node.storage import Base
from quorate.node.store import Command, Reply, ReplyError
from quorate.protocols.byzantine import Decided

RECORD_BYTES_MAX: Final = 64 << 10
READ_COUNT_MAX: Final = 100
_SLICE_COUNT: Final = 500
# Kind (r: record, h: hash of a subtree, b: block) and two numbers.
_KEY: Final = struct.Struct(">cQQ")
_encode: Final = msgspec.msgpack.Encoder().encode

Change = bytes | Signed[TreeHead]
"""A command in the log: the data of a record, or a member's signature."""


def parse(command: Command) -> bytes | int | range | ReplyError:
    """Return the data to append, the record to prove, or the records to read."""
    match command.args:
        case [b"QUORATE.APPEND", data] if command.key is None:
            if len(data) > RECORD_BYTES_MAX:
                return ReplyError("TOOLARGE", f"a record has at most {RECORD_BYTES_MAX} bytes, got {len(data)}")
            return data
        case [b"QUORATE.RECORDS" | b"QUORATE.PROOF" as name, text]:
            number = int(text) if text.isdigit() and len(text) < 19 else 0
            if not number:
                return ReplyError("USAGE", f"records are numbered from 1, got {text[:32].decode(errors='replace')!r}")
            return number if name == b"QUORATE.PROOF" else range(number, number + READ_COUNT_MAX)
    return ReplyError("USAGE", "a node with audit = true serves only QUORATE.APPEND, QUORATE.RECORDS and QUORATE.PROOF")


class Summary(msgspec.Struct):
    """The metadata of a checkpoint."""

    index: LogIndex = LogIndex(0)
    record_count: int = 0
    block_count: int = 0
    # The newest head with enough signatures, and the next one with its signatures so far.
    sealed: Certificate[TreeHead] = Certificate(TreeHead(0, b""))
    unsealed: TreeHead | None = None
    votes: dict[NodeId, Signed[TreeHead]] = {}


class AuditState:
    """A `replication.StateMachine`, which also archives the decided blocks."""

    def __init__(self, base: Base, signer: Signer) -> None:
        self.saved = msgspec.msgpack.decode(base.meta, type=Summary) if base.meta else Summary()
        self.applied_index = self.saved.index
        self.time_ms = self.element_count = self.origin = 0
        # The authors of the committed entries that are not applied yet. An entry without an author has no commands.
        self.authors: dict[LogIndex, NodeId] = {}
        self.tree = merkle.Tree(self.saved.record_count, lambda start, end: self._stored(b"h", end, start))
        self._base = base
        self._signer = signer
        self._author = 0
        self._has_voted = False
        self._sealed, self._unsealed, self._votes = self.saved.sealed, self.saved.unsealed, dict(self.saved.votes)
        # Encoded records after the last checkpoint, by number.
        self._records: dict[int, bytes] = {}

    def apply(self, index: LogIndex, time_ms: int, commands: Sequence[Change]) -> list[Reply]:
        """Begin an entry; return the replies to its first commands."""
        self.applied_index, self.time_ms = index, min(time_ms, 2**62)
        self._author, self._has_voted = self.authors.pop(index, 0), False
        return self.proceed(commands)

    def proceed(self, commands: Sequence[Change]) -> list[Reply]:
        """Apply the next commands of the entry."""
        return [self._change(command) for command in commands[:_SLICE_COUNT]]

    def _change(self, command: Change) -> Reply:
        tree = self.tree
        if not isinstance(command, bytes):
            self._count_vote(command)
        elif len(command) <= RECORD_BYTES_MAX:  # honest nodes refuse larger ones
            number = tree.leaf_count + 1
            leaf = self._records[number] = _encode(AuditRecord(number, self._author, self.time_ms, command))
            tree.append(leaf)
        if self._unsealed is None and tree.leaf_count > self._sealed.statement.record_count:
            self._unsealed = TreeHead(tree.leaf_count, tree.root())
        return tree.leaf_count

    def _count_vote(self, vote: Signed[TreeHead]) -> None:
        if vote.statement != self._unsealed or self._has_voted:
            return
        self._has_voted = True  # an entry costs at most one verification
        if self._signer.is_authentic(vote):
            self._votes[vote.signer] = vote
            if certificate := self._signer.certify(vote.statement, self._votes.values()):
                self._sealed, self._unsealed, self._votes = certificate, None, {}

    def missing_vote(self) -> Signed[TreeHead] | None:
        """Return this node's signature of the next head, if the log lacks it."""
        return self._signer.sign(self._unsealed) if self._unsealed and self._signer.node not in self._votes else None

    def query(self, command: Command, wall_ms: int) -> Reply:
        """Return a range of records, or the proof of one; None while its head is not signed."""
        del wall_ms
        count, sealed_count = self.tree.leaf_count, self._sealed.statement.record_count
        self.element_count += READ_COUNT_MAX
        wanted = parse(command)
        if isinstance(wanted, range):
            return [list(msgspec.structs.astuple(self._record(number))) for number in wanted if number <= count]
        assert isinstance(wanted, int), "only valid reads are accepted"
        if wanted > count:
            return ReplyError("USAGE", f"the log has {count} records, got number {wanted}")
        if wanted > sealed_count:
            return None
        return Proof(self._record(wanted), self.tree.path(wanted - 1, sealed_count), self._sealed).to_json()

    def _record(self, number: int) -> AuditRecord:
        return msgspec.msgpack.decode(self._records.get(number) or self._stored(b"r", number), type=AuditRecord)

    def block(self, sequence: int) -> Decided:
        """Return an archived block."""
        return msgspec.msgpack.decode(self._stored(b"b", sequence), type=Decided)

    def _stored(self, kind: bytes, first: int, second: int = 0) -> bytes:
        value = self._base.get(_KEY.pack(kind, first, second))
        if value is None:
            raise Corrupt(f"the state of the audit log lacks the key {(kind, first, second)}")
        return value

    async def checkpoint(self, blocks: Mapping[int, Decided], block_count: int) -> None:
        """Write the new records and hashes, and the blocks up to a sequence number."""
        records, hashes = dict(self._records), dict(self.tree.hashes)
        summary = Summary(
            self.applied_index, self.tree.leaf_count, block_count, self._sealed, self._unsealed, dict(self._votes)
        )
        changes = chain(
            (
                (_KEY.pack(b"b", at, 0), _encode(blocks[at]))
                for at in range(self.saved.block_count + 1, block_count + 1)
            ),
            ((_KEY.pack(b"h", end, start), digest) for (start, end), digest in hashes.items()),
            ((_KEY.pack(b"r", number, 0), record) for number, record in records.items()),
        )
        await self._base.checkpoint(changes, _encode(summary))
        self.saved = summary
        self._records = dict(islice(self._records.items(), len(records), None))
        self.tree.hashes = dict(islice(self.tree.hashes.items(), len(hashes), None))

    def tidy(self) -> None:
        """Do nothing: no work is deferred."""

    def next_expiry_ms(self) -> None:
        """Return None: records never expire."""

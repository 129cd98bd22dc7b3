"""Comparison: the replicas of a group or range compute the digest of a slice of their keys at the same log index.

The leader names the last index of its log. No replica can have applied a later entry before the question arrives, so
each answers at once or when it reaches that index. This needs no entry, checkpoint or long view of the state, and
does not wake a range. A replica is wrong if it differs twice in a row from a majority of the voters.
"""

import asyncio
import contextlib
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from typing import Final, NamedTuple

import msgspec
from xxhash import xxh3_128

from quorate.kernel import Codec, NodeId
from quorate.kernel.errors import Corrupt
from quorate.node.replication import Applying, Kind
from quorate.node.server.part import Part, PartContext
from quorate.node.server.raft_part import Replica
from quorate.node.server.ranges.part import RangesPart
from quorate.node.server.ranges.replica import RangeReplica
from quorate.node.store import replica_rows
from quorate.protocols.raft import Raft

log = logging.getLogger("quorate.healing")

SLICE_BYTES: Final = 256 << 10
ROW_BYTES_MIN: Final = 1 << 10
_FORMAT: Final = 4
_ANSWER_TIMEOUT_S: Final = 2.0


class Digest(NamedTuple):
    """Describes the first rows from some key on."""

    value: bytes
    size_bytes: int
    # Where the next slice begins; None after the last one.
    following: bytes | None


def digest_of(rows: Iterable[tuple[bytes, bytes]]) -> Digest:
    """Read one slice."""
    hasher, size_bytes = xxh3_128(), 0
    for key, value in rows:
        hasher.update(b"%d %d %b" % (len(key), len(value), key))
        hasher.update(value)
        if (size_bytes := size_bytes + max(ROW_BYTES_MIN, len(key) + len(value))) >= SLICE_BYTES:
            return Digest(hasher.digest(), size_bytes, key + b"\0")
    return Digest(hasher.digest(), size_bytes, None)


class _Question(msgspec.Struct, frozen=True, array_like=True, tag=0):
    group: int
    range_id: int
    index: int
    start: bytes


class _Answer(msgspec.Struct, array_like=True, tag=1):
    question: _Question
    digest: Digest


class _Verdict(msgspec.Struct, array_like=True, tag=2):
    """The receiver differs, if it still has the directory that has answered."""

    admission: int
    text: str


_MESSAGES: Final[Codec[_Question | _Answer | _Verdict]] = Codec(_Question | _Answer | _Verdict)


class _Subject(NamedTuple):
    """This node's replica of a group or range."""

    name: str
    raft: Raft
    applier: Applying | RangeReplica
    # Returns 0 while the state is not that of an index.
    applied_index: Callable[[], int]
    rows: Callable[[bytes], Iterator[tuple[bytes, bytes]]]


def _subject_of(part: Part | None, range_id: int) -> _Subject | None:
    if isinstance(part, RangesPart) and (copy := part.replicas.get(range_id)):
        name = f"range {range_id} of {part.name}"
        return _Subject(name, copy.raft, copy, lambda: copy.copy.applied.index, partial(_range_rows, copy))
    if isinstance(part, Replica) and part.context.config.design.name == "raft":
        assert isinstance(part.machine, Raft), "the design is Raft"
        group, state = part.group, part.state

        def applied_index() -> int:
            return 0 if group.is_paused or group.applying.unfinished else state.applied_index

        return _Subject(
            f"group {part.group_id}", part.machine, group.applying, applied_index, partial(replica_rows.all_rows, state)
        )
    return None


def _range_rows(replica: RangeReplica, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the newest versions that have a value. Each replica collects the others when it likes."""
    versions, start = replica.machine.versions, max(start, replica.state.start)
    first, last = versions.extents(start, max(start, replica.state.end))[1]
    return ((name[len(first) - len(start) :], data) for name, data in versions.table.scan(first, last) if len(data) > 8)


class Comparison:
    """Both sides of the comparison on one node.

    Args:
        on_damage: Called with a description if this node's data is unreadable or wrong.
    """

    def __init__(
        self, context: PartContext, parts: Callable[[], Iterable[Part]], on_damage: Callable[[str], None]
    ) -> None:
        self._context = context
        self._parts = parts
        self._on_damage = on_damage
        self._node = context.env.node
        self._question: _Question | None = None
        self._answers: asyncio.Queue[tuple[NodeId, Digest]] = asyncio.Queue()
        if not context.config.audit:
            context.links.on_frame(Kind.DIGESTS, lambda sender, data: self._receive(sender, _MESSAGES.decode(data)))

    async def run(self, part: Part, pause: Callable[[int], Awaitable[None]]) -> list[str]:
        """Compare what this node leads of a part. Return the names of those whose copies differ without a majority."""
        disputed: dict[str, None] = {}
        for range_id in list(part.replicas) if isinstance(part, RangesPart) else [0]:
            start: bytes | None = b""
            while start is not None and (subject := _subject_of(part, range_id)) and self._may_ask(subject.raft):
                ask = partial(self._ask, subject.raft, part.group_id, range_id, start)
                digests = await ask()
                if len(set(digests.values())) > 1 and not self._judge(subject, digests, await ask()):
                    disputed[subject.name] = None
                own = digests.get(self._node, Digest(b"", SLICE_BYTES, start))
                start = own.following
                await pause(own.size_bytes)
        return list(disputed)

    def _may_ask(self, raft: Raft) -> bool:
        links = self._context.links
        is_able = links.versions().required >= _FORMAT and not links.conditions[self._node].is_damaged
        return is_able and raft.leader == self._node and len(raft.configuration.members) > 1

    async def _ask(self, raft: Raft, group: int, range_id: int, start: bytes) -> dict[NodeId, Digest]:
        self._question, self._answers = _Question(group, range_id, raft.log.last_index, start), asyncio.Queue()
        asked = [node for node in raft.configuration.members if node == self._node or self._context.is_fit(node)]
        for node in asked:
            self._send(node, self._question)
        digests: dict[NodeId, Digest] = {}
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_ANSWER_TIMEOUT_S):
                while len(digests) < len(asked):
                    digests.update([await self._answers.get()])
        return digests

    def _judge(self, subject: _Subject, *rounds: dict[NodeId, Digest]) -> bool:
        """Tell the replicas that were wrong in all rounds; return False if it is not known which are right."""
        voters, wrong = subject.raft.configuration.voters, list(rounds[0])
        for digests in rounds:
            counts = Counter(digests[node] for node in voters if node in digests)
            if not (right := [digest for digest, count in counts.items() if 2 * count > len(voters)]):
                return False
            wrong = [node for node in wrong if digests.get(node, right[0]) != right[0]]
        for node in wrong:
            text = f"its copy of {subject.name} differs from that of the majority"
            log.error("node %d is damaged: %s", node, text)
            self._send(node, _Verdict(self._context.admission_of(node), text))
        return True

    def _send(self, to: NodeId, message: _Question | _Answer | _Verdict) -> None:
        if to == self._node:
            self._receive(to, message)
        else:
            self._context.links.send(to, Kind.DIGESTS, _MESSAGES.encode(message))

    def _receive(self, sender: NodeId, message: _Question | _Answer | _Verdict) -> None:
        if isinstance(message, _Verdict):
            if message.admission == self._context.admission_of(self._node):
                self._on_damage(message.text)
        elif isinstance(message, _Answer):
            if message.question == self._question:
                self._answers.put_nowait((sender, message.digest))
        elif not self._context.failed.done():
            part = next((one for one in self._parts() if one.group_id == message.group), None)
            if subject := _subject_of(part, message.range_id):
                answer = partial(self._maybe_answer, sender, message, subject)
                subject.applier.on_applied = partial(self._context.env.background.call, answer)
                subject.applier.on_applied()

    def _maybe_answer(self, to: NodeId, question: _Question, subject: _Subject) -> None:
        if (index := subject.applied_index()) >= question.index:
            subject.applier.on_applied = None
        if index == question.index:
            try:
                self._send(to, _Answer(question, digest_of(subject.rows(question.start))))
            except Corrupt as cause:
                self._on_damage(str(cause))

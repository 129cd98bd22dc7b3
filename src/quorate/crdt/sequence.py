"""Replicated text and lists that do not interleave concurrent insertions at the same position.

Every item has an id and a position in a tree: it is the right child of the item before it, or the left child of the
item after it. Each typed character becomes a child of the previous one, so a run is a branch of the tree, and
concurrent runs at one position remain contiguous, whether typed forwards or backwards (Fugue). Deleted items remain as
tombstones without content, because other replicas may still attach items to them. Deletions have no ids: a delta for an
outdated replica lists all deleted ranges of the items that it knows.

Source: Weidner, Kleppmann 2023, "The art of the fugue"; run-length storage as in Yjs.
"""

from abc import abstractmethod
from collections import deque
from typing import Any, Generic, Self

from quorate.clocks import VersionVector
from quorate.crdt import sequence_codec
from quorate.crdt.base import CRDT, BadValue, pack, unpack
from quorate.crdt.parts import GROWN_ITEMS_MAX, C, Deleted, Part, Parts, Run, SequenceDelta
from quorate.kernel import BadContent, errors


class BadPosition(errors.UsageError):
    """A position or count is outside the text or list; nothing changed."""

    code = "BADPOSITION"


class Sequential(CRDT[SequenceDelta[C]], Generic[C]):
    """Base class of text and lists."""

    _empty: Any

    def __init__(self, *, actor: int | None = None) -> None:
        super().__init__(actor=actor)
        self._parts: Parts[C] = Parts()
        self._length = 0
        # actor → number of its items that have arrived.
        self._known: dict[int, int] = {}
        # Where typing continues: position, and the part that ends there.
        self._cursor = -1
        self._cursor_part: Part[C] = self._parts.root
        # Changes that arrived before their causes.
        self._early_runs: dict[tuple[int, int, int], Run[C]] = {}
        self._early_deleted: dict[Deleted, None] = {}

    def __len__(self) -> int:
        return self._length

    @abstractmethod
    def _pack_content(self) -> bytes:
        """Return the encoded live items."""

    @classmethod
    @abstractmethod
    def _unpack_content(cls, data: bytes) -> Any:
        """Return the live items; raise `BadContent` for other bytes."""

    def to_bytes(self) -> bytes:
        """Return the value in an envelope; see `sequence_codec` for the columns."""
        early = SequenceDelta(tuple(self._early_runs.values()), tuple(self._early_deleted))
        return sequence_codec.encode(self.kind, self._parts, self._pack_content(), early)

    @classmethod
    def from_bytes(cls, data: bytes, *, actor: int | None = None) -> Self:
        """Return the value in an envelope; raise `Undecodable` for other bytes."""
        found = cls(actor=actor)
        early = sequence_codec.decode(cls.kind, data, cls._unpack_content, found._parts, found._known)
        found._length = sum(found._parts.counts)
        found._take_runs(list(early.runs))
        found._take_deleted(list(early.deleted))
        return found

    @property
    def version(self) -> VersionVector:
        """Number of items of each actor, including deleted ones; for `changes_since`."""
        return VersionVector(self._known)

    @property
    def waiting_count(self) -> int:
        """Number of runs and deletions that wait for their causes."""
        return len(self._early_runs) + len(self._early_deleted)

    @property
    def part_count(self) -> int:
        """Number of stored runs, live and deleted."""
        return sum(len(chunk.parts) for chunk in self._parts.chunks) - 1

    def _insert(self, position: int, content: Any) -> SequenceDelta[C]:
        actor = self._actor()
        length = len(content)
        if not 0 <= position <= self._length:
            raise BadPosition(f"position {position} is out of range for length {self._length}")
        if not length:
            return SequenceDelta((), ())
        counter = self._known.get(actor, 0) + 1
        parts = self._parts
        place = -1
        if position == self._cursor:
            left = self._cursor_part
            chunk_index = -1
            inside = left.length - 1
        elif position:
            chunk_index, place, inside = parts.find(position - 1)
            left = parts.chunks[chunk_index].parts[place]
        else:
            chunk_index, place, inside, left = 0, 0, 0, parts.root
        self._length += length
        self._known[actor] = counter + length - 1
        self._cursor = position + length
        if inside + 1 == left.length and not left.rights:
            parent, is_left = (None if left is parts.root else (left.actor, left.counter + inside)), False
            grown = left.length + length
            # `left` is live or the root, whose actor is never equal.
            if left.actor == actor and left.counter + left.length == counter and grown <= GROWN_ITEMS_MAX:
                if chunk_index < 0:
                    chunk_index = parts.chunks.index(left.chunk)
                left.content += content
                left.length = grown
                parts.count(chunk_index, length)
                self._cursor_part = left
                return SequenceDelta((Run(actor, counter, length, parent, is_left, content),), ())
        else:
            if place < 0:
                chunk_index, place = parts.place_of(left)
            behind = self._behind(left, chunk_index, place, inside)
            parent, is_left = behind.id, True
        part: Part[C] = Part(actor, counter, length, content, parent, is_left)
        if is_left:
            behind.lefts = [part]
        else:
            left.rights = [part]
        if is_left or place < 0:
            # Not known yet, or changed by a split.
            chunk_index, place = parts.place_of(left)
        parts.put_after(chunk_index, place, part, length)
        parts.register(part)
        self._cursor_part = part
        return SequenceDelta((Run(actor, counter, length, parent, is_left, content),), ())

    def _behind(self, left: Part[C], chunk_index: int, place: int, inside: int) -> Part[C]:
        """Return the part that begins directly after an item, splitting a part if necessary."""
        parts = self._parts
        if inside + 1 < left.length:
            return parts.split(chunk_index, place, inside + 1)
        chunk = parts.chunks[chunk_index]
        if place + 1 < len(chunk.parts):
            return chunk.parts[place + 1]
        return parts.chunks[chunk_index + 1].parts[0]

    def delete(self, position: int, count: int = 1) -> SequenceDelta[C]:
        """Delete items starting at a position; return the delta.

        Raises:
            BadPosition: the range is not inside the text or list; nothing changed.
        """
        self._actor()
        if not 0 <= position <= position + count <= self._length:
            raise BadPosition(f"cannot delete {count} items at position {position} of {self._length}")
        parts = self._parts
        gone: list[Deleted] = []
        left = count
        while left:
            chunk_index, place, inside = parts.find(position)
            part = parts.chunks[chunk_index].parts[place]
            here = min(left, part.length - inside)
            gone.append(Deleted(part.actor, part.counter + inside, here))
            parts.delete(chunk_index, place, inside, here)
            left -= here
        self._length -= count
        part = self._cursor_part
        if self._cursor == position + count and part.content is not None and count and len(gone) == 1:
            # Backspace: typing can continue at the end of the part if the deleted items were at the end of this part.
            self._cursor = (
                position if gone[0].actor == part.actor and gone[0].counter == part.counter + part.length else -1
            )
        else:
            self._cursor = -1
        return SequenceDelta((), tuple(gone))

    def merge(self, other: Self) -> None:
        """Merge the state of another replica. Complexity: O(parts of the other)."""
        self._check(other)
        if other is not self:
            self.apply(other.changes_since(self.version))

    def delta(self, since: Self) -> SequenceDelta[C]:
        """Return the changes that another replica lacks."""
        self._check(since)
        return self.changes_since(since.version)

    def changes_since(self, version: VersionVector) -> SequenceDelta[C]:
        """Return all changes that a replica with this version lacks, and the deletions of items that it knows."""
        runs: list[Run[C]] = []
        deleted: list[Deleted] = []
        for actor in sorted(self._known):
            known = version[actor]
            for first in self._parts.firsts(actor):
                part: Part[C] | None = first
                while part is not None:
                    end = part.counter + part.length
                    if part.counter > known:
                        runs.append(Run(actor, part.counter, part.length, part.parent, part.is_left, part.content))
                    else:
                        if part.content is None:
                            _note(deleted, actor, part.counter, min(end, known + 1) - part.counter)
                        if end > known + 1:
                            skip = known + 1 - part.counter
                            content = None if part.content is None else part.content[skip:]
                            rest = part.length - skip
                            runs.append(Run(actor, known + 1, rest, (actor, known), is_left=False, content=content))
                    part = part.next_part
        return SequenceDelta((*runs, *self._early_runs.values()), (*deleted, *self._early_deleted))

    def apply(self, delta: SequenceDelta[C]) -> None:
        """Merge a delta; changes that arrive before their causes wait for them."""
        if not isinstance(delta, SequenceDelta) or any(
            run.content is not None and type(run.content) is not type(self._empty) for run in delta.runs
        ):
            self._check(delta)
            self._check(None)
        self._cursor = -1
        self._take_runs([*self._early_runs.values(), *delta.runs])
        self._take_deleted([*self._early_deleted, *delta.deleted])

    def _take_runs(self, runs: list[Run[C]]) -> None:
        queues: dict[int, deque[Run[C]]] = {}
        for run in sorted(runs, key=_order):
            queues.setdefault(run.actor, deque()).append(run)
        moved = True
        while moved:
            moved = False
            for queue in queues.values():
                while queue and self._can_take(queue[0]):
                    self._take(queue.popleft())
                    moved = True
        self._early_runs = {_order(run): run for actor in sorted(queues) for run in queues[actor]}

    def _can_take(self, run: Run[C]) -> bool:
        known = self._known.get(run.actor, 0)
        if run.counter > known + 1:
            return False
        if run.counter <= known or run.parent is None:
            return True
        return run.parent[1] <= self._known.get(run.parent[0], 0)

    def _take(self, run: Run[C]) -> None:
        actor, counter, length, parent, is_left, content = run
        skip = self._known.get(actor, 0) + 1 - counter
        if content is None:
            # The items may be known and not yet deleted here.
            self._delete_range(actor, counter, min(skip, length))
        if skip >= length:
            return
        if skip:
            counter, length, parent, is_left = counter + skip, length - skip, (actor, counter + skip - 1), False
            content = None if content is None else content[skip:]
        self._known[actor] = counter + length - 1
        self._parts.attach(Part(actor, counter, length, content, parent, is_left))
        self._length += 0 if content is None else length

    def _take_deleted(self, deleted: list[Deleted]) -> None:
        early: dict[Deleted, None] = {}
        for actor, counter, length in sorted(deleted):
            here = min(length, max(0, self._known.get(actor, 0) + 1 - counter))
            self._delete_range(actor, counter, here)
            if here < length:
                early[Deleted(actor, counter + here, length - here)] = None
        self._early_deleted = early

    def _delete_range(self, actor: int, counter: int, length: int) -> None:
        end = counter + length
        while counter < end:
            part = self._parts.at((actor, counter))
            part_end = part.counter + part.length
            here = min(end, part_end) - counter
            if part.content is not None:
                self._parts.delete(*self._parts.place_of(part), counter - part.counter, here)
                self._length -= here
            counter += here


def _order(run: Run[C]) -> tuple[int, int, int]:
    return (run.actor, run.counter, run.length)


def _note(deleted: list[Deleted], actor: int, counter: int, length: int) -> None:
    if deleted and deleted[-1].actor == actor and deleted[-1].counter + deleted[-1].length == counter:
        deleted[-1] = Deleted(actor, deleted[-1].counter, deleted[-1].length + length)
    else:
        deleted.append(Deleted(actor, counter, length))


class Text(Sequential[str]):
    """Replicated text.

    Example:
        >>> here, there = Text(actor=1), Text(actor=2)
        >>> there.apply(here.insert(0, "Hello!"))
        >>> name, mark = here.insert(5, " Ada"), there.insert(5, " and all")
        >>> there.apply(name)
        >>> here.apply(mark)
        >>> here.value == there.value, here.value
        (True, 'Hello Ada and all!')
    """

    kind = "text"
    _empty = ""

    @property
    def value(self) -> str:
        """The text. Complexity: O(parts + length)."""
        return "".join([part.content for chunk in self._parts.chunks for part in chunk.parts if part.content])

    def __str__(self) -> str:
        return self.value

    def insert(self, position: int, text: str) -> SequenceDelta[str]:
        """Insert text before a position; return the delta. Complexity: O(1) for continued typing."""
        if not text.isascii():
            try:
                text.encode()
            except UnicodeEncodeError as cause:
                raise BadValue("text must not contain lone surrogates") from cause
        return self._insert(position, text)

    def _pack_content(self) -> bytes:
        return self.value.encode()

    @classmethod
    def _unpack_content(cls, data: bytes) -> str:
        try:
            return data.decode()
        except UnicodeDecodeError as cause:
            raise BadContent("the text is not valid UTF-8") from cause

    @staticmethod
    def pack_delta(delta: SequenceDelta[str]) -> bytes:
        """Return a delta in an envelope."""
        return sequence_codec.encode_text_delta(delta)

    @staticmethod
    def unpack_delta(data: bytes) -> SequenceDelta[str]:
        """Return the delta in an envelope; raise `Undecodable` for other bytes."""
        return sequence_codec.decode_text_delta(data)


class ReplicatedList(Sequential[tuple[object, ...]]):
    """A replicated list of plain values.

    Example:
        >>> tasks = ReplicatedList(actor=1)
        >>> _ = tasks.insert(0, ["wash", "dry"]), tasks.insert(1, [{"rinse": 2}]), tasks.delete(0)
        >>> tasks.value
        [{'rinse': 2}, 'dry']
    """

    kind = "list"
    _empty = ()

    @property
    def value(self) -> list[object]:
        """The items."""
        return [item for chunk in self._parts.chunks for part in chunk.parts for item in part.content or ()]

    def insert(self, position: int, items: list[object]) -> SequenceDelta[tuple[object, ...]]:
        """Insert plain values before a position; return the delta. Raise `BadValue` unless they are plain data."""
        pack(items)
        return self._insert(position, tuple(items))

    def _pack_content(self) -> bytes:
        return pack(self.value)

    @classmethod
    def _unpack_content(cls, data: bytes) -> tuple[object, ...]:
        content = unpack(data)
        if not isinstance(content, list):
            raise BadContent("the content of a list must be a list")
        return tuple(content)

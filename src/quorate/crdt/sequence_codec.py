"""Encoding of text and lists: one column per property of the runs, in document order.

Runs are merged as far as possible, so equal states have equal bytes. The parent of a run is usually next to it in the
document ("right child of the previous run", "left child of the next run") and then takes two bits.

Layout      MessagePack [actors, heads, counters, indexes, parents, content, early runs, early deletions]:
            heads: length·8 + deleted·4 + relation (0 right child of the item before, 1 left child of the item after,
            2 right and 3 left child of an explicit item); counters: the first counter minus the next expected one of
            this actor; indexes: of the actors, empty if there is only one; parents: [actor, counter] of explicit
            items, concatenated, actor -1 for the root; content: the live items of all runs.
Complexity  O(runs + live items), both ways; decoding checks that the runs form a tree and are in its order.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from typing import Any, Generic, NamedTuple, cast

import msgspec

from quorate.crdt.base import Actor, Count
from quorate.crdt.parts import CHUNK_PARTS_MAX, ROOT_ACTOR, C, Chunk, Deleted, ItemId, Part, Parts, Run, SequenceDelta
from quorate.kernel import BadContent, Envelope

_RIGHT_OF_BEFORE, _LEFT_OF_BEHIND, _RIGHT, _LEFT = 0, 1, 2, 3
_RunForm = tuple[Actor, Count, Count, tuple[Actor, Count] | None, bool, Any]
_DeletedForm = tuple[Actor, Count, Count]


class _Form(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    actors: list[Actor]
    heads: list[int]
    counters: list[int]
    indexes: list[int]
    parents: list[int]
    content: bytes
    early_runs: list[_RunForm]
    early_deleted: list[_DeletedForm]


class _Span(NamedTuple):
    actor: int
    counter: int
    length: int
    is_deleted: bool
    parent: ItemId | None
    is_left: bool


_DeltaForm = tuple[list[_RunForm], list[_DeletedForm]]
_TEXT_DELTA: Envelope[tuple[list[Any], list[tuple[int, int, int]]]] = Envelope("text-delta", 1, _DeltaForm)


def encode(kind: str, parts: Parts[C], content: bytes, early: SequenceDelta[C]) -> bytes:
    """Return the envelope of a text or list. Its live items are already encoded; `early` waits for its causes."""
    return Envelope[_Form](kind, 1, _Form).encode(_to_form(parts, content, early))


def decode(
    kind: str, data: bytes, unpack: Callable[[bytes], Any], parts: Parts[C], known: dict[int, int]
) -> SequenceDelta[C]:
    """Fill empty parts and the item count of each actor, and return the early changes. Raise `Undecodable`."""
    form = Envelope[_Form](kind, 1, _Form).decode(data)
    _Reader(parts, known, form, content := unpack(form.content)).fill()
    runs = tuple(_run(run, content[:0]) for run in form.early_runs)
    return SequenceDelta(runs, tuple(Deleted(*each) for each in form.early_deleted))


def encode_text_delta(delta: SequenceDelta[str]) -> bytes:
    """Return an envelope with a MessagePack array: [runs, deletions]."""
    return _TEXT_DELTA.encode((list(delta.runs), list(delta.deleted)))


def decode_text_delta(data: bytes) -> SequenceDelta[str]:
    """Return the delta in an envelope; raise `Undecodable` for other bytes."""
    runs, deleted = _TEXT_DELTA.decode(data)
    return SequenceDelta(tuple(_run(run, "") for run in runs), tuple(Deleted(*each) for each in deleted))


def _run(form: Any, empty: Any) -> Run[Any]:
    actor, counter, length, parent, is_left, content = form
    if isinstance(content, list) and isinstance(empty, tuple):
        content = tuple(content)
    if content is not None and (type(content) is not type(empty) or len(content) != length):
        raise BadContent("the length of a run does not match its content")
    if parent == (actor, counter) or (parent is None and is_left):
        raise BadContent("a run has an invalid parent")
    return Run(actor, counter, length, parent, is_left, content)


def _spans(parts: Parts[C]) -> list[_Span]:
    """Return the parts in order, merged where one continues the previous one."""
    spans: list[_Span] = []
    actor, end, is_deleted, start, length = -2, 0, False, 0, 0
    parent: ItemId | None = None
    is_left = False
    for part in parts:
        if part.actor < 0:
            continue
        if (
            part.actor == actor
            and part.counter == end
            and (part.content is None) is is_deleted
            and not part.is_left
            and part.parent == (actor, end - 1)
        ):
            end += part.length
            length += part.length
            continue
        if length:
            spans.append(_Span(actor, start, length, is_deleted, parent, is_left))
        actor, start, length, is_deleted = part.actor, part.counter, part.length, part.content is None
        parent, is_left, end = part.parent, part.is_left, part.counter + part.length
    if length:
        spans.append(_Span(actor, start, length, is_deleted, parent, is_left))
    return spans


def _to_form(parts: Parts[C], content: bytes, early: SequenceDelta[C]) -> _Form:
    spans = _spans(parts)
    actors = sorted({span.actor: None for span in spans})
    index_of = {actor: index for index, actor in enumerate(actors)}
    expected = dict.fromkeys(actors, 1)
    heads: list[int] = []
    counters: list[int] = []
    parents: list[int] = []
    before: ItemId | None = None
    for place, span in enumerate(spans):
        actor, counter, length, is_deleted, parent, is_left = span
        if not is_left and parent == before:
            code = _RIGHT_OF_BEFORE
        elif is_left and place + 1 < len(spans) and parent == spans[place + 1][:2]:
            code = _LEFT_OF_BEHIND
        else:
            code = _LEFT if is_left else _RIGHT
            parents += (ROOT_ACTOR, 0) if parent is None else parent
        heads.append(length << 3 | is_deleted << 2 | code)
        counters.append(counter - expected[actor])
        expected[actor] = counter + length
        before = (actor, counter + length - 1)
    indexes = [index_of[span.actor] for span in spans] if len(actors) > 1 else []
    early_runs = [cast("_RunForm", tuple(run)) for run in early.runs]
    return _Form(actors, heads, counters, indexes, parents, content, early_runs, list(early.deleted))


class _Reader(Generic[C]):
    """Builds the parts of an empty sequence from untrusted columns."""

    def __init__(self, parts: Parts[C], known: dict[int, int], form: _Form, content: Any) -> None:
        self._parts: Parts[C] = parts
        self._known = known
        self._form = form
        self._content = content

    def fill(self) -> None:
        """Fill the sequence, or raise `BadContent`."""
        spans = self._read_spans()
        cuts = self._cuts(spans)
        parts = self._make(spans, cuts)
        self._index(parts)

    def _read_spans(self) -> list[_Span]:
        form = self._form
        actors, count = form.actors, len(form.heads)
        indexes = form.indexes if len(actors) > 1 else [0] * count
        if len(form.counters) != count or len(indexes) != count or actors != sorted(dict.fromkeys(actors)):
            raise BadContent("the columns have different lengths")
        if count and not all(0 <= index < len(actors) for index in indexes):
            raise BadContent("an actor index is out of range")
        expected = dict.fromkeys(actors, 1)
        ids: list[tuple[int, int, int]] = []
        for head, difference, index in zip(form.heads, form.counters, indexes, strict=True):
            actor, length = actors[index], head >> 3
            counter = expected[actor] + difference
            if length < 1 or counter < 1:
                raise BadContent("a run has no items")
            expected[actor] = counter + length
            ids.append((actor, counter, length))
        spans: list[_Span] = []
        explicit = iter(form.parents)
        before: ItemId | None = None
        for place, (head, (actor, counter, length)) in enumerate(zip(form.heads, ids, strict=True)):
            code = head & 3
            parent: ItemId | None = before
            if code == _LEFT_OF_BEHIND:
                if place + 1 == count:
                    raise BadContent("the last run refers to a next run")
                parent = ids[place + 1][:2]
            elif code != _RIGHT_OF_BEFORE:
                parent = (next(explicit, -2), next(explicit, -2))
                if parent[0] == ROOT_ACTOR:
                    parent = None
            spans.append(_Span(actor, counter, length, bool(head & 4), parent, code in {_LEFT_OF_BEHIND, _LEFT}))
            before = (actor, counter + length - 1)
        if next(explicit, None) is not None:
            raise BadContent("there are more parents than runs")
        return spans

    def _cuts(self, spans: list[_Span]) -> dict[int, list[int]]:
        """Return, for each actor, the counters at which a part must begin because another run is attached there."""
        cuts: dict[int, list[int]] = {actor: [] for actor in self._form.actors}
        for span in spans:
            if span.parent is not None:
                if span.parent[0] not in cuts or span.parent[1] < 1:
                    raise BadContent("the parent of a run does not exist")
                cuts[span.parent[0]].append(span.parent[1] + (not span.is_left))
        return {actor: sorted(dict.fromkeys(counters)) for actor, counters in cuts.items()}

    def _make(self, spans: list[_Span], cuts: dict[int, list[int]]) -> list[Part[C]]:
        parts: list[Part[C]] = []
        content, used = self._content, 0
        for actor, counter, length, is_deleted, parent, is_left in spans:
            mine, start, end = cuts[actor], counter, counter + length
            inside = mine[bisect_right(mine, start) : bisect_left(mine, end)]
            part_parent, side = parent, is_left
            for stop in [*inside, end]:
                size = stop - start
                parts.append(
                    Part(actor, start, size, None if is_deleted else content[used : used + size], part_parent, side)
                )
                used += 0 if is_deleted else size
                part_parent, side, start = (actor, stop - 1), False, stop
        if used != len(content):
            raise BadContent("the length of the content does not match the runs")
        return parts

    def _index(self, parts: list[Part[C]]) -> None:
        inner, known = self._parts, self._known
        by_id = sorted(parts, key=lambda part: (part.actor, part.counter))
        ends: dict[ItemId, Part[C]] = {}
        begins: dict[ItemId, Part[C]] = {}
        for part in by_id:
            if part.counter != known.get(part.actor, 0) + 1:
                raise BadContent("an item is missing or duplicated")
            known[part.actor] = part.counter + part.length - 1
            inner.register(part)
            begins[part.actor, part.counter] = ends[part.actor, part.counter + part.length - 1] = part
        for part in by_id:
            # In order of ids, so that siblings are sorted.
            if part.parent is None:
                found: Part[C] | None = inner.root
            else:
                found = (begins if part.is_left else ends).get(part.parent)
            if found is None or (part.is_left and part.parent is None):
                raise BadContent("the parent of a run does not exist")
            holder = found
            if part.is_left:
                holder.lefts = [*(holder.lefts or ()), part]
            else:
                holder.rights = [*(holder.rights or ()), part]
        _check_order(inner.root, parts)
        every = [inner.root, *parts]
        size = CHUNK_PARTS_MAX // 2
        inner.chunks = [Chunk(every[start : start + size]) for start in range(0, len(every), size)]
        inner.counts = [sum(p.length for p in c.parts if p.content is not None) for c in inner.chunks]


def _check_order(root: Part[C], parts: list[Part[C]]) -> None:
    """Raise `BadContent` unless the parts are the in-order walk of the tree. Complexity: O(parts)."""
    place = 0
    # A part is pushed twice: first to visit its left children, then to visit itself.
    stack: list[tuple[Part[C], bool]] = [(part, False) for part in reversed(root.rights or ())]
    while stack:
        part, is_open = stack.pop()
        if not is_open and part.lefts:
            stack.append((part, True))
            stack += [(left, False) for left in reversed(part.lefts)]
            continue
        if place == len(parts) or parts[place] is not part:
            raise BadContent("the runs are not in the order of their tree")
        place += 1
        if part.rights:
            stack += [(right, False) for right in reversed(part.rights)]
    if place != len(parts):
        raise BadContent("the parents of some runs form a cycle")

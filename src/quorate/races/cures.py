"""Finds the row and the two lines of a race in a failing run, and a cure. The verdict does not depend on this."""

import re
import textwrap
from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from quorate.races.interleaving import Event, Trace
from quorate.races.points import Point
from quorate.races.row_sets import both
from quorate.races.statement_texts import (
    Precautions,
    looked_up_columns,
    may_change_other_columns,
    may_change_result,
    printable,
    shortened,
)

_LOCK: Final = "select_for_update() (in SQLAlchemy, with_for_update())"
_READS: Final = ("select", "read", "lock")
_WRITES: Final = ("insert", "replace", "update", "delete", "write")
_ATOMIC_CALLS: Final = ("incr", "decr", "hincr", "setnx", "cache.add", "cache.incr")
_WIDTH: Final = 200
_MAKES_STALE: Final = "makes that read stale"


class RacingPair(NamedTuple):
    """A point, and a write of another actor that it has not seen or not expected."""

    # Such as "update" for a lost update, or "deadlock".
    kind: str
    first: Event
    second: Event


def is_task(actor: str) -> bool:
    """Return whether an actor is a task or one of its threads."""
    return actor.startswith("t")


def title_of(actor: str) -> str:
    """Return an actor as the card names it."""
    return f"task {actor[1:]}" if is_task(actor) else f"request {actor}"


def shown(point: Point) -> str:
    """Return the text of a point with its parameters, and without the long lists of an ORM."""
    if point.kind == "statement":
        text = shortened(point.bound_text or point.text)
    elif point.bound_text.startswith(point.text) and "\\x" not in point.bound_text:  # a command that people can read
        text = _key_name(point.bound_text)
    else:
        text = _key_name(point.text)
    return printable(textwrap.shorten(text, _WIDTH, placeholder=" …"))


def _key_name(text: str) -> str:
    return re.sub(r"django:\{[^{}]*+\}:", "cache ", text)


def find_race(trace: Trace, subjects: Collection[str]) -> RacingPair | None:
    """Return the most likely cause of a failure. `subjects` are those in which the outcome is wrong."""
    passed = [one for one in trace.told_events if not one.remark]
    if pair := _deadlock(trace.told_events) or _failed_reread(passed, subjects):
        return pair
    ranked = list(_pairs(passed, subjects))
    if not ranked:
        return None
    _, pair = max(ranked, key=lambda one: one[0])
    return pair._replace(kind="conflict") if trace.conflicts else pair


def _roles_of(pair: RacingPair) -> tuple[tuple[str, str], tuple[str, str]]:
    """Return the label and the mark of both steps."""
    other = title_of(pair.second.actor)
    if pair.kind == "deadlock":
        return ("waits", f"waits for {other}"), ("waits", f"waits for {title_of(pair.first.actor)}")
    if pair.kind == "reread":
        return ("read", "misses the row"), ("write", "takes the row away")
    if pair.first.point.verb in _READS or pair.first.point.has_check:
        return ("read", "stale read"), ("write", _MAKES_STALE)
    return ("write", f"{other} comes in between"), ("write", "uses the same row or key")


def marks_of(pair: RacingPair, events: Sequence[Event]) -> dict[int, str]:
    """Return a remark for the two steps of a race, by their places among some events."""
    (_, first), (_, second) = _roles_of(pair)
    marks = {id(pair.first): first, id(pair.second): second}
    places = {id(event): index for index, event in enumerate(events) if id(event) in marks}
    if second == _MAKES_STALE and list(places) == [id(pair.second), id(pair.first)]:
        marks[id(pair.second)] = "not committed before the read below"
    return {index: marks[key] for key, index in places.items()}


def _deadlock(events: Sequence[Event]) -> RacingPair | None:
    """Return the statement that waited for the victim of a deadlock, and that of the victim.

    PostgreSQL may end the one that has waited first. Then the other one goes on within its step, and has no remark.
    """
    for index, victim in enumerate(events):
        if victim.point.error.startswith("Deadlock") and not victim.remark:
            taken = [one.point for one in events[:index] if one.actor == victim.actor and not one.remark]
            latest = {one.actor: one for one in events[:index] if one.actor != victim.actor}
            others = [one for one in latest.values() if one.point.kind == "statement"]
            blocked = [one for one in others if any(_common(one.point, earlier) for earlier in taken)]
            if found := blocked or [one for one in others if one.remark] or others:
                return RacingPair("deadlock", found[-1], victim)
    return None


def _failed_reread(events: Sequence[Event], subjects: Collection[str]) -> RacingPair | None:
    """Return a query after which a request fails, if another actor has changed its row since the request used it."""
    for end in events:
        has_failed = end.point.has_raised or end.point.status in (404, 500)
        if not has_failed or f"result {end.actor}" not in subjects:
            continue
        own = [at for at, one in enumerate(events) if one.actor == end.actor and one.point.verb in _READS + _WRITES]
        if not own or (read := events[own[-1]]).point.verb not in _READS:
            continue
        for index, write in enumerate(events):
            if write.actor == end.actor or write.point.verb not in ("update", "delete"):
                continue
            seen_at = _visible_at(events, index)
            was_used = any(_common(events[at].point, write.point) for at in own if at < seen_at)
            if was_used and seen_at < own[-1] and _common(read.point, write.point):
                return RacingPair("reread", read, write)
    return None


def _visible_at(events: Sequence[Event], index: int) -> int:
    own = (n for n in range(index, len(events)) if events[n].actor == events[index].actor)
    return next((n for n in own if events[n].point.committed), -1)


def explain(pair: RacingPair, events: Sequence[Event]) -> list[tuple[str, str]]:
    """Return the rows of the card about a race."""
    names = [_common(pair.first.point, pair.second.point)]
    if pair.kind == "deadlock":  # each waits for a row that the other has taken before
        names = [_common(one.point, one.point) for one in pair[1:]]
    rows = [("row" if pair.second.point.kind == "statement" else "key", "; ".join(dict.fromkeys(filter(None, names))))]
    for (label, _), (actor, point, _) in zip(_roles_of(pair), (pair.first, pair.second), strict=True):
        rows.append((label, f"{point.line} ({title_of(actor)}): {shown(point)}"))
        if point.place not in ("", point.line):
            rows.append(("", f"  called from {point.place}"))
    return [*rows, ("cure", "; or ".join(_Advice(pair, events).cures()))]


def crash_cure(events: Sequence[Event], victim: str, *, has_retry: bool) -> str:
    """Return the cure for the crash of an actor, from the run without a crash."""
    own = [one.point for one in events if one.actor == victim]
    has_tasks = not is_task(victim) and any(is_task(one.actor) for one in events)
    commits = [one for one in own if one.committed]
    cures = []
    if has_tasks and any(one.kind in ("call", "outside") and one.verb != "read" for one in own):
        cures.append("commit the writes and their tasks in one transaction")
    elif len(commits) > 1:
        cures.append(f"make the commits at {commits[0].line} and {commits[-1].line} one transaction")
    if has_retry or is_task(victim):
        cures.append("make what may be repeated check a unique key, and pass that key to outside systems")
    return "; ".join(cures) or "move the outside effect into a task that commits with the writes"


def _common(point: Point, write: Point) -> str:
    """Return a row or key that a point uses and another one writes or locks, or ""."""
    if write.kind != "statement" or not write.own_access.images:
        return _key_name(min(point.subjects & write.subjects, default=""))
    names = []
    for name, rows in write.own_access.images.items():
        table = name.removeprefix("locks of ")
        filters = point.own_access.filters
        for wanted in filters.get(f"rows of {table}", set()) | filters.get(name, set()):
            for row in filter(wanted.matches, rows):
                values = both(row.values, wanted.values)
                columns = [one for one in row.key if one in values and one != row.drawn] or wanted.values
                if write.verb == "insert" and wanted.values:  # a random key of the new row tells nothing
                    columns = wanted.values
                parts = [f"{one}={' or '.join(sorted(map(repr, values[one]))[:3])}" for one in columns]
                names.append((table not in write.subjects, not parts, f"{table} {', '.join(parts)}".strip()))
    return min(names)[2] if names else ""


def _pairs(events: Sequence[Event], subjects: Collection[str]) -> Iterator[tuple[tuple[int, ...], RacingPair]]:
    """Yield each point with a write of another actor that it has not seen, ranked by the signs of a race.

    Of several stale reads with the same signs, the last one has usually decided. Earlier ones authenticate or load.
    """
    writes = [
        (n, _visible_at(events, n), one)
        for n, one in enumerate(events)
        if one.point.verb in _WRITES or one.point.has_check
    ]
    for index, first in enumerate(events):
        own = [(seen_at, one.point) for n, seen_at, one in writes if one.actor == first.actor and n > index]
        for at, seen_at, write in writes:
            is_check = first.point.has_check and write.point.has_check  # a function hides its rows
            if write.actor == first.actor or seen_at < index or not (is_check or _common(first.point, write.point)):
                continue
            is_read = first.point.verb in _READS
            changed = [one for _, one in own if _common(first.point, one)]
            # The writer has in turn missed a later write of the reader.
            is_mutual = any(
                one.actor == write.actor and _common(one.point, later) for end, later in own for one in events[:end]
            )
            kind = _kind_of(write.point, [one for _, one in own])
            if is_task(first.actor) and not is_task(write.actor) and not (changed and at > index):
                kind = "early"
            elif is_check:
                kind = "check"
            elif not is_read or not (own or "mail" in subjects):
                kind = "split"
            elif kind != "write" and any(name.startswith("cache") for name in subjects):
                kind = "cache"
            is_wrong = any(name.lower() in write.point.subjects for name in subjects) or any(
                one.error for one in changed
            )
            is_stale = _can_make_stale(write.point, first.point)
            signs = (is_read or is_check, is_stale, is_mutual or is_check, kind == "cache", first.point.verb != "lock")
            is_overtaken = any(seen_at < end for end, _ in own)
            yield (*signs, is_wrong, bool(changed), is_overtaken, index), RacingPair(kind, first, write)


def _can_make_stale(write: Point, read: Point) -> bool:
    return write.kind != "statement" or (not write.is_void and may_change_result(write.text, read.text))


def _kind_of(write: Point, others: Sequence[Point]) -> str:
    """Return the kind of cure for a write that a reader has missed, given the reader's own later writes.

    F() cures neither a delete nor write skew, in which the two change different rows. A constraint cannot cure an
    insert that already tolerates conflicts.
    """
    statements = [one for one in others if one.kind == "statement"]
    is_skew = write.verb == "update" and statements and not any(_common(one, write) for one in statements)
    is_upsert = write.verb == "insert" and Precautions.of(write.text).is_upsert
    return "lock" if is_skew or is_upsert or write.verb in ("replace", "delete") else write.verb


def _around(insert: Point) -> str:
    """After an error, PostgreSQL refuses all further statements of the transaction."""
    return " around a savepoint" if insert.is_in_transaction else ""


class _Advice:
    """The usual cures for a race, without those that the run shows to be in place."""

    def __init__(self, pair: RacingPair, events: Sequence[Event]) -> None:
        self._pair = pair
        self._read = pair.first.point
        self._write = pair.second.point
        self._reader = [one.point for one in events if one.actor == pair.first.actor and not one.remark]
        self._writer = [one.point for one in events if one.actor == pair.second.actor and not one.remark]
        start = next((index for index, one in enumerate(self._reader) if one is self._read), 0)
        self._following = self._reader[start + 1 :]
        writes = [one for one in self._following if one.verb in _WRITES]
        # The write that the reader bases on what it has read.
        self._own_write = next((one for one in writes if _common(self._read, one)), writes[0] if writes else None)
        end = next((index for index, one in enumerate(self._reader) if one is self._own_write), start + 1)
        self._is_atomic = all(one.is_in_transaction for one in self._reader[start:end] if one.kind == "statement")

    def cures(self) -> Iterator[str]:
        kind = self._pair.kind
        if kind == "deadlock":
            is_sorted = any(one.verb == "lock" and Precautions.of(one.text).is_sorted for one in self._reader)
            example = ", also across statements" if is_sorted else ', as in one query with order_by("pk")'
            yield f"lock rows in the same order everywhere{example}"
        elif kind == "reread":
            yield f"expect at {self._read.line} that the row has changed or is gone since this request last used it"
            yield "keep the row locked from its first use until this query"
        elif kind == "conflict":
            yield "catch the serialization failure (SQLSTATE 40001), and run the whole transaction again"
            yield f'use the level "read committed", and in both, first lock a common row with {_LOCK}'
        elif kind == "check":
            yield (
                f"in both, use one transaction that first locks a common row with {_LOCK}, "
                "because a check inside a statement does not see uncommitted rows"
            )
        elif kind == "early":
            yield self._for_task()
        elif self._write.kind != "statement":
            yield from self._for_key()
        elif kind == "cache":
            yield self._for_cache()
        else:
            if kind == "insert":
                yield from self._for_insert()
            yield self._with_lock()
            if kind == "update":
                yield from self._for_update()
            if not (self._read.is_serializable and self._write.is_serializable):
                yield 'run both as transactions at the level "serializable", and retry those that fail'

    def _with_lock(self) -> str:
        locks = [one for one in self._reader if one.verb == "lock"]
        own = [one for one in locks if _common(one, self._write)]
        if own and any(one is own[0] for one in self._following):
            return f"the lock at {own[0].line} comes after this read; use only what is read under the lock"
        if own and not self._is_atomic:
            return f"the lock at {own[0].line} ends before the write; keep both in one transaction"
        if own and self._write.verb == "insert":
            return f"the lock at {own[0].line} does not cover new rows; in both, first lock a row that exists"
        locks = [one for one in locks if one in own or any(one.own_access.images.values())]
        if locks and not any(one.verb == "lock" for one in self._writer):
            return f"take the lock of {locks[0].line} in {title_of(self._pair.second.actor)} too"
        if locks:
            return (
                f"the lock at {locks[0].line} does not keep the two apart; hold one on a common row from read to write"
            )
        if self._pair.kind == "split" and not (self._is_atomic and self._write.is_in_transaction):
            return f"in both, use one transaction that begins with {_LOCK}"
        query = Precautions.of(self._read.bound_text or self._read.text)
        when = "" if self._is_atomic else " in one transaction with the write"
        if self._pair.kind != "update" or query.is_summary:
            return f"in both, first lock a common row with {_LOCK}{when}"
        which = ', and name its table in `of`, as in of=("self",)' if query.has_outer_join else ""
        return f"read the row with {_LOCK}{when}{which}"

    def _for_update(self) -> Iterator[str]:
        present = Precautions.of((self._own_write or self._write).text)
        if not present.is_relative and not present.is_conditional:
            yield "change it in one UPDATE, with F() and the condition in its filter"
        elif not present.is_conditional:
            yield "put the condition into the filter of the UPDATE, and check how many rows it has changed"
        # A whole model is saved with all the columns that were loaded, except for its key.
        is_whole = present.column_count >= max(2, Precautions.of(self._read.text).column_count - 1)
        texts = [point.bound_text or point.text for point in (self._own_write or self._write, self._write)]
        if is_whole and not present.is_relative and (self._own_write is None or may_change_other_columns(*texts)):
            yield "save only your own columns, with update_fields"

    def _for_insert(self) -> Iterator[str]:
        """A constraint or a shared row is right only if the query looks for one row, and has not found it."""
        query = self._read.bound_text or self._read.text
        columns = looked_up_columns(query) if self._read.subjects == self._write.subjects else []
        for points in (self._reader, self._writer):
            for one in points:
                if one.verb == "insert" and one.error and one.subjects == self._write.subjects:
                    if points[-1].has_raised or points[-1].status == 500:
                        then = "go on as if the query had found the row" if columns else "begin again with the query"
                        yield f"catch IntegrityError at {one.line}{_around(one)}, and then {then}"
                    return
        if columns and self._own_write is not None and self._own_write.subjects == self._write.subjects:
            checked = self._write.own_access.filters.get(f"locks of {min(self._write.subjects)}", ())
            if not self._read.has_rows and not any({*columns} <= one.values.keys() for one in checked):
                partial = " (a partial one, if the query always looks for the same state)" if len(columns) > 1 else ""
                yield (
                    f"add a unique constraint on {', '.join(columns)}{partial}, and answer its IntegrityError"
                    f"{_around(self._own_write)} as if the query had found the row"
                )

    def _for_task(self) -> str:
        if not self._write.is_in_transaction:
            return f"enqueue the task after the write at {self._write.line}"
        return (
            "enqueue the task as part of the transaction of this write, with put_in() or Quorate's backend for "
            "Django's tasks; transaction.on_commit() also ends this race, but a crash can then lose the task"
        )

    def _for_key(self) -> Iterator[str]:
        used = self._own_write or self._write
        if not used.text.lower().startswith(_ATOMIC_CALLS) and "NX" not in used.bound_text.upper().split():
            present = {one.text.partition(" ")[0] for one in self._reader}
            calls = [f"{name}()" for name in ("cache.add", "cache.incr") if name not in present]
            yield f"use one atomic call, such as {', '.join([*calls, 'a script'])} or db.run()"
        elif self._read.verb == "read":
            yield "decide by the reply of the write, and not by an earlier read"
        yield "in both, hold the same lock from the first of these calls to the last"

    def _for_cache(self) -> str:
        is_in_transaction = False
        is_early = False
        for point in self._writer:
            if point.kind == "statement":
                is_in_transaction = point.is_in_transaction
            elif point.verb == "write":
                is_early = is_in_transaction
        cure = "fill the cache only while holding a lock that the writer takes too"
        return f"change the cache in transaction.on_commit(), and {cure}" if is_early else cure

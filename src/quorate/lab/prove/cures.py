"""Finds the two lines of a race in a failing run, and the usual cure. The verdict does not depend on this."""

import re
import textwrap
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from quorate.lab.prove.interleaving import Event
from quorate.lab.prove.points import Point

_SERIALIZABLE: Final = 'or run both as transactions at the level "serializable"'
_LOCK: Final = "select_for_update() (in SQLAlchemy, with_for_update())"
_CURES: Final = {
    "update": f"read the row with {_LOCK} in one transaction with the write; or change it in one UPDATE, with F() "
    f"and the condition in its filter; or save only your own columns, with update_fields; {_SERIALIZABLE}",
    "insert": f"add a unique constraint and catch IntegrityError, as get_or_create() does; "
    f"or first lock a common row with {_LOCK}; {_SERIALIZABLE}",
    "lock": f"in both, first lock a common row with {_LOCK}, in one transaction with the write; {_SERIALIZABLE}",
    "write": "use one atomic call, such as cache.add(), cache.incr() or db.increment(); or use db.run() or db.lock()",
    "deadlock": 'lock rows in the same order everywhere, as with select_for_update().order_by("pk")',
    "early": "enqueue the task as part of the transaction, with put_in() or the backend for Django's tasks; "
    "transaction.on_commit() also ends this race, but a crash can then lose the task",
    "cache": f"change the cache in transaction.on_commit(), and fill it only while holding {_LOCK} or db.lock()",
    "split": f"make the statements one transaction that begins with {_LOCK}; {_SERIALIZABLE}",
}
_READS: Final = ("select", "read", "lock")
_WRITES: Final = ("insert", "replace", "update", "delete", "write")


def title_of(actor: str) -> str:
    """Return an actor as the card names it."""
    return f"task {actor[1:]}" if actor[0] == "t" else f"request {actor}"


def shown(point: Point) -> str:
    """Return the text of a point, without the long lists of an ORM."""
    text = " ".join(point.text.split())
    text = re.sub(r"django:\{[^{}]*+\}:", "cache ", text)
    if point.kind == "statement":
        text = re.sub(r'"\w++"\.|"', "", text)
        columns, found, rest = text.partition(" FROM ")
        text = f"SELECT … FROM {rest}" if found and point.verb in _READS and len(columns) > 30 else text
    return textwrap.shorten(text, 80, placeholder=" …")


def explain(events: Sequence[Event], subjects: Collection[str]) -> list[tuple[str, str]]:
    """Return the rows of the card about a race. `subjects` are those in which the outcome is wrong."""
    found = _deadlock(events) or max(
        _pairs([one for one in events if not one.remark], subjects), key=lambda pair: pair[0], default=None
    )
    if found is None:
        return []
    _, cure, *pair = found
    first, second = (f"{one.point.place} ({title_of(one.actor)}): {shown(one.point)}" for one in pair)
    return [("race", first), ("", second), ("cure", _CURES[cure])]


_Pair = tuple[tuple[bool, ...], str, Event, Event]


def _deadlock(events: Sequence[Event]) -> _Pair | None:
    for index, victim in enumerate(events):
        if victim.point.error == "Deadlock" and not victim.remark:
            others = [one for one in events[:index] if one.actor != victim.actor and one.remark]
            others = others or [one for one in events[index:] if one.actor != victim.actor][:1]
            return ((), "deadlock", others[-1], victim) if others else None
    return None


def _cure_of(write: Point, others: Sequence[Point]) -> str:
    """Return the cure for a write that a reader has missed, given the reader's own later writes.

    F() cures neither a delete nor write skew, in which the two change different rows. A constraint cannot cure an
    insert that already tolerates conflicts.
    """
    rows = [(one.subjects, one.condition) for one in others if one.kind == "statement"]
    is_skew = write.verb == "update" and rows and (write.subjects, write.condition) not in rows
    is_upsert = write.verb == "insert" and "on conflict" in write.text.lower()
    return "lock" if is_skew or is_upsert or write.verb in ("replace", "delete") else write.verb


def _pairs(events: Sequence[Event], subjects: Collection[str]) -> Iterator[_Pair]:
    """Yield each point with a write of another actor that it has not seen, ranked by the signs of a race."""

    def visible_at(index: int) -> int:
        return next(
            (
                n
                for n in range(index, len(events))
                if events[n].actor == events[index].actor and events[n].point.committed
            ),
            -1,
        )

    writes = [(n, visible_at(n), one) for n, one in enumerate(events) if one.point.verb in _WRITES]
    for index, first in enumerate(events):
        own = [(seen_at, one) for n, seen_at, one in writes if one.actor == first.actor and n > index]
        for at, seen_at, write in writes:
            common = first.point.subjects & write.point.subjects
            if write.actor == first.actor or seen_at < index or not common:
                continue
            is_read, changed = first.point.verb in _READS, [one for _, one in own if one.point.subjects & common]
            # The writer has in turn missed a later write of the reader.
            is_mutual = any(
                one.actor == write.actor and one.point.subjects & later.point.subjects
                for end, later in own
                for one in events[:end]
            )
            cure = _cure_of(write.point, [one.point for _, one in own])
            if first.actor[0] == "t" and write.actor[0] != "t" and not (changed and at > index):
                cure = "early"
            elif not is_read or not (own or "mail" in subjects):
                cure = "split"
            elif cure != "write" and any(name.startswith("cache") for name in subjects):
                cure = "cache"
            is_wrong = any(name.lower() in common for name in subjects) or any(one.point.error for one in changed)
            yield (
                (is_read, is_mutual, cure == "cache", first.point.verb != "lock", is_wrong, bool(changed)),
                cure,
                first,
                write,
            )

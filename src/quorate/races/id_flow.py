"""Finds the tables in which the order of new ids may matter.

Two inserts into one table take their ids in some order. The other order gives the same outcome with other ids, unless
something compares the two, as ORDER BY id does. For that, one actor must come to know both. So this module follows
the ids from their inserts, through each write that may contain them, to each step that may see such a write.
"""

import re
from collections import defaultdict
from collections.abc import Sequence

from quorate.races.interleaving import Event
from quorate.races.orders import Access
from quorate.races.points import Point
from quorate.races.statements import ALL_TABLES
from quorate.races.templates import ISO_TIME


class IdFlow:
    """See the module."""

    def __init__(self) -> None:
        # For each line and the data that it has sent: whether it has always sent the same in a run with other ids.
        self._is_steady: dict[tuple[str, str], bool] = {}

    def learn(self, points: Sequence[Point], shifted: Sequence[Point]) -> None:
        """Find the writes without ids, from a run and its repetition."""
        for one, other in zip(points, shifted, strict=False):
            if one.bound_text and ALL_TABLES not in one.access.writes:
                sent = _sent_by(one)
                self._is_steady[sent] = self._is_steady.get(sent, True) and sent == _sent_by(other)

    def compared(self, events: Sequence[Event]) -> set[str]:
        """Return the sequences of which some actor may know the ids of two actors."""
        # Ids are given by their sequence and by the actor that has drawn them.
        known: defaultdict[str, set[tuple[str, str]]] = defaultdict(set)
        written: list[tuple[Access, set[tuple[str, str]]]] = []
        for actor, point, _ in events:
            if actor not in known and not actor.isdecimal():  # a task or thread may have any id among its arguments
                known[actor] = set().union(*known.values())
            access = _uncommitted(point)
            ids = {(name, actor) for name in access.draws}
            for earlier, contained in written:
                if not contained <= ids and access.sees(earlier):
                    ids |= contained
            known[actor] |= ids
            written.append((access, ids if self._is_steady.get(_sent_by(point)) else set(known[actor])))
        return {name for ids in known.values() for name, one in ids for same, two in ids if name == same and one < two}


def _sent_by(point: Point) -> tuple[str, str]:
    return point.line, re.sub(ISO_TIME, "", point.bound_text)


def _uncommitted(point: Point) -> Access:
    """Return the access of a point as if others saw its rows at once. A commit would mix those of all statements."""
    if point.kind != "statement":
        return point.access
    access = Access(writes=set(point.access.writes))
    access.add(point.own_access)
    for name, rows in point.own_access.images.items():
        access.images[name.replace("locks", "rows", 1)] = rows
    return access

"""Old functions and methods of clocks, replicated types, sketches, placements, histories and links."""

import inspect
import sys
from collections.abc import Iterable, Sequence
from html import escape
from typing import TYPE_CHECKING

from quorate.kernel.deprecation import warn_deprecated

if TYPE_CHECKING:
    from quorate.check import History
    from quorate.clocks import Dot, VersionVector
    from quorate.crdt import CausalBroadcast
    from quorate.lab import Conditions
    from quorate.placement import ComparisonRow
    from quorate.sketches import HashTree, TreeWalk


def from_dots(cls: "type[VersionVector]", dots: "Iterable[Dot]") -> "VersionVector":
    """Return the smallest vector that covers all the dots."""
    counters: dict[int, int] = {}
    for actor, counter in dots:
        if counter > counters.get(actor, 0):
            counters[actor] = counter
    return cls(counters)


def hear(self: "CausalBroadcast", member: int, delivered: "VersionVector") -> None:
    """Record the operations that a member has delivered."""
    self.acknowledge(member, delivered)


def wanted(self: "TreeWalk") -> list[tuple[int, int]]:
    """Return the nodes whose digests are needed next."""
    return self.pending()


def learn(self: "TreeWalk", digests: Sequence[bytes], *, of: "HashTree | None" = None) -> None:
    """Compare the remote digests of the wanted nodes."""
    self.compare(digests, of=of)


def history_length(self: "History") -> int:
    """Return the number of events.

    `list(history)` and `sorted(history)` ask for the length too, and are not deprecated. So this warns only if the
    caller's source shows a call of `len`.
    """
    caller = sys._getframe(2)
    if "len" in caller.f_code.co_names and not str(caller.f_globals.get("__name__")).startswith("quorate."):
        place = inspect.getframeinfo(caller)
        column = place.positions.col_offset if place.positions else None
        if place.code_context and place.code_context[0].encode()[column:].startswith(b"len("):
            warn_deprecated("len(history)", "len(history.events)")
    return len(self.events)


def is_clear(self: "Conditions") -> bool:
    """Return whether bytes pass without a fault."""
    return self == type(self)()


def to_svg(rows: "Sequence[ComparisonRow]", *, title: str) -> str:
    """Return the charts of a comparison of placements, with a title above them."""
    from quorate.lab.compare import placement_svg

    heading = f'<text x="12" y="11" font-family="sans-serif" font-size="11">{escape(title)}</text>'
    charts, end, rest = placement_svg(rows).rpartition("</svg>")
    return f"{charts}{heading}\n{end}{rest}"

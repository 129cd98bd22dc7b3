"""Bugs of multi-leader replication: leaders that never become equal."""

from functools import partial

from msgspec.structs import replace

from quorate.kernel import Effect, NodeId, Record, Send
from quorate.lab.museum.bug import exhibit
from quorate.lab.museum.leaderless import OFTEN, SLOW_DISK
from quorate.protocols.leaderless import Cursor, Numbered
from quorate.protocols.multi_leader import Changes, MultiLeader

_exhibit = partial(exhibit, layer="multi-leader", level="core", design="multi-leader", caught_by=("no convergence",))
_POWER_CUTS = {"mix_fields": OFTEN | {"tear": 50}, "disk": SLOW_DISK, "key_count": 30}


@_exhibit(
    name="incoming-change-wins",
    story="A leader applies every change of a peer as it is. Two concurrent updates trade places instead of merging.",
    source="PostgreSQL manual, logical replication conflicts: update_origin_differs is always applied",
    caught_by=("invariant",),
)
class _IncomingWins(MultiLeader):
    def _on_changes(self, sender: NodeId, changes: Changes) -> None:
        for key, cell in changes.cells:
            self._cells.put(key, cell)
        super()._on_changes(sender, changes)


@_exhibit(
    name="cursor-jumps-a-gap",
    story="A reader stores the highest sequence number that it has seen. A lost message before it is never sent again.",
    source="Petersen et al. 1997 (Bayou): the prefix property",
)
class _JumpsGaps(MultiLeader):
    def _is_gap(self, changes: Changes, cursor: int) -> bool:
        return super()._is_gap(replace(changes, after=0), cursor)


@_exhibit(
    name="cursor-before-the-changes",
    first_seed=4,
    story="A reader writes its cursor before the changes that it covers. After a power cut, it skips them.",
    source="CouchDB's replication protocol: ensure the commit, then record the checkpoint",
    conditions=_POWER_CUTS,
)
class _CursorFirst(MultiLeader):
    def _with_numbers(self, records: tuple[Record, ...]) -> tuple[Record, ...]:
        return tuple(sorted(super()._with_numbers(records), key=lambda record: not isinstance(record, Cursor)))


@_exhibit(
    name="change-missing-from-the-feed",
    story="A leader writes a value, and then its entry in the feed. After a power cut, only this leader has the value.",
    source="Kleppmann 2017, chapter 11: dual writes",
    conditions=_POWER_CUTS,
)
class _NumberLast(MultiLeader):
    def _with_numbers(self, records: tuple[Record, ...]) -> tuple[Record, ...]:
        return tuple(sorted(super()._with_numbers(records), key=lambda record: isinstance(record, Numbered)))


@_exhibit(
    name="feed-ahead-of-the-disk",
    story="A leader sends changes before they are durable. After a power cut it reuses numbers that peers have passed.",
    source="Active Directory: USN rollback",
    conditions=_POWER_CUTS,
)
class _SendsEarly(MultiLeader):
    def _emit(self, effect: Effect) -> None:
        super()._emit(replace(effect, eager=True) if isinstance(effect, Send) else effect)

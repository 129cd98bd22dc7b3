"""Decides which replication slots of users are lost, and which would survive a failover. It does no I/O.

A slot survives through a *copy* on the standby that takes over, which PostgreSQL makes from version 17 on. A copy is
*lasting* once it is valid and no longer temporary. It may be old: the port lets a consumer confirm only positions that
a majority has, so an old copy repeats commits, but skips none.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from quorate.postgresql.health import limits
from quorate.postgresql.moves.stream import OUTWARD
from quorate.postgresql.slot_ledger import Ledger, LedgerEntry

FIRST_VERSION_WITH_COPIES: Final = 17
DROPPED_FOR_SPACE: Final = "it was dropped, because its WAL was filling the disk"

_MISSING: Final = "the new primary did not have it after a failover, a restart, a restore or an upgrade"
_UNPROTECTED: Final = "a primary of an earlier release has served meanwhile, which may have replaced it"
_INVALID: Final = "PostgreSQL has removed the WAL or the rows that it needs, usually at max_slot_wal_keep_size"
# Consumers with random names could otherwise make the ledger grow with each failover.
_LOST_COUNT_MAX: Final = 64


class Slot(NamedTuple):
    """A slot on the primary."""

    name: str
    # Empty for a physical slot.
    database: str
    has_failover: bool = False
    is_active: bool = False
    # As in `pg_replication_slots`.
    wal_status: str = "reserved"
    # Changes when its consumer confirms.
    position: str = ""
    # The WAL that it keeps, and what may be written before it becomes invalid.
    held_bytes: int = 0
    spare_bytes: int = 0


# By their names, whether each copy on a standby is lasting.
Copies: TypeAlias = Mapping[str, bool]


def is_placeholder(slot: Slot, ledger: Ledger) -> bool:
    """Return whether a slot only holds the name of a lost one."""
    entry = ledger.slots.get(slot.name, LedgerEntry())
    return bool(entry.loss and entry.database) and not slot.database and not slot.position


def losses_at_promotion(ledger: Ledger, slots: Collection[Slot], *, former_epoch: int) -> dict[str, str]:
    """Return the reason for each slot that a new primary has not inherited. No consumer has connected yet.

    `former_epoch` is the timeline that it continues. If that primary has not kept the ledger, then it had no copies,
    and its port did not hold the streams. A copy from before it may belong to another slot of the same name.
    """
    names, losses = {slot.name for slot in slots}, {}
    for name, entry in ledger.slots.items():
        if name not in names:
            losses[name] = _MISSING
        elif entry.has_failover and ledger.epoch != former_epoch:
            losses[name] = _UNPROTECTED
    return losses


def next_ledger(former: Ledger, slots: Iterable[Slot], losses: Mapping[str, str], epoch: int) -> Ledger:
    """Return the ledger for the present slots. One that has gone without a loss was dropped by its user."""
    entries = {name: replace(entry, has_failover=False) for name, entry in former.slots.items() if entry.loss}
    for name, loss in losses.items():
        entries.setdefault(name, LedgerEntry(former.slots.get(name, LedgerEntry()).database, loss=loss))
    entries = dict([*entries.items()][-_LOST_COUNT_MAX:])
    for slot in slots:
        loss = entries[slot.name].loss if slot.name in entries else ""
        if slot.wal_status == "lost":
            loss = loss or _INVALID
        entries[slot.name] = LedgerEntry(slot.database, slot.has_failover, loss)
    # A move knows its slot, so it reports a loss itself, and knows when a new slot is enough.
    entries = {name: entry for name, entry in entries.items() if not (entry.loss and name.startswith(OUTWARD))}
    return Ledger(epoch, entries) if entries or former.epoch else former


def risk_of(slot: Slot, version: int, standbys: Mapping[int, Copies | None]) -> str:
    """Return why a failover could lose a slot now; empty if it could not. A standby that is not heard has None.

    Such a standby counts too, because it may return just in time to win an election.
    """
    if not slot.database:
        return "standbys keep no copies of physical slots"
    if version < FIRST_VERSION_WITH_COPIES:
        return f"standbys keep copies only from PostgreSQL {FIRST_VERSION_WITH_COPIES} on"
    if not slot.has_failover:
        return "the option failover is not set"
    if not standbys:
        return "there is no standby"
    reasons = []
    for node, copies in sorted(standbys.items()):
        if copies is None:
            reasons.append(f"node {node} does not replicate or answer")
        elif slot.name not in copies:
            reasons.append(f"node {node} has no copy")
        elif not copies[slot.name]:
            reasons.append(f"the copy on node {node} is not usable until the consumer has confirmed newer changes")
    return ", and ".join(reasons)


def is_forgotten(slot: Slot, *, idle_s: float) -> bool:
    """Return whether a slot keeps WAL that its consumer does not take, while there is still time to save it."""
    return slot.held_bytes > 0 and (idle_s > limits.SLOT_IDLE_S_MAX or slot.held_bytes > slot.spare_bytes)


class Nudges:
    """Tells which standbys should look at the primary's slots now.

    Left alone, a standby looks every 30 s while nothing changes, and the primary writes a snapshot every 15 s. A copy
    of a slot without a consumer may wait forever, so each difference is pursued only for a limited time.
    """

    def __init__(self) -> None:
        self._found_s: dict[tuple[int, str, bool], float] = {}

    def due(self, slots: Iterable[Slot], standbys: Mapping[int, Copies], now_s: float) -> set[int]:
        """Return those whose lasting copies differ from the slots. A consumer that connects begins a new attempt."""
        is_active = {slot.name: slot.is_active for slot in slots if slot.has_failover and slot.wal_status != "lost"}
        differences = [
            (node, name, is_active.get(name, False))
            for node, copies in standbys.items()
            for name in {*is_active, *copies}
            if not (name in is_active and copies.get(name))
        ]
        self._found_s = {difference: self._found_s.get(difference, now_s) for difference in differences}
        return {node for (node, _, _), found_s in self._found_s.items() if now_s - found_s < limits.NUDGING_S}

"""The replication slots of users on the primary: their ledger, their copies on the standbys, and their WAL.

`slot_rules` decides. The main thread reads the slots, and a thread of its own asks the standbys, which may hang.
"""

import contextlib
import logging
import threading
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from quorate.postgresql.channel import SlotReport
from quorate.postgresql.health import limits
from quorate.postgresql.record import Record
from quorate.postgresql.session import Login, Session, SqlFailed, quoted_name, quoted_text
from quorate.postgresql.slot_ledger import Ledger, hold_name, maybe_replace_ledger, read_ledger
from quorate.postgresql.supervisor.checkpoints import Checkpoint
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.slot_rules import (
    DROPPED_FOR_SPACE,
    FIRST_VERSION_WITH_COPIES,
    Copies,
    Nudges,
    Slot,
    is_forgotten,
    is_placeholder,
    losses_at_promotion,
    next_ledger,
    risk_of,
)

log = logging.getLogger("quorate.postgresql")

# Before version 17, there is no column `failover`. A logical slot has no position while it is being created. A
# subscriber makes a slot for the first copy of each table, and replaces it or fails if it is gone.
_SLOTS: Final = """SELECT slot_name, database, to_jsonb(slots) ->> 'failover', active, wal_status,
  coalesce(confirmed_flush_lsn, restart_lsn), coalesce(greatest(0, pg_current_wal_lsn() - restart_lsn), 0),
  coalesce(safe_wal_size, 0)
FROM pg_replication_slots AS slots
WHERE NOT temporary AND CASE slot_type WHEN 'physical' THEN NOT slot_name ^@ 'quorate_'
  ELSE confirmed_flush_lsn IS NOT NULL AND slot_name !~ '^pg_[0-9]+_sync_[0-9]+_[0-9]+$' END ORDER BY 1"""
_DROP: Final = """SELECT pg_terminate_backend(active_pid, 500) FROM pg_replication_slots WHERE slot_name = {0};
SELECT pg_drop_replication_slot({0})"""
_COPIES: Final = """SELECT slot_name, NOT temporary AND invalidation_reason IS NULL
FROM pg_replication_slots WHERE synced"""


class Slots:
    """One epoch of a primary. The first look must come before it serves."""

    def __init__(self, instance: Instance, epoch: int) -> None:
        # The result of the last look, for the status.
        self.reports: tuple[SlotReport, ...] = ()
        # The timeline that the promotion has continued.
        self.former_epoch = 0
        self._instance, self._epoch = instance, epoch
        # Those that are not in the ledger yet; None before the first look.
        self._losses: dict[str, str] | None = None
        # For each slot: its position, and since when it has had it.
        self._rests: dict[str, tuple[str, float]] = {}
        # For each idle slot without the option `failover`: since when, or the last attempt to set it.
        self._unmarked_s: dict[str, float] = {}
        self._survey: _Survey | None = None

    def look(self, record: Record, streaming: Collection[int], *, is_space_tight: bool) -> None:
        """Bring the ledger and `reports` up to date. Raise SqlFailed."""
        instance = self._instance
        # In this order, a loss that is being acknowledged is not noted again.
        former, found = read_ledger(instance.sql), self._read_slots()
        slots = [slot for slot in found if not is_placeholder(slot, former)]
        if self._losses is None:
            self._losses = losses_at_promotion(former, slots, former_epoch=self.former_epoch)
        if is_space_tight and (dropped := self._drop_large(slots)):
            self._losses |= dict.fromkeys(dropped, DROPPED_FOR_SPACE)
            slots = [slot for slot in slots if slot.name not in dropped]
        ledger = next_ledger(former, slots, self._losses, self._epoch)
        if ledger == former or self._maybe_store(former, ledger):
            self._losses = {}
            self._hold_lost_names(ledger, {slot.name for slot in found})
        standbys = [node for node in record.all_members if node != instance.setup.node]
        if self._survey is None and any(slot.has_failover for slot in slots):
            self._survey = _Survey(instance)
        copies: Mapping[int, Copies] = {}
        if self._survey is not None:
            logins = {node: instance.logins.at(record, node=node) for node in standbys if node in streaming}
            self._survey.question = _Question(slots, logins)
            copies = {node: found for node, found in self._survey.copies.items() if node in logins}
        self.reports = self._describe(ledger, slots, {node: copies.get(node) for node in standbys})
        self._mark_for_failover([slot for slot in slots if slot.wal_status != "lost"])

    def close(self) -> None:
        """End its work in the background."""
        if self._survey is not None:
            self._survey.is_over.set()

    def _read_slots(self) -> list[Slot]:
        return [
            Slot(name, database, failover == "true", active == "t", status, position, int(held), int(spare))
            for name, database, failover, active, status, position, held, spare in self._instance.sql.rows(_SLOTS)
        ]

    def _hold_lost_names(self, ledger: Ledger, taken: Collection[str]) -> None:
        for name, entry in ledger.slots.items():
            if entry.loss and entry.database and name not in taken:
                with contextlib.suppress(SqlFailed):  # a consumer was quicker, which the status shows
                    hold_name(self._instance.sql, name, ledger)

    def _mark_for_failover(self, slots: Collection[Slot]) -> None:
        """Give that option to the slots without a stream. The port does so for each stream that starts.

        A slot must have rested for a moment, because a consumer that starts during the change gets an error.
        """
        if self._instance.home.version() < FIRST_VERSION_WITH_COPIES:
            return
        now_s = self._instance.clock.now_s
        due = [slot for slot in slots if slot.database and not (slot.has_failover or slot.is_active)]
        self._unmarked_s = {slot.name: self._unmarked_s.get(slot.name, now_s) for slot in due}
        for slot in due:
            if self._instance.clock.since(self._unmarked_s[slot.name]) > limits.RETRY_S:
                login = replace(self._instance.login, database=slot.database, is_replication=True, is_logical=True)
                self._unmarked_s[slot.name] = now_s
                with contextlib.suppress(SqlFailed), Session(login, limits.BRIEF_S) as session:
                    session.rows(f"ALTER_REPLICATION_SLOT {quoted_name(slot.name)} (FAILOVER)")
                return  # one for each look, which must stay short

    def _drop_large(self, slots: Collection[Slot]) -> list[str]:
        """Give up those that keep more than `max_wal_size`, as the slots of absent standbys are. Return their names."""
        dropped = []
        for slot in slots:
            if slot.wal_status not in ("extended", "unreserved"):
                continue
            try:
                self._instance.sql.rows(_DROP.format(quoted_text(slot.name)))
            except SqlFailed as error:
                # Its consumer has connected again. Without an answer, the server may still be deleting its files.
                if error.state:
                    continue
            dropped.append(slot.name)
        if dropped:
            Checkpoint(self._instance)  # only that removes the WAL
        return dropped

    def _maybe_store(self, former: Ledger, ledger: Ledger) -> bool:
        """The primary must also work while it cannot commit, as before a wraparound. The next look tries again."""
        try:
            if not maybe_replace_ledger(self._instance.sql, former, ledger, waits_for_standbys=False):
                return False
        except SqlFailed:
            return False
        for name, entry in ledger.slots.items():
            if entry.loss and not (name in former.slots and former.slots[name].loss):
                log.error("the replication slot %s is lost: %s", name, entry.loss)
        return True

    def _describe(
        self, ledger: Ledger, slots: Collection[Slot], standbys: Mapping[int, Copies | None]
    ) -> tuple[SlotReport, ...]:
        now_s, usable = self._instance.clock.now_s, [slot for slot in slots if slot.wal_status != "lost"]
        reports = {
            name: SlotReport(name=name, database=entry.database, exists=False, loss=entry.loss)
            for name, entry in ledger.slots.items()
        }
        rests, self._rests = self._rests, {}
        for slot in usable:
            position, since_s = rests.get(slot.name, (None, now_s))
            if position != slot.position:
                since_s = now_s
            self._rests[slot.name] = slot.position, since_s
            reports[slot.name] = SlotReport(
                name=slot.name,
                database=slot.database,
                has_failover=slot.has_failover,
                is_active=slot.is_active,
                held_bytes=slot.held_bytes,
                is_forgotten=is_forgotten(slot, idle_s=now_s - since_s),
                copies=tuple(node for node, copies in standbys.items() if copies and copies.get(slot.name)),
                risk=risk_of(slot, self._instance.home.version(), standbys),
                loss=reports[slot.name].loss if slot.name in reports else "",
            )
        return tuple(report for _name, report in sorted(reports.items()))


class _Question(NamedTuple):
    slots: Collection[Slot] = ()
    standbys: Mapping[int, Login] = {}


class _Survey:
    """Asks the standbys for their copies, and hastens those that are missing."""

    def __init__(self, instance: Instance) -> None:
        self.question = _Question()
        # Of the standbys that have answered in the last round.
        self.copies: Mapping[int, Copies] = {}
        self.is_over = threading.Event()
        self._clock, self._own = instance.clock, Session(instance.login, limits.SURVEY_S)
        self._sessions: dict[int, Session] = {}
        self._nudges = Nudges()
        threading.Thread(target=self._run, name="slots", daemon=True).start()

    def _run(self) -> None:
        while not self.is_over.wait(limits.LOOK_S):
            slots, standbys = self.question
            self.copies = self._ask(standbys)
            for node in self._nudges.due(slots, self.copies, self._clock.now_s):
                with contextlib.suppress(SqlFailed):
                    self._own.rows("SELECT pg_log_standby_snapshot()")  # a slot advances only up to such a record
                    self._sessions[node].rows("SELECT pg_reload_conf()")  # this wakes the worker that copies
        for session in (self._own, *self._sessions.values()):
            session.close()

    def _ask(self, standbys: Mapping[int, Login]) -> dict[int, Copies]:
        for node in self._sessions.keys() - standbys.keys():
            self._sessions.pop(node).close()
        copies: dict[int, Copies] = {}
        for node, login in standbys.items():
            session = self._sessions.setdefault(node, Session(login, limits.SURVEY_S))
            session.login = login  # its certificates may have been renewed
            with contextlib.suppress(SqlFailed):
                copies[node] = {name: is_lasting == "t" for name, is_lasting in session.rows(_COPIES)}
        return copies

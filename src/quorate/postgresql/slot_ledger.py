"""The ledger of the replication slots that users have made, by which a new primary knows which ones it lacks.

Slots are not in the WAL, so a missing one leaves no trace. A consumer that then creates its slot again, as Debezium
does, skips changes without any error. So a loss stays in the ledger until an operator has acknowledged it.

Until then, a *placeholder* has the name of a lost logical slot, so that SQL cannot create it either. That is a physical
slot without a position, which keeps no WAL.

The ledger is the comment of the cluster's own role. It thus has the fate of the rows: standbys, backups and major
upgrades carry it. Unlike a table, it enters no publication.
"""

import time
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.kernel.errors import Conflict
from quorate.postgresql.session import OWN_ROLE, Session, quoted_text

_PREFIX: Final = "Replication slots, format 1: "
_READ: Final = f"SELECT shobj_description(oid, 'pg_authid') FROM pg_roles WHERE rolname = '{OWN_ROLE}'"
_BEGIN: Final = """BEGIN; SET LOCAL synchronous_commit = {}; SET LOCAL lock_timeout = '100ms';
SELECT pg_try_advisory_xact_lock(hashtextextended('quorate: the ledger of slots', 0))"""
_DROP_INVALID: Final = """SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
WHERE slot_name = {} AND wal_status = 'lost'"""
_IS_PLACEHOLDER: Final = "slot_type = 'physical' AND restart_lsn IS NULL"
# The condition on the ledger keeps a placeholder from returning just after its acknowledgement. The cluster's own slots
# must still fit.
_HOLD_NAME: Final = f"""SELECT pg_create_physical_replication_slot({{}}) WHERE ({_READ}) = {{}}
AND (SELECT count(*) FROM pg_replication_slots) + 8 < current_setting('max_replication_slots')::int"""
_ATTEMPT_COUNT_MAX: Final = 50
_RETRY_S: Final = 0.1


class LedgerEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """One slot, which exists or is lost. It is both if a consumer has created it again."""

    # Empty for a physical slot.
    database: str = ""
    # Whether it exists now, and asks for copies on the standbys.
    has_failover: bool = False
    # Why it is lost; empty if it is not.
    loss: str = ""


class Ledger(msgspec.Struct, frozen=True):
    """Only the primary's supervisor and `forget_lost_slot` change it."""

    # That of the last primary that has kept it; 0 if there has never been a slot.
    epoch: int = 0
    slots: dict[str, LedgerEntry] = {}


def read_ledger(session: Session) -> Ledger:
    """Return an empty one if the role has another comment. Raise SqlFailed."""
    text = session.value(_READ)
    try:
        return msgspec.json.decode(text.removeprefix(_PREFIX), type=Ledger) if text.startswith(_PREFIX) else Ledger()
    except msgspec.DecodeError:
        return Ledger()


def maybe_replace_ledger(session: Session, former: Ledger, new: Ledger, *, waits_for_standbys: bool) -> bool:
    """Return False if it is no longer `former`, or is being changed. The session is in the database `postgres`."""
    is_locked = session.value(_BEGIN.format("on" if waits_for_standbys else "local")) == "t"
    if not is_locked or read_ledger(session) != former:
        session.rows("ROLLBACK")
        return False
    session.rows(f"COMMENT ON ROLE {OWN_ROLE} IS {_literal(new)}; COMMIT")
    return True


def _literal(ledger: Ledger) -> str:
    return quoted_text(_PREFIX + msgspec.json.encode(ledger).decode())


def hold_name(session: Session, name: str, ledger: Ledger) -> None:
    """Create the placeholder of a slot that is lost in a ledger, if that is the stored one. Raise SqlFailed."""
    session.rows(_HOLD_NAME.format(quoted_text(name), _literal(ledger)))


def forget_lost_slot(session: Session, name: str) -> bool:
    """Acknowledge a loss, and drop a placeholder or an invalid slot. Return False if no such slot is lost.

    The session is that of a superuser in the database `postgres`. Raise SqlFailed or Conflict.
    """
    for _ in range(_ATTEMPT_COUNT_MAX):
        ledger = read_ledger(session)
        if name not in ledger.slots or not ledger.slots[name].loss:
            return False
        session.rows(_DROP_INVALID.format(quoted_text(name)))  # first, or the supervisor would note the loss again
        slots = dict(ledger.slots)
        of_name = f"FROM pg_replication_slots WHERE slot_name = {quoted_text(name)}"
        placeholder = _IS_PLACEHOLDER if slots[name].database else "false"
        if session.rows(f"SELECT {of_name} AND NOT ({placeholder})"):
            slots[name] = replace(slots[name], loss="")
        else:
            del slots[name]
        if maybe_replace_ledger(session, ledger, replace(ledger, slots=slots), waits_for_standbys=True):
            session.rows(f"SELECT pg_drop_replication_slot(slot_name) {of_name} AND {placeholder}")
            return True
        time.sleep(_RETRY_S)
    raise Conflict(f"the list of slots kept changing, so the slot {name} still counts as lost; try again")

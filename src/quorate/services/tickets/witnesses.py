"""Notices that PostgreSQL has lost the commit of a tick or an event, or the transaction that has appended an event.

Such work has no open ticket from which it could be offered again. So the commit in the cluster that finishes it also
names its row in a hash, as a *witness*. Workers audit these hashes. PostgreSQL loses commits only from the end of its
log, so a witness that is found can be dropped once a later one exists, and the hashes stay small.

A loss is only reported. Repeating an event is a decision for a person: the same loss may have taken its cause.
"""

import asyncio
from typing import Final

from quorate.client import Database, Transaction
from quorate.services.tickets.search import Presence, RowSearch
from quorate.services.tickets.sources import log

# A witness ends before a sweep may remove its row.
RECEIPT_KEEP_S: Final = 23 * 3_600
TICKET_KEEP_S: Final = 3_000
_PAGE_COUNT: Final = 200


def witness_key(prefix: bytes) -> bytes:
    """Return the key of the hash of a queue or stream. With their prefix, it shares their group and permissions."""
    return prefix + b"witnesses"


def witness_field(source_id: str, row_key: str) -> bytes:
    """Return the field for a ticket or receipt."""
    return f"{source_id} {row_key}".encode()


def add_witness(db: Database, tx: Transaction, key: bytes, field: bytes, *, title: str, keep_s: int) -> None:
    """Name a committed row with a transaction. The title describes the work for a person."""
    tx.execute("HSET", key, field, f"{_now_ms(db)} {keep_s} {title}")


def _now_ms(db: Database) -> int:
    return db.executor.env.clock.wall_ns() // 1_000_000


async def audit(db: Database, search: RowSearch, key: bytes) -> None:
    """Report the witnesses in a hash whose rows are lost, and drop all that are no longer needed."""
    stored = await db.executor.read([b"HGETALL", key], "linearizable")
    dropped = []
    witnesses = []
    for field, value in stored.items():
        made_ms, keep_s, title = value.decode().split(" ", 2)
        if int(made_ms) + 1000 * int(keep_s) <= _now_ms(db):
            dropped.append(field)
        else:
            source_id, row_key = field.decode().split(" ", 1)
            witnesses.append((int(made_ms), source_id, row_key, int(keep_s), title))
    witnesses.sort()
    # By the database and the kind of row, because a ticket is witnessed for a shorter time.
    latest: dict[tuple[str, int], bytes] = {}
    for start in range(0, len(witnesses), _PAGE_COUNT):
        page = witnesses[start : start + _PAGE_COUNT]
        findings = await asyncio.gather(*(search.find(source_id, row_key) for _, source_id, row_key, *_ in page))
        for (_, source_id, row_key, keep_s, title), finding in zip(page, findings, strict=True):
            field = witness_field(source_id, row_key)
            if finding.presence == Presence.FOUND:
                if (source_id, keep_s) in latest:
                    dropped.append(latest[source_id, keep_s])
                latest[source_id, keep_s] = field
            elif finding.presence == Presence.LOST and await db.execute("HDEL", key, field):  # one process reports it
                assert finding.gate is not None, "a database has its id"
                notice = "%s has lost the commit of %s, and perhaps earlier ones; that work is not repeated or undone"
                log.error(notice, finding.gate.source.title, title)
    for start in range(0, len(dropped), _PAGE_COUNT):
        await db.execute("HDEL", key, *dropped[start : start + _PAGE_COUNT])

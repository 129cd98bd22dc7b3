"""Adopts the tickets of a PostgreSQL that was restored together with its cluster, before any application runs."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, TypeAlias

import msgspec

from quorate.base.common.queue_messages import parts_prefix
from quorate.client import Database
from quorate.kernel.errors import BadPayload
from quorate.postgresql.session import quoted_text
from quorate.services.queues.lookup import stored_job
from quorate.services.queues.queue import Queue
from quorate.services.tickets import statements
from quorate.services.tickets.calls import JobOwner, decode_call, encode_call
from quorate.services.tickets.duties import receipt_key
from quorate.services.tickets.marks import RELEASED_KEEP_S

RunText: TypeAlias = Callable[[str], list[list[str]]]
"""Runs a statement without parameters on the tables in one schema, and returns its rows as text."""

_PAGE_COUNT: Final = 500
# An offer finds the mark of a ticket that the log already has, and delivers any other. Only tickets whose marks
# certainly still exist are offered again: a mark expires, and is removed when its ticket is due for removal.
_REOPEN: Final = f"""UPDATE quorate_tickets SET state = 'new' WHERE made_at > now() - interval '{RELEASED_KEEP_S} s' / 2
AND (state = 'offered' OR state = 'ended' AND due_at > to_timestamp({{}}) + interval '30 min')"""
_UNOFFERED: Final = f"""SELECT id, encode(call, 'hex') FROM quorate_tickets
WHERE state IN ('new', 'refused') AND id > {{}} ORDER BY id LIMIT {_PAGE_COUNT}"""
_JOB_RECEIPTS: Final = f"""SELECT key, owner FROM quorate_receipts
WHERE starts_with(key, 'job ') AND key > {{}} ORDER BY key LIMIT {_PAGE_COUNT}"""


class Rebinding:
    """Moves the tickets of one cluster to its successor. Those of any other cluster stay as they are.

    Args:
        db: The new cluster. Its loop must be the running one.
        former_id: The id of the old cluster.
        new_id: That of the new one.
        reopen_at_us: The time of the rows, if the log may lack some of their effects. Otherwise None.
    """

    def __init__(self, db: Database, *, former_id: str, new_id: str, reopen_at_us: int | None) -> None:
        self._db, self._loop = db, asyncio.get_running_loop()
        self._former_id, self._new_id, self._reopen_at_us = former_id, new_id, reopen_at_us

    def apply(self, run: RunText) -> bool:
        """Change the tables in one schema; return whether they were the old cluster's. Call it in another thread."""
        if run("SELECT cluster FROM quorate_binding") != [[self._former_id]]:
            return False
        if self._reopen_at_us is not None:
            run(_REOPEN.format(self._reopen_at_us // 1_000_000))
        for page in _pages(run, _UNOFFERED):
            _replace(run, "quorate_tickets", "id", "call", self._readdressed(page))
        renamed: dict[str, str] = {}
        for page in _pages(run, _JOB_RECEIPTS):
            renamed |= asyncio.run_coroutine_threadsafe(self._renamed_receipts(page), self._loop).result()
        _replace(run, "quorate_receipts", "key", "key", renamed)
        run(statements.MAKE_DUE)
        run(f"UPDATE quorate_binding SET cluster = {quoted_text(self._new_id)}")
        return True

    def _readdressed(self, page: list[list[str]]) -> dict[str, str]:
        calls = {}
        for ticket_id, data in page:
            with suppress(BadPayload):  # the sweep shows that on the ticket
                call = decode_call(bytes.fromhex(data))
                if call.destination is not None and call.destination.cluster == self._former_id:
                    call.destination = msgspec.structs.replace(call.destination, cluster=self._new_id)
                    calls[ticket_id] = f"decode('{encode_call(call).hex()}', 'hex')"
        return calls

    async def _renamed_receipts(self, page: list[list[str]]) -> dict[str, str]:
        """The receipt of a job without a ticket is named after its cluster. An unfinished job must still find it."""
        names = {}
        for key, owner_text in page:
            with suppress(msgspec.DecodeError):
                owner = msgspec.json.decode(owner_text, type=JobOwner)
                queue = Queue(self._db, owner.queue)
                if (job := await stored_job(queue, owner.id)) is None or job.state == "done":
                    continue
                epoch = await self._db.get(parts_prefix(queue.key) + b"epoch") or b""
                former, new = (
                    receipt_key(f"job {owner.id}", epoch + cluster_id.encode() + job.payload)
                    for cluster_id in (self._former_id, self._new_id)
                )
                if key == former:
                    names[key] = quoted_text(new)
        return names


def _pages(run: RunText, query: str) -> Iterator[list[list[str]]]:
    last_key = ""
    while page := run(query.format(quoted_text(last_key))):
        last_key = page[-1][0]
        yield page


def _replace(run: RunText, table: str, key: str, column: str, values: dict[str, str]) -> None:
    """Set a column to expressions, which are given by the keys of their rows."""
    if values:
        rows = ", ".join(f"({quoted_text(row_key)}, {value})" for row_key, value in values.items())
        run(
            f"UPDATE {table} SET {column} = new_value FROM (VALUES {rows}) AS changes (old_key, new_value) "
            f"WHERE {key} = old_key"
        )

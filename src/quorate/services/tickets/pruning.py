"""Removes old receipts and marks, when their work can no longer be repeated."""

import asyncio
import contextlib
from collections import defaultdict
from typing import Final

import msgspec

from quorate.base.common.queue_messages import parts_prefix
from quorate.client import Database
from quorate.kernel.errors import BadPayload, Denied
from quorate.services.queues.lookup import stored_job
from quorate.services.queues.queue import Queue
from quorate.services.tickets import statements
from quorate.services.tickets.calls import CommandCall, EventOwner, JobOwner, ReceiptOwner, RunCall, decode_call
from quorate.services.tickets.marks import mark_key
from quorate.services.tickets.names import with_stored_names, without_project
from quorate.services.tickets.schemas import SchemaLink
from quorate.services.tickets.sources import Rows
from quorate.services.tickets.witnesses import witness_field, witness_key
from quorate.services.workflows.records import Records, to_events

_CHECK_AGAIN_S: Final = 86_400
_DECODER: Final[msgspec.json.Decoder[ReceiptOwner]] = msgspec.json.Decoder(ReceiptOwner)


async def remove_marks(db: Database, source_id: str, removed: Rows) -> None:
    """Remove the marks of events, starts and signals after their tickets. Those of jobs stay for a restore."""
    keys_by_prefix = defaultdict(list)
    witnesses_by_key = defaultdict(list)
    for ticket_id, data in removed:
        try:
            call = await with_stored_names(db, decode_call(bytes(data)))
        except BadPayload:  # its mark expires
            continue
        if isinstance(call, CommandCall):
            keys_by_prefix[call.prefix].append(mark_key(call.prefix, ticket_id))
            if call.is_event:  # no audit removes the witnesses of a stream without consumers
                witnesses_by_key[witness_key(call.prefix)].append(witness_field(source_id, ticket_id))
        elif isinstance(call, RunCall):
            prefix = parts_prefix(Records(without_project(db), call.workflow).queue.key)
            keys_by_prefix[prefix].append(mark_key(prefix, ticket_id))
    for key, fields in witnesses_by_key.items():
        with contextlib.suppress(Denied):
            await db.execute("HDEL", key, *fields)
    for keys in keys_by_prefix.values():
        with contextlib.suppress(Denied):
            await db.execute("DEL", *keys)


async def prune_receipts(link: SchemaLink, db: Database) -> int:
    """Check a page of due receipts, and return their number."""
    if len(await link.fetch(statements.DELETE_SPENT_RECEIPTS)) == statements.PAGE_COUNT:
        return statements.PAGE_COUNT
    rows = await link.fetch(statements.TAKE_RECEIPTS, _CHECK_AGAIN_S)
    owners = sorted({owner for _, owner, _ in rows if owner})
    answers = await asyncio.gather(*(_may_be_needed(db, one) for one in owners))
    needed = {owner for owner, is_needed in zip(owners, answers, strict=True) if is_needed}
    if keys := [key for key, owner, has_ticket in rows if not has_ticket and owner not in needed]:
        await link.fetch(statements.DELETE_RECEIPTS, keys)
    return len(rows)


async def _may_be_needed(db: Database, owner: str) -> bool:
    try:
        return await _is_unfinished(without_project(db), _DECODER.decode(owner))
    except msgspec.DecodeError, Denied:  # a later release or another user can tell
        return True


async def _is_unfinished(db: Database, owner: ReceiptOwner) -> bool:
    if isinstance(owner, JobOwner):
        job = await stored_job(Queue(db, owner.queue), owner.id)
        return job is not None and job.state != "done"
    if isinstance(owner, EventOwner):
        position = await db.executor.read([b"HGET", owner.group_key.encode(), b"%d" % owner.partition], "linearizable")
        return position is not None and int(position) < owner.position
    records = Records(db, owner.workflow)
    info = await records.info(owner.id)
    if info is None or info.address.token != owner.token or info.has_ended:
        return False
    first = to_events(await records.read(b"LRANGE", records.key(owner.id, "history"), 0, 0))
    return not owner.generation or any(event.attempt == owner.generation for event in first)

"""Keys against duplicates. All calls with one key have one result id, which is also the key of their job.

The id depends on the database and the schema of the call. For the schema `public` of the default database, it is the id
that release 0.6.0 has given to a key everywhere. So processes of both releases drop each other's duplicates there.
Elsewhere a call knows that id as its `former_id`, and is dropped while a task of 0.6.0 has it.

A dead letter outlasts its key in the queue. So a task that has failed leaves the id of its job under `last_job_key`,
where the next call with that key finds it.
"""

import asyncio
import contextlib
import hashlib
import time
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from django.db import DEFAULT_DB_ALIAS, Error
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.base.common import queue_messages
from quorate.client import Transaction
from quorate.django.tasks.lookup import find_state, former_id_key
from quorate.django.tasks.records import KEY_MARK, Call, progress_key, read_progress, report_key
from quorate.django.tickets.outbox import run_on
from quorate.django.tickets.tasks import ID_LENGTH, may_query
from quorate.django.tickets.watchers import existing_outbox
from quorate.services import Queue, tickets

_PUBLIC: Final = "public"


def with_key(call: Call, key: str, wrapper: BaseDatabaseWrapper) -> Call:
    """Return a call with the id that its key has in the current schema of a connection."""
    former_id = own_id = _id_of(f"{call.path} {key}", call)
    if (place := (wrapper.alias, _schema_of(wrapper))) != (DEFAULT_DB_ALIAS, _PUBLIC):
        own_id = _id_of("\0".join([*place, call.path, key]), call)
    return msgspec.structs.replace(call, id=own_id, former_id=former_id)


def _id_of(identity: str, call: Call) -> str:
    digest = hashlib.blake2b(identity.encode(errors="surrogatepass")).hexdigest()
    return f"{KEY_MARK}{digest[: ID_LENGTH - len(KEY_MARK)]}-{call.queue_name}"


def _schema_of(wrapper: BaseDatabaseWrapper) -> str:
    """Return the schema in which a connection writes. One that cannot be asked has that of a new connection."""
    if schema := getattr(wrapper, "schema_name", None):  # django-tenants tells the server only with the next cursor
        return str(schema)
    if wrapper.vendor != "postgresql" or hasattr(wrapper, "_join"):
        return _PUBLIC
    outbox = existing_outbox(wrapper)
    if outbox is not None and outbox.waiting and outbox.current_schema:
        return outbox.current_schema
    if may_query(wrapper):
        # A task without a transaction does not need PostgreSQL.
        with contextlib.nullcontext() if wrapper.in_atomic_block else contextlib.suppress(Error):
            schema = str(run_on(wrapper, "SELECT current_schema()")[0][0])
            if outbox is not None:
                outbox.current_schema = schema
            return schema
    source = tickets.source_named(wrapper.alias)
    return _PUBLIC if source is None or source.schema is None else source.schema


async def claim_key(
    tx: Transaction, queue: Queue, call: Call, keep_s: float, lacks_receipt: Callable[[int], Awaitable[bool]] | None
) -> tickets.KeyClaim:
    """Prepare the put of a call with a key, in the transaction of that put.

    Args:
        tx: The transaction.
        queue: The queue of the call.
        call: The call.
        keep_s: How long results are kept.
        lacks_receipt: Given the id of a job, returns True if its database proves that it has not committed its rows.
    """
    if call.former_id not in ("", call.id) and await _is_of_former_release(queue, call.former_id):
        delay_s = max(0, (call.run_after or 0) - time.time())
        tx.put(former_id_key(queue, call.id), call.former_id, ttl=keep_s + delay_s)
        return tickets.KeyClaim.DUPLICATE
    key = queue._key_of_id(call.id)
    (stored_id, key_version), last_id = await asyncio.gather(
        queue.db.get_versioned(key), queue.db.get(last_job_key(queue, call.id))
    )
    if stored_id is None:
        return tickets.KeyClaim.UNCHANGED if last_id is None else await _claim_expired(tx, queue, call, int(last_id))
    job_id = int.from_bytes(stored_id)
    job_key = queue_messages.job_key(queue.key, job_id)
    _, job_version = await queue.db.get_versioned(job_key)
    job = await queue.job(job_id)
    if job is not None and job.state != "failed":
        return tickets.KeyClaim.UNCHANGED
    progress = await read_progress(queue, call.id)
    is_free = progress is not None and progress.frees_key
    # Only a dead letter has a job. If its worker has died, or is of release 0.6.0, its progress says nothing.
    if not is_free and job is not None and lacks_receipt is not None:
        is_free = await lacks_receipt(job_id)
    if not is_free:
        return tickets.KeyClaim.UNCHANGED
    # The dead letter goes with its key, so no retry can run it beside the new task. An earlier retry is a conflict.
    tx.expect(key, key_version)
    tx.expect(job_key, job_version)
    tx.execute("QUORATE.QDISCARD", queue.key, "ID", job_id)
    tx.execute("DEL", key, progress_key(queue, call.id), report_key(queue, call.id), last_job_key(queue, call.id))
    return tickets.KeyClaim.FREED


async def _claim_expired(tx: Transaction, queue: Queue, call: Call, job_id: int) -> tickets.KeyClaim:
    """Remove the dead letter of an expired key. If a person has retried it, it has the key again."""
    job_key = queue_messages.job_key(queue.key, job_id)
    _, job_version = await queue.db.get_versioned(job_key)
    job, progress = await queue.job(job_id), await read_progress(queue, call.id)
    if (job is not None and job.state != "failed") or (progress is not None and progress.outcome == "SUCCESSFUL"):
        return tickets.KeyClaim.DUPLICATE
    tx.expect(job_key, job_version)
    tx.execute("QUORATE.QDISCARD", queue.key, "ID", job_id)
    tx.execute("DEL", progress_key(queue, call.id), last_job_key(queue, call.id))
    return tickets.KeyClaim.UNCHANGED


def last_job_key(queue: Queue, result_id: str) -> bytes:
    """Return the key with the id of the job of a task that may become a dead letter."""
    return progress_key(queue, result_id) + b"}job"


async def _is_of_former_release(queue: Queue, result_id: str) -> bool:
    if await queue.db.get(queue._key_of_id(result_id)) is None:
        return False
    state = await find_state(queue, result_id)
    return state is not None and not state.progress.decoded_call().former_id

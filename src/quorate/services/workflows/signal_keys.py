"""Remembers the keys of the signals that a run has used before it continued as new.

They are in a sorted set, whose key is `stored`, and are checked only when a signal leaves the inbox. So a replay does
not depend on them, and a worker of 0.4.0, which neither writes nor reads them, can share a run with this one.

The whole part of a score is the number of the history that has used the key. The fraction orders its keys.
"""

import hashlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final

from quorate.client import Transaction
from quorate.services.workflows.history import Address, Event
from quorate.services.workflows.interpreter import Interpreter
from quorate.services.workflows.records import Records, log, to_events

KEY_COUNT_MAX: Final = 10_000
# Counted from the last time that keys were added.
_KEEP_S: Final = 7 * 86_400


def used_keys(history: Sequence[Event], unused: Sequence[Event]) -> list[str]:
    """Return the keys of the signals in a history, except for those that return to the inbox."""
    returning = {event.key for event in unused if _is_keyed_signal(event)}
    return [event.key for event in history if _is_keyed_signal(event) and event.key not in returning]


def remember(tx: Transaction, stored: bytes, history: Sequence[Event], unused: Sequence[Event]) -> None:
    """Store the used keys of a history with the transaction that replaces it."""
    if not (latest := used_keys(history, unused)[-KEY_COUNT_MAX:]):
        return
    pairs: list[float | bytes] = []
    for index, key in enumerate(latest):
        pairs += [history[0].attempt + index / len(latest), _member_of(key)]
    tx.execute("ZADD", stored, *pairs)
    tx.execute("ZREMRANGEBYRANK", stored, 0, -KEY_COUNT_MAX - 1)
    tx.execute("EXPIRE", stored, _KEEP_S)


def carry_over(tx: Transaction, stored: bytes, interpreter: Interpreter, unused: Sequence[Event]) -> None:
    """Remember or forget the keys, as `continue_as_new` has asked."""
    if interpreter.forgets_signal_keys:
        tx.execute("DEL", stored)
    else:
        remember(tx, stored, interpreter.history, unused)


async def accepts(
    read: Callable[..., Awaitable[Any]], stored: bytes, run: Address, interpreter: Interpreter, event: Event
) -> bool:
    """Like `Interpreter.accepts`, but also refuse a signal whose key an earlier history has used. For a worker."""
    may_be_used = interpreter.history[0].attempt > 1 and _is_keyed_signal(event)
    if may_be_used and await read(b"ZSCORE", stored, _member_of(event.key)) is not None:
        log.warning(
            "run %r of %r ignores the signal %r, because it had the key %r before continue_as_new; "
            "to use keys again, pass forget_signal_keys=True there",
            run.id,
            run.workflow,
            event.name,
            event.key,
        )
        return False
    return interpreter.accepts(event)


async def remembered_among(
    records: Records, run: Address, history: Sequence[Event], inbox: Iterable[Event]
) -> set[str] | None:
    """Return the keys in an inbox that an earlier history has used; None if the caller must read the run again.

    A query may be behind the workers. They may then have added later keys, which the scores show. They may also have
    forgotten all keys, unless the history is still the same or an earlier key is still there.
    """
    keys = [event.key for event in inbox if _is_keyed_signal(event)]
    history_number = history[0].attempt
    if history_number == 1 or not keys:
        return set()
    async with records.db.transaction() as tx:
        tx.execute("LRANGE", records.key(run.id, "history"), 0, 0)
        tx.execute("ZRANGEBYSCORE", records.signal_keys_key(run), "-inf", f"({history_number}")
    head, members = tx.replies
    if not members and [first.attempt for first in to_events(head)] != [history_number]:
        return None
    remembered = set(members)
    return {key for key in keys if _member_of(key) in remembered}


def _is_keyed_signal(event: Event) -> bool:
    """The sender of an update checks its key; see `replies.py`."""
    return event.type == "signalled" and event.kind != "update" and bool(event.key)


def _member_of(key: str) -> bytes:
    return hashlib.blake2b(key.encode(), digest_size=16).digest()

"""Remembers the keys of the signals that a run has used before it continued as new.

They are in a sorted set, whose key is `stored`, and are checked only when a signal leaves the inbox. So a replay does
not depend on them, and a worker of 0.4.0, which neither writes nor reads them, can share a run with this one.

The whole part of a score is the number of the history that has used the key. The fraction orders its keys.
"""

import hashlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from quorate.client import Transaction
from quorate.services.workflows.history import Event
from quorate.services.workflows.interpreter import Interpreter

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


async def accepts(read: Callable[..., Awaitable[Any]], stored: bytes, interpreter: Interpreter, event: Event) -> bool:
    """Like `Interpreter.accepts`, but also refuse a signal whose key an earlier history has used."""
    history_number = interpreter.history[0].attempt
    if history_number > 1 and _is_keyed_signal(event):
        score = await read(b"ZSCORE", stored, _member_of(event.key))
        if score is not None and float(score) < history_number:  # a query may be behind the workers
            return False
    return interpreter.accepts(event)


def _is_keyed_signal(event: Event) -> bool:
    """The sender of an update checks its key; see `replies.py`."""
    return event.type == "signalled" and event.kind != "update" and bool(event.key)


def _member_of(key: str) -> bytes:
    return hashlib.blake2b(key.encode(), digest_size=16).digest()

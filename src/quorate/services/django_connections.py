"""Renews and closes Django's connections around the code of a user, as Django does around a request.

A connection belongs to a thread. A plain function has its thread alone. But all `async def` handlers of a process reach
the ORM through the one thread of `sync_to_async`, where a working connection may have the cursor of another handler.
"""

import sys
from collections.abc import Callable
from typing import Any, Final, TypeVar

T = TypeVar("T")

# The running attempts that have used the shared thread. Only that thread touches it.
_sharing: Final[set[object]] = set()


def _of_thread() -> list[Any]:
    """Return the connections that the calling thread has used; none in a program without Django."""
    handler = getattr(sys.modules.get("django.db"), "connections", None)
    if handler is None or not sys.modules["django.conf"].settings.configured:
        return []
    return list(handler.all(initialized_only=True))


def like_a_request(function: Callable[..., T], *args: object) -> T:
    """Call a function that has its thread alone. A transaction that is already open belongs to a test, and stays."""
    of_tests = [connection for connection in _of_thread() if connection.in_atomic_block]
    _close_old(_outside_of_blocks())
    try:
        return function(*args)
    finally:
        _close_old([connection for connection in _of_thread() if connection not in of_tests])


def close_own() -> None:
    """Close the connections of a thread that ends. One that a test shares with it stays open."""
    for connection in _of_thread():
        if not connection.allow_thread_sharing:
            connection.close()


def is_shared(executor: object) -> bool:
    """Return whether an executor is the one thread of `sync_to_async`."""
    adapter = getattr(sys.modules.get("asgiref.sync"), "SyncToAsync", None)
    return adapter is not None and executor is adapter.single_thread_executor


def in_shared_thread(attempt: object, function: Callable[..., T], *args: object) -> T:
    """Make one call of an attempt. While other attempts use the thread, only a broken connection is replaced."""
    if not _sharing:
        _close_old(_outside_of_blocks())
    elif attempt not in _sharing:
        for connection in _outside_of_blocks():
            if connection.connection is not None and not connection.is_usable():
                connection.close()
    _sharing.add(attempt)
    return function(*args)


def leave_shared_thread(attempt: object) -> None:
    """Note the end of an attempt, in the shared thread."""
    _sharing.discard(attempt)
    if not _sharing:
        _close_old(_outside_of_blocks())


def _outside_of_blocks() -> list[Any]:
    """Leave out an open transaction. It belongs to other code, such as a test."""
    return [connection for connection in _of_thread() if not connection.in_atomic_block]


def _close_old(connections: list[Any]) -> None:
    for connection in connections:
        if connection.in_atomic_block and connection.allow_thread_sharing:
            continue  # a test shares it with this thread, and would lose its rows
        connection.queries_log.clear()
        connection.close_if_unusable_or_obsolete()

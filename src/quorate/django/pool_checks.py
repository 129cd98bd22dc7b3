"""Replaces all connections of Django's pool at once after a switchover or a failover has closed them.

psycopg's pool finds them one by one, and sleeps for 1, 2, 4, 8 and 16 s between its checks. So on a quiet site, a
request would exceed the pool's timeout while the new primary serves. Each request therefore begins with a look at the
sockets, which needs no round trip.
"""

import contextlib
import selectors
import threading
import weakref
from typing import Any, Final

from django.core.signals import request_started
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from quorate.client import binding
from quorate.postgresql.host_order import PRIMARY_PARAMETER

# Of libpq's PGTransactionStatusType.
_IDLE: Final = 0


class PoolChecks:
    """The pooled connections to a port of Quorate that this process has used. Any thread may call it."""

    def __init__(self) -> None:
        self.forget_all()

    def forget_all(self) -> None:
        """Begin again, as in the child of a fork."""
        self._lock = threading.Lock()
        self._pools: weakref.WeakKeyDictionary[Any, weakref.ref[Any]] = weakref.WeakKeyDictionary()

    def note(self, connection: BaseDatabaseWrapper, **_signal: object) -> None:
        """Handle a connection that Django has opened, or has taken from its pool."""
        if connection.vendor != "postgresql" or not connection.settings_dict.get("CONN_HEALTH_CHECKS"):
            return
        pool = getattr(connection, "pool", None)
        if pool is not None and connection.connection.info.parameter_status(PRIMARY_PARAMETER):
            with self._lock:
                self._pools[connection.connection] = weakref.ref(pool)

    def check(self, **_signal: object) -> None:
        """Have each pool check all its idle connections if the server may have closed one."""
        if not self._pools:
            return
        with self._lock:
            # Each is forgotten until its next use, so that a notification causes only one needless check.
            pools = {self._pools.pop(connection)() for connection in _with_unread_bytes([*self._pools])}
        for pool in pools:
            if pool is not None and not pool.closed:
                pool.check()


def _with_unread_bytes(connections: list[Any]) -> list[Any]:
    """Return the idle connections whose server has sent something, such as its last message."""
    with selectors.DefaultSelector() as selector:
        for connection in connections:
            with contextlib.suppress(Exception):  # another thread has just closed it
                if connection.pgconn.transaction_status == _IDLE:
                    selector.register(connection.fileno(), selectors.EVENT_READ, connection)
        readable = [key.data for key, _events in selector.select(0)]
    # Another thread may have sent a statement meanwhile.
    return [connection for connection in readable if connection.pgconn.transaction_status == _IDLE]


_checks: Final = PoolChecks()


def watch_pools() -> None:
    """Begin to watch the pools. This connects to nothing."""
    connection_created.connect(_checks.note)
    request_started.connect(_checks.check)
    if _checks.forget_all not in binding.at_fork:
        binding.at_fork.append(_checks.forget_all)

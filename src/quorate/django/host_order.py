"""Makes Django's own engine for PostgreSQL try the primary's machine first; see `postgresql/host_order.py`.

Django reads HOST and PORT for each new connection, and all threads share the entry of DATABASES. So the order is
written there.
"""

import contextlib
import functools
import os
import time
import weakref
from collections.abc import Callable
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from quorate.client import binding
from quorate.django import internals
from quorate.kernel.errors import UsageError
from quorate.postgresql.host_order import (
    EPOCH_PARAMETER,
    PRIMARY_PARAMETER,
    SILENCE_OPTIONS,
    HostOrder,
    is_detour,
    order_of,
    peer_of,
)
from quorate.postgresql.lost_primaries import watch_session

_OWN_MACHINE: Final = ("localhost", "127.0.0.1", "::1")
# A pool hands out the same connections again, and what they were told at their login may be outdated by then.
_pooled: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
_checking: Final[weakref.WeakSet[BaseDatabaseWrapper]] = weakref.WeakSet()


def follow_primaries() -> None:
    """Begin to learn from each new connection. This connects to nothing."""
    connection_created.connect(_learn)
    _reorder_all()  # which allocates the memory that children of this process will share
    if _reorder_all not in binding.at_fork:
        binding.at_fork.append(_reorder_all)  # a parent that never connects lacks what its children have learned


def limit_silence() -> None:
    """Give each PostgreSQL on another machine the timeouts that its settings lack, so that no request hangs on it."""
    for alias, database in connections.settings.items():
        host = str(parameters_of(database).get("host") or "")
        if not host or host.startswith("/") or host in _OWN_MACHINE or "service" in database["OPTIONS"]:
            continue
        with contextlib.suppress(ImproperlyConfigured):  # the driver of an unused database may be missing
            if connections[alias].vendor == "postgresql" and not hasattr(connections[alias], "_join"):
                for name, value in SILENCE_OPTIONS.items():
                    if f"PG{name.upper()}" not in os.environ:
                        database["OPTIONS"].setdefault(name, value)


def parameters_of(database: dict[str, Any]) -> dict[str, Any]:
    """Return the options that an entry of DATABASES gives its driver, with the hosts and ports."""
    given = {name.lower(): database[name] for name in ("HOST", "PORT") if database.get(name)}
    return {**database.get("OPTIONS", {}), **given}


def _learn(connection: BaseDatabaseWrapper, **_signal: object) -> None:
    order = order_of(parameters_of(connection.settings_dict))
    if order is None or connection.vendor != "postgresql" or not hasattr(connection.connection, "info"):
        return
    if hasattr(connection, "_join"):  # Quorate's own tables, whose client chooses its node itself
        return
    before, info = order.known(), connection.connection.info
    pool = getattr(connection, "pool", None)
    primary = info.parameter_status(PRIMARY_PARAMETER)
    if primary and (pool is None or connection.connection not in _pooled):
        address = peer_of(connection.connection.fileno())
        order.learn(info.host, info.port, primary, address)
        if is_detour(order, info.host, info.port, address):
            connection.close_at = time.monotonic()
            if pool is not None:  # it replaces an expired connection that comes back, without a warning
                connection.connection._expire_at = 0
        with contextlib.suppress(UsageError):  # no thread may run before such a fork
            binding.refuse_unsafe_fork()
            on_change = functools.partial(_follow_change, order, pool)
            watch_session(connection.connection.fileno(), info.parameter_status(EPOCH_PARAMETER), order, on_change)
    if primary and pool is None and connection not in _checking:
        _checking.add(connection)
        internals.wrap_method(connection, "get_connection_params", functools.partial(_check_first, connection))
    if pool is not None:
        _pooled.add(connection.connection)
        pool.kwargs.update(order.changes_to(pool.kwargs))
    # The order may also come from another process, so the settings may be outdated although nothing was learned.
    if _maybe_reorder(connection.settings_dict) or order.known() != before:
        _reorder_all()


def _check_first(connection: BaseDatabaseWrapper, read_parameters: Callable[[], object]) -> object:
    """Django has no signal before it connects."""
    if (order := order_of(parameters_of(connection.settings_dict))) is not None:
        order.check()
        _maybe_reorder(connection.settings_dict)
    return read_parameters()


def _follow_change(order: HostOrder, pool: Any) -> None:
    _reorder_all()
    if pool is not None:
        pool.kwargs.update(order.changes_to(pool.kwargs))


def _maybe_reorder(database: dict[str, Any]) -> bool:
    parameters = parameters_of(database)
    order = order_of(parameters)
    if order is None or not (changes := order.changes_to(parameters)):
        return False
    own = {
        name.upper(): changes.pop(name) for name in ("host", "port") if name in changes and database.get(name.upper())
    }
    # In one step, so that no thread combines new hosts with old ports. Another entry may share the old OPTIONS.
    database.update({**own, "OPTIONS": database.get("OPTIONS", {}) | changes} if changes else own)
    return True


def _reorder_all() -> None:
    for database in list(connections.settings.values()):
        _maybe_reorder(database)

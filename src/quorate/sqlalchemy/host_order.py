"""Makes an engine try the primary's machine first; see `postgresql/host_order.py`."""

import asyncio
import contextlib
import os
import ssl
import weakref
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import urlencode

from sqlalchemy import Engine, event
from sqlalchemy.util import await_only

from quorate.base.system.tcp_liveness import keep_alive, limit_silence
from quorate.client import binding
from quorate.kernel.errors import UsageError
from quorate.postgresql.host_order import (
    CONNECT_TIMEOUT_S,
    EPOCH_PARAMETER,
    PRIMARY_PARAMETER,
    AddressOrder,
    Endpoint,
    HostOrder,
    addresses_of,
    endpoints_of,
    is_detour,
    order_of,
    peer_of,
)
from quorate.postgresql.lost_primaries import watch_session
from quorate.sqlalchemy import internals

_DRIVERS: Final = ("psycopg", "psycopg2", "asyncpg")
_ORDER: Final = "quorate.host_order"
# asyncpg takes these parameters of libpq only in a URL.
_OF_URL: Final[tuple[str, ...]] = (
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "sslcrl",
    "sslpassword",
    "application_name",
)
# It lacks these. The values are the defaults of Linux.
_OF_SOCKET: Final = {"tcp_user_timeout": 0, "keepalives_idle": 7_200, "keepalives_interval": 75, "keepalives_count": 9}

detours: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
"""The connections of the drivers for which `is_detour` holds."""


def follow_primary(engine: Any) -> None:
    """Make new connections try the primary's machine first, if the cluster runs PostgreSQL. This connects to nothing.

    A request that waits for a primary's lost machine fails as soon as another primary serves.

    With asyncpg, the engine then also understands libpq's timeouts and parameters for TLS.

    Args:
        engine: An engine for psycopg, psycopg2 or asyncpg, also an asynchronous one. Its URL or its `connect_args`
            name the hosts. An engine with a `creator` is not affected.
    """
    engine = internals.root_of(getattr(engine, "sync_engine", engine))
    if not isinstance(engine, Engine) or engine.driver not in _DRIVERS:
        raise UsageError(f"expected an engine for PostgreSQL with one of {', '.join(_DRIVERS)}, got {engine!r}")
    order_of(parameters_of(engine))  # which allocates the memory that children of this process will share
    listeners: dict[str, Any] = {"do_connect": _reorder, "connect": _learn}
    if engine.driver == "asyncpg":
        listeners = {"do_connect": _replace_connect}
    for name, listener in (listeners | {"checkin": _retire_detour}).items():
        if not event.contains(engine, name, listener):
            event.listen(engine, name, listener)


def parameters_of(engine: Engine) -> dict[str, Any]:
    """Return what the URL of an engine gives its driver."""
    return dict(engine.dialect.create_connect_args(engine.url)[1])


def _reorder(dialect: Any, record: Any, _args: list[Any], parameters: dict[str, Any]) -> None:
    if (order := order_of(parameters)) is not None:
        if order.known():
            _call_blocking(order.check, is_async=dialect.is_async)
        parameters.update(order.changes_to(parameters))
        record.info[_ORDER] = (order, dialect.is_async)


def _learn(_connection: Any, record: Any) -> None:
    if _ORDER in record.info:
        order, is_async = record.info.pop(_ORDER)
        info = record.driver_connection.info
        if not (primary := info.parameter_status(PRIMARY_PARAMETER)):
            return
        address = peer_of(record.driver_connection.fileno())
        _call_blocking(order.learn, info.host, info.port, primary, address, is_async=is_async)
        if is_detour(order, info.host, info.port, address):
            detours.add(record.driver_connection)
        _watch(record.driver_connection.fileno(), info.parameter_status(EPOCH_PARAMETER), order)


def _retire_detour(_connection: Any, record: Any) -> None:
    if record.driver_connection in detours:
        record.invalidate(soft=True)


def _call_blocking(function: Callable[..., None], *args: object, is_async: bool) -> None:
    if is_async:
        await_only(asyncio.to_thread(function, *args))
    else:
        function(*args)


def _watch(descriptor: int, told: str | None, order: HostOrder) -> None:
    with contextlib.suppress(UsageError):  # no thread may run before such a fork
        binding.refuse_unsafe_fork()
        watch_session(descriptor, told, order, lambda: None)  # each new connection reads the order


def _replace_connect(_dialect: Any, _record: Any, _args: list[Any], parameters: dict[str, Any]) -> None:
    parameters.setdefault("async_creator_fn", _connect_with_asyncpg)


async def _connect_with_asyncpg(**parameters: Any) -> Any:
    """Try one host at a time. asyncpg has one timeout for all of them, which a lost machine would use up."""
    import asyncpg  # type: ignore[import-untyped]

    order, endpoints = order_of(parameters), endpoints_of(parameters)
    if "connect_timeout" in parameters:
        parameters["timeout"] = float(parameters.pop("connect_timeout")) or None
    pinning = _pinning(order.name, parameters) if isinstance(order, AddressOrder) else None
    if of_url := {name: parameters.pop(name) for name in _OF_URL if name in parameters}:
        first = parameters.get("dsn") or "postgresql://"
        parameters["dsn"] = f"{first}{'&' if '?' in first else '?'}{urlencode(of_url)}"
    of_socket = {name: int(parameters.pop(name)) for name in _OF_SOCKET if name in parameters}
    if order is None:
        return _with_socket_options(await asyncpg.connect(**parameters), of_socket)
    if order.known():
        await asyncio.to_thread(order.check)
    if not isinstance(order, AddressOrder):
        endpoints = order.known() or endpoints
    elif pinning is not None:
        endpoints = await asyncio.to_thread(_at_each_address, order)
    if len(endpoints) > 1:
        parameters.setdefault("timeout", CONNECT_TIMEOUT_S)
    errors: list[Exception] = []
    for host, port, address in endpoints:
        place = {"host": address, **pinning} if address and pinning is not None else {"host": host}
        try:
            connection = await asyncpg.connect(**parameters | place | {"port": int(port) if port else None})
        except (OSError, asyncpg.CannotConnectNowError, asyncpg.PostgresConnectionError) as error:
            errors.append(error)
            continue
        try:
            if primary := getattr(connection.get_settings(), PRIMARY_PARAMETER, None):
                reached = peer_of(internals.socket_of(connection).fileno())
                await asyncio.to_thread(order.learn, host, port or 5432, primary, reached)
                if is_detour(order, host, port or 5432, reached):
                    detours.add(connection)
            if told := getattr(connection.get_settings(), EPOCH_PARAMETER, None):
                _watch(internals.socket_of(connection).fileno(), told, order)
            return _with_socket_options(connection, of_socket)
        except BaseException:
            connection.terminate()
            raise
    raise errors[-1]


class _ContextOfName(ssl.SSLContext):
    """Checks the certificate against one name, because asyncpg has no `hostaddr`."""

    name = ""

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *_args: Any, **_options: Any) -> ssl.SSLObject:
        return super().wrap_bio(incoming, outgoing, server_hostname=self.name)


def _pinning(name: Endpoint, parameters: dict[str, Any]) -> dict[str, Any] | None:
    """Return the arguments with which an address can take the place of a name; None if asyncpg needs the name."""
    own = {key for key in parameters if key.startswith("ssl") or key == "dsn"}
    if "password" not in parameters or any(key.startswith("PGSSL") for key in os.environ):  # .pgpass goes by the name
        return None
    if own == {"sslmode"} and parameters["sslmode"] == "disable":
        return {}
    if own != {"sslmode", "sslrootcert"} or parameters["sslmode"] != "verify-full":
        return None
    context = _ContextOfName(ssl.PROTOCOL_TLS_CLIENT)
    context.name = name.host
    context.load_verify_locations(parameters["sslrootcert"])
    return {"ssl": context}


def _at_each_address(order: AddressOrder) -> list[Endpoint]:
    """Return the present addresses of a name, in the known order."""
    known = order.known()
    present = [order.name._replace(hostaddr=address) for address in addresses_of(order.name.host)] or known
    return [*dict.fromkeys([*(one for one in known if one in present), *present])] if len(present) > 1 else [order.name]


def _with_socket_options(connection: Any, given: dict[str, int]) -> Any:
    socket = internals.socket_of(connection) if given else None
    if socket is not None and socket.family.name != "AF_UNIX":
        timeout_ms, idle_s, interval_s, count = (given.get(name) or usual for name, usual in _OF_SOCKET.items())
        keep_alive(socket, idle_s=idle_s, interval_s=interval_s, count=count)
        limit_silence(socket, timeout_ms)
    return connection

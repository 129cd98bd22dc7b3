"""The real servers that a proof may use. The test's process opens each one when the code turns out to need it."""

import contextlib
import functools
import sys
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from quorate.kernel.errors import UsageError
from quorate.races.forks import NoVerdict
from quorate.races.points import has_django
from quorate.races.real.keeper import Keeper
from quorate.races.real.kept_keys import KeptKeys, redis_driver
from quorate.races.real.kept_rows import Control, KeptRows
from quorate.races.real.uncommitted import refuse_uncommitted
from quorate.services import tickets

_DRIVER_OPTIONS: Final = ("autocommit", "context", "prepare_threshold", "cursor_factory", "row_factory")


class Login(NamedTuple):
    """How the code connects to a PostgreSQL database."""

    driver: str
    dsn: str
    # The parameters that choose the database.
    place: tuple[str, ...]
    # Empty if it comes from the environment.
    name: str

    @classmethod
    def of(cls, driver: str, dsn: str, options: Mapping[str, Any]) -> "Login":
        """Return the login for the arguments of `connect`."""
        module = sys.modules[driver]
        options = {name: value for name, value in options.items() if name not in _DRIVER_OPTIONS}
        if driver == "psycopg":
            dsn = module.conninfo.make_conninfo(dsn, **options)
            parameters = module.conninfo.conninfo_to_dict(dsn)
        else:
            dsn = module.extensions.make_dsn(dsn, **options)
            parameters = module.extensions.parse_dsn(dsn)
        place = tuple(str(parameters.get(one, "")) for one in ("service", "host", "hostaddr", "port", "user", "dbname"))
        return cls(driver, dsn, place, place[-1])


def redis_place(options: Mapping[str, Any]) -> str:
    """Return the URL of a Redis database in one spelling, without a password."""
    number = int(options.get("db") or 0)
    if path := options.get("path"):
        return f"unix://{path}?db={number}"
    host = options.get("host", "localhost")
    if host in ("127.0.0.1", "::1"):
        host = "localhost"
    return f"redis://{host}:{options.get('port', 6379)}/{number}"


class RealAccess(contextlib.ExitStack):
    """See the module. Closing it puts back the content of all servers."""

    def __init__(self, *, redis: str | Sequence[str], allow_database: str | Sequence[str]) -> None:
        super().__init__()
        self._urls = _texts("redis", redis)
        self._allowed = _texts("allow_database", allow_database)
        self.databases: dict[tuple[str, ...], Keeper] = {}
        self.redis: dict[str, Keeper] = {}
        # Several logins may lead to one database.
        self._by_identity: dict[object, Keeper] = {}

    @property
    def keepers(self) -> list[Keeper]:
        """One for each open database."""
        return [*self._by_identity.values(), *self.redis.values()]

    def open_redis(self) -> None:
        """Open the Redis databases that the caller has named."""
        for url in self._urls:
            try:
                place = redis_place(redis_driver().connection.parse_url(url))
            except ValueError as cause:
                raise UsageError(f"redis must be a URL, such as redis://localhost:6379/1: {cause}") from None
            if place not in self.redis:
                self.redis[place] = self.enter_context(
                    contextlib.closing(Keeper(functools.partial(KeptKeys, url, _cache_prefixes())))
                )

    def open_default(self) -> None:
        """Open the database of Django ahead of its use, which saves a stage. Its errors can wait for that use."""
        wrapper: Any = sys.modules["django.db"].connection if has_django() and "django.db" in sys.modules else None
        if wrapper and wrapper.connection and wrapper.vendor == "postgresql" and not hasattr(wrapper, "_join"):
            with contextlib.suppress(NoVerdict, UsageError, wrapper.Database.Error):
                self.open_database(Login.of(wrapper.Database.__name__, "", wrapper.get_connection_params()))

    def open_ahead(self, login: Login) -> None:
        """Do the same for another database that the code is likely to use."""
        with contextlib.suppress(NoVerdict, UsageError, sys.modules[login.driver].Error):
            self.open_database(login)

    def open_database(self, login: Login) -> None:
        """Open a PostgreSQL database. Raise UsageError unless it is one for tests, and its fixtures are committed."""
        if login.name:
            self._check_name(login.name)
        connect = functools.partial(Control, login.driver, login.dsn)
        with contextlib.closing(connect()) as control:
            [identity] = control.query("SELECT current_database(), pg_postmaster_start_time()::text")
            self._check_name(identity[0])
            writers = control.query(
                "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND backend_xid IS NOT NULL"
            )
        refuse_uncommitted({pid for (pid,) in writers})
        if not self._by_identity:
            for relay in [source._relay for source in tickets.registry.sources if source._relay]:
                self.enter_context(relay.paused())
        if identity not in self._by_identity:
            keeper = Keeper(lambda: KeptRows(connect(), connect()))
            self._by_identity[identity] = self.enter_context(contextlib.closing(keeper))
        self.databases[login.place] = self._by_identity[identity]

    def _check_name(self, name: str) -> None:
        if "test" not in name.lower() and name not in self._allowed:
            raise UsageError(
                f"a proof writes to the real PostgreSQL database {name!r}, which lacks 'test' in its name; "
                f"use a test database, or pass allow_database={name!r}"
            )


def _cache_prefixes() -> tuple[bytes, ...]:
    """Return how the keys of Django's caches begin. Unlike other keys, they may be lost."""
    caches = sys.modules["django.conf"].settings.CACHES.values() if has_django() else ()
    return tuple(f"{one.get('KEY_PREFIX', '')}:{one.get('VERSION', 1)}:".encode() for one in caches)


def _texts(argument: str, given: object) -> list[str]:
    if isinstance(given, str):
        return [given]
    if isinstance(given, list | tuple) and all(isinstance(one, str) for one in given):
        return list(given)
    raise UsageError(f"{argument} must be a string or a list of strings, got {given!r}")

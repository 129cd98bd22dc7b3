"""Gives the second process test databases of its own, and lets other connections see the fixtures of a test."""

import contextlib
import functools
import os
import sys
import zlib
from collections.abc import Iterator
from typing import Any, Final

from quorate.base.sqlcore import quoted
from quorate.races.finder.clients import wrap
from quorate.races.fixtures import instances
from quorate.races.forks import NoVerdict
from quorate.races.patching import when_imported
from quorate.races.points import has_django
from quorate.races.real.footprints import Footprint
from quorate.races.real.keeper import Keeper
from quorate.races.real.kept_rows import Control, KeptRows

# PostgreSQL cuts a name after 63 bytes, which could cut off the suffix.
_STEM_BYTES_MAX: Final = 30
_DRIVERS: Final = ("psycopg", "psycopg2")


def close_idle_connections() -> None:
    """Empty the pools of SQLAlchemy, because PostgreSQL copies only a database without connections."""
    if sqlalchemy := sys.modules.get("sqlalchemy"):
        for engine in instances(sqlalchemy.engine.Engine):
            if type(engine.pool) is sqlalchemy.pool.QueuePool and engine.driver in _DRIVERS:
                engine.pool.dispose()


def why_not_copied(dialect: Any, name: str | None) -> str:
    """Return why the search cannot have a copy of the database of an engine, or ""."""
    if dialect.driver.startswith("quorate"):
        return "the search cannot give SQLAlchemy a separate database in Quorate; write a test with `race`"
    if dialect.driver not in _DRIVERS or dialect.is_async:
        return f"the search needs a synchronous engine with psycopg or psycopg2, got {dialect.name}+{dialect.driver}"
    if "test" not in (name or "").lower():
        return f"the search copies only a database with 'test' in its name, got {name!r}"
    return ""


def _separate_name(name: str) -> str:
    if len(encoded := name.encode()) > _STEM_BYTES_MAX:
        name = f"{encoded[:_STEM_BYTES_MAX].decode(errors='ignore')}_{zlib.crc32(encoded):x}"
    # Printed tests may run in several workers at once.
    return f"{name}_quorate_races{os.environ.get('PYTEST_XDIST_WORKER', '')}"


def _control(driver: str, parameters: dict[str, Any], name: str) -> Control:
    """Connect as a framework does, but to a chosen database, and without the arguments that are not for libpq."""
    module = sys.modules[driver]
    make_dsn = module.conninfo.make_conninfo if driver == "psycopg" else module.extensions.make_dsn
    others = ("database", "dbname", "prepare_threshold", "autocommit")
    kept = {key: value for key, value in parameters.items() if isinstance(value, str | int) and key not in others}
    return Control(driver, make_dsn(**kept, dbname=name))


class SeparateDatabases(contextlib.ExitStack):
    """See the module. Django removes its databases by itself; closing this removes those of SQLAlchemy."""

    def __init__(self) -> None:
        super().__init__()
        # The databases in PostgreSQL that only this process uses.
        self.names: list[str] = []
        self._pid = os.getpid()
        when_imported(
            "django.db.backends.base.creation",
            lambda module: wrap(module.BaseDatabaseCreation, "create_test_db", self._create_for_django),
        )
        when_imported(
            "sqlalchemy", lambda module: module.event.listen(module.engine.Engine, "do_connect", self._redirect_engine)
        )

    def _create_for_django(self, real: Any, creation: Any, *args: object, **options: object) -> Any:
        settings = creation.connection.settings_dict["TEST"]
        if hasattr(creation.connection, "_join"):
            from quorate.django import locations

            url = creation._url_of(creation._get_test_db_name())
            settings["NAME"] = locations.renamed(url, _separate_name(locations.name_in(url)))
        elif creation.connection.vendor == "postgresql":
            settings["NAME"] = _separate_name(creation._get_test_db_name())
            self.names.append(settings["NAME"])
        return real(creation, *args, **options)

    def _redirect_engine(self, dialect: Any, _record: object, _args: object, parameters: dict[str, Any]) -> None:
        """Connect to a copy of a test database. SQLAlchemy has no common way to create one."""
        name = parameters.get("dbname", "")
        if why_not_copied(dialect, name) or name in self.names:
            return
        copy = _separate_name(name)
        if copy not in self.names:
            if os.getpid() != self._pid:
                raise NoVerdict(f"the request is the first to use {name}; connect to it in a fixture")
            control = self.enter_context(contextlib.closing(_control(dialect.driver, parameters, "postgres")))
            drop = f"DROP DATABASE IF EXISTS {quoted(copy)} WITH (FORCE)"
            control.query(drop)
            control.query(f"CREATE DATABASE {quoted(copy)} TEMPLATE {quoted(name)}")
            self.callback(control.query, drop)
            self.names.append(copy)
        parameters["dbname"] = copy

    @contextlib.contextmanager
    def committed_fixtures(self) -> Iterator[None]:
        """Commit what Django has written to PostgreSQL, and remove it afterwards. A proof copies our own tables."""
        wrappers = sys.modules["django.db"].connections.all() if has_django() else ()
        with contextlib.ExitStack() as stack:
            for wrapper in wrappers:
                if hasattr(wrapper, "_join") or wrapper.vendor != "postgresql" or wrapper.connection is None:
                    continue
                if (name := wrapper.settings_dict["NAME"]) not in self.names:
                    raise NoVerdict(
                        f"the tests use the existing database {name!r}, but the search needs one of its own; "
                        "let django_db_setup create the test database"
                    )
                if wrapper.in_atomic_block:
                    stack.enter_context(_committed(wrapper))
            yield


@contextlib.contextmanager
def _committed(wrapper: Any) -> Iterator[None]:
    """A flush would also delete the rows of migrations and of the session's fixtures, so a keeper puts rows back."""
    connect = functools.partial(
        _control, wrapper.Database.__name__, wrapper.get_connection_params(), wrapper.settings_dict["NAME"]
    )
    with contextlib.closing(Keeper(lambda: KeptRows(connect(), connect()))) as keeper:
        keeper.begin_write(Footprint(is_opaque=True))
        try:
            wrapper.connection.commit()
            yield
        finally:
            # The atomic blocks of the test still expect to roll back to these.
            with wrapper.connection.cursor() as cursor:
                for savepoint in filter(None, wrapper.savepoint_ids):
                    cursor.execute(f"SAVEPOINT {quoted(savepoint)}")

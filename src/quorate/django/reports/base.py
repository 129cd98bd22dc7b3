"""Django loads the engine from the module with this name. It extends the engine of the alias that it mirrors.

Django's own mirror only takes the name of the test database. A read-only login has no rights there, and its connection
would not see the rows that a TestCase never commits. So in tests, this mirror runs its statements on the connection of
the mirrored alias, and sees what a report would see after the commit. Each of them is read-only there too.
"""

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import InternalError, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import load_backend

from quorate.django.reports import ENGINE

# In the settings, which the test runner passes to its parallel processes.
_IN_TESTS: Final = "QUORATE_IS_TEST_MIRROR"
_READ_ONLY: Final = "25006"
_OF_THE_LOGIN: Final = ("NAME", "USER", "PASSWORD", "HOST", "PORT")


def DatabaseWrapper(settings_dict: dict[str, Any], alias: str) -> BaseDatabaseWrapper:  # noqa: N802
    """Return a connection. The engine of the mirrored alias may add types and schemas, as those for PostGIS do."""
    mirrored = settings_dict["TEST"]["MIRROR"]
    if mirrored not in connections.settings or connections.settings[mirrored]["ENGINE"] == ENGINE:
        raise ImproperlyConfigured(
            f'DATABASES[{alias!r}] needs "TEST": {{"MIRROR": ALIAS}} with the alias of its primary, got {mirrored!r}'
        )
    return _wrapper_class(connections.settings[mirrored]["ENGINE"])(settings_dict, alias)


@functools.cache
def _wrapper_class(engine: str) -> type[BaseDatabaseWrapper]:
    base = load_backend(engine).DatabaseWrapper
    creation = type("DatabaseCreation", (_Creation, base.creation_class), {})
    return type("DatabaseWrapper", (_Wrapper, base), {"creation_class": creation})


class _Creation:
    connection: Any

    def set_as_test_mirror(self, primary_settings_dict: dict[str, Any]) -> None:
        """Use the login of the tests. Django would not close a pool before it drops their database."""
        self.connection.close()
        self.connection.settings_dict.update(
            {name: primary_settings_dict[name] for name in _OF_THE_LOGIN},
            OPTIONS={name: value for name, value in primary_settings_dict["OPTIONS"].items() if name != "pool"},
            CONN_MAX_AGE=0,
            **{_IN_TESTS: True},
        )


class _Wrapper(BaseDatabaseWrapper):
    """In tests, its own connection only carries the transactions that Django opens on each alias."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.execute_wrappers.append(self._execute)

    @property
    def _mirrored(self) -> BaseDatabaseWrapper:
        return connections[self.settings_dict["TEST"]["MIRROR"]]

    @property
    def _is_in_tests(self) -> bool:
        return _IN_TESTS in self.settings_dict

    def create_cursor(self, name: Any = None) -> Any:
        if not self._is_in_tests:
            return super().create_cursor(name)
        self._mirrored.ensure_connection()
        return self._mirrored.create_cursor(name)

    def check_constraints(self, table_names: Any = None) -> None:
        """It has no writes to check."""

    def _execute(self, execute: Callable[..., Any], *statement: Any) -> Any:
        try:
            with _read_only(self._mirrored) if self._is_in_tests else contextlib.nullcontext():
                return execute(*statement)
        except InternalError as error:
            cause = error.__cause__
            if _READ_ONLY not in (getattr(cause, "sqlstate", ""), getattr(cause, "pgcode", "")):
                raise
            advice = f"DATABASES[{self.alias!r}] is for reports, so write with using={self._mirrored.alias!r}"
            raise InternalError(f"{str(error).strip()}; {advice}") from cause

    # Through such a cursor, a savepoint would undo the writes of the mirrored alias.

    def _savepoint(self, sid: str) -> None:
        if not self._is_in_tests:
            super()._savepoint(sid)  # type: ignore[misc]  # the stubs lack the methods for engines

    def _savepoint_rollback(self, sid: str) -> None:
        if not self._is_in_tests:
            super()._savepoint_rollback(sid)  # type: ignore[misc]

    def _savepoint_commit(self, sid: str) -> None:
        if not self._is_in_tests:
            super()._savepoint_commit(sid)  # type: ignore[misc]


@contextlib.contextmanager
def _read_only(wrapper: BaseDatabaseWrapper) -> Iterator[None]:
    """Run a block that can neither write nor break the transaction of a connection. Django counts no query for that."""
    if wrapper.get_autocommit():
        begin, commit, undo = "BEGIN READ ONLY", "COMMIT", "ROLLBACK"
    else:  # the end of a savepoint also ends its mode
        begin, commit = "SAVEPOINT quorate_report; SET TRANSACTION READ ONLY", "RELEASE quorate_report"
        undo = f"ROLLBACK TO quorate_report; {commit}"

    def run(statements: str) -> None:
        with wrapper.wrap_database_errors, wrapper.connection.cursor() as cursor:
            cursor.execute(statements)

    run(begin)
    try:
        yield
    except BaseException:
        run(undo)
        raise
    run(commit)

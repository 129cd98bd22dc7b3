"""Django loads the engine from the module with this name. It extends the engine of the alias that it mirrors.

Django's own mirror only takes the name of the test database. A read-only login has no rights there, and its connection
would not see the rows that a TestCase never commits. So in tests, this mirror runs its statements on the connection of
the mirrored alias, and sees what a report would see after the commit.
"""

import functools
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import load_backend

from quorate.django.reports import ENGINE

# In the settings, which the test runner passes to its parallel processes.
_IN_TESTS: Final = "QUORATE_IS_TEST_MIRROR"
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

    @property
    def _is_in_tests(self) -> bool:
        return _IN_TESTS in self.settings_dict

    def create_cursor(self, name: Any = None) -> Any:
        if not self._is_in_tests:
            return super().create_cursor(name)
        mirrored = connections[self.settings_dict["TEST"]["MIRROR"]]
        mirrored.ensure_connection()
        return mirrored.create_cursor(name)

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

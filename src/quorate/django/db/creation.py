"""Databases for tests. They are in the cluster of the real database, under other names."""

import contextlib
import sys
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.creation import TEST_DATABASE_PREFIX, BaseDatabaseCreation

import quorate.sql
from quorate.api import connection_options
from quorate.django.cache import remove_caches
from quorate.django.leftovers import remove_work
from quorate.django.locations import REAL_NAME, Location, is_url, locate_database, name_in, renamed, with_options
from quorate.kernel.errors import Denied


def _remove_services(location: Location) -> None:
    """Remove the caches and the background work that tests have used beside a database."""
    with contextlib.suppress(Denied):  # a user that may only use SQL has not left any
        remove_caches(location)
    remove_work(location.client, location.name)


class DatabaseCreation(BaseDatabaseCreation):
    """Creates, copies and removes the databases of the test runner."""

    @staticmethod
    def is_in_memory_db(_name: object) -> bool:
        """Return False. Django's backend for SQLite asks this."""
        return False

    def _locate(self, url: str) -> Location:
        return locate_database({**self.connection.settings_dict, "NAME": url})

    def _get_test_db_name(self) -> str:
        settings = self.connection.settings_dict
        real, given = settings.get(REAL_NAME, settings["NAME"]), str(settings["TEST"]["NAME"] or "")
        # pytest-django appends the name of its worker to what it takes for the default.
        if given in ("", ":memory:") or given.startswith(TEST_DATABASE_PREFIX + str(real)):
            suffix = given[len(TEST_DATABASE_PREFIX + str(real)) :]
            given = TEST_DATABASE_PREFIX + name_in(real) + suffix
        url = given if is_url(given) else renamed(str(real), given)
        # Only the names are compared, because different addresses may lead to one cluster.
        reals = [other.get(REAL_NAME, other["NAME"]) for other in connections.settings.values()]
        if name_in(url) in map(name_in, [real, *filter(is_url, reals)]):
            raise ImproperlyConfigured(
                f"the tests would remove the real database {name_in(url)!r}; "
                f"set DATABASES[{self.connection.alias!r}]['TEST']['NAME'] to another name"
            )
        return url

    def test_db_signature(self) -> tuple[object, ...]:
        """Return what aliases of one database have in common, even if their engines or options differ."""
        parts = quorate.sql.parse_url(self._get_test_db_name())
        return parts.cluster, parts.directory, parts.keyspace, parts.name

    def _get_database_display_str(self, verbosity: int, database_name: str) -> Any:
        return super()._get_database_display_str(verbosity, name_in(database_name))  # the URL may have a password

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:  # noqa: FBT001, FBT002
        settings, url = self.connection.settings_dict, self._get_test_db_name()
        location = self._locate(url)
        if not keepdb and location.name in quorate.sql.names(location.url):
            question = f"Type 'yes' to delete the old test database '{location.name}', or 'no' to cancel: "
            if not autoclobber and input(question) != "yes":
                self.log("Tests cancelled.")
                sys.exit(1)
            if verbosity >= 1:
                self.log(f"Destroying old test database for alias {self._get_database_display_str(verbosity, url)}...")
            quorate.sql.drop(location.url)
        _remove_services(location)
        settings.setdefault(REAL_NAME, settings["NAME"])
        return url

    def set_as_test_mirror(self, primary_settings_dict: dict[str, Any]) -> None:
        """Use the test database of another alias, with the level and the timeouts of this one."""
        settings = self.connection.settings_dict
        real = settings.setdefault(REAL_NAME, settings["NAME"])
        settings["NAME"] = with_options(primary_settings_dict["NAME"], connection_options(str(real)))

    def get_test_db_clone_settings(self, suffix: str) -> dict[str, Any]:
        """Return the settings of one process of `--parallel`."""
        url = self.connection.settings_dict["NAME"]
        return {**self.connection.settings_dict, "NAME": renamed(url, f"{name_in(url)}_{suffix}")}

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:  # noqa: FBT001, FBT002
        """Replace the clone, also with `keepdb`: one that is kept would lack the newest migrations."""
        location = self._locate(self.get_test_db_clone_settings(suffix)["NAME"])
        _remove_services(location)
        self.connection.ensure_connection()
        with contextlib.closing(quorate.sql.open(location.url)) as clone:
            self.connection.connection.backup(clone)

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        location = self._locate(test_database_name)
        quorate.sql.drop(location.url)
        _remove_services(location)

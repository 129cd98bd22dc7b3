"""Databases for tests. They are in the cluster of the real database, under other names."""

import contextlib
import sys
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.creation import TEST_DATABASE_PREFIX

import quorate.sql
from quorate.api import connection_options
from quorate.django import internals
from quorate.django.cache import remove_caches
from quorate.django.cluster_wrapper import ClusterWrapper
from quorate.django.leftovers import remove_work
from quorate.django.locations import (
    REAL_NAME,
    Location,
    database_url,
    is_url,
    locate_database,
    name_in,
    real_url,
    renamed,
    with_options,
)
from quorate.kernel.errors import Denied


def _remove_services(location: Location) -> None:
    """Remove the caches and the background work that tests have used beside a database."""
    with contextlib.suppress(Denied):  # a user that may only use SQL has not left any
        remove_caches(location)
    remove_work(location.client, location.name)


def with_name(setting: str, name: str) -> str:
    """Return a NAME for another database of the same cluster. It is a URL if the given one is."""
    return renamed(setting, name) if is_url(setting) else name


class DatabaseCreation(internals.CreationHooks):
    """Creates, copies and removes the databases of the test runner."""

    connection: ClusterWrapper

    @staticmethod
    def is_in_memory_db(_name: object) -> bool:
        """Return False. Django's backend for SQLite asks this."""
        return False

    def _locate(self, url: str) -> Location:
        return locate_database({**self.connection.settings_dict, "NAME": url})

    def _url_of(self, name: str) -> str:
        return database_url(self.connection.settings_dict, name)

    def name_for_tests(self) -> str:
        """Return the NAME of the test database."""
        settings = self.connection.settings_dict
        real, given = settings.get(REAL_NAME, settings["NAME"]), str(settings["TEST"]["NAME"] or "")
        # pytest-django appends the name of its worker to what it takes for the default.
        if given in ("", ":memory:") or given.startswith(TEST_DATABASE_PREFIX + str(real)):
            suffix = given[len(TEST_DATABASE_PREFIX + str(real)) :]
            given = TEST_DATABASE_PREFIX + self.plain_name(real) + suffix
        name = given if is_url(given) else with_name(real, given)
        url = self._url_of(name)
        # Only the names are compared, because different addresses may lead to one cluster.
        reals = map(real_url, [settings, *connections.settings.values()])
        if name_in(url) in map(name_in, filter(is_url, reals)):
            raise ImproperlyConfigured(
                f"the tests would remove the real database {name_in(url)!r}; "
                f"set DATABASES[{self.connection.alias!r}]['TEST']['NAME'] to another name"
            )
        return name

    def test_db_signature(self) -> tuple[str, str, str, str]:
        """Return what aliases of one database have in common, even if their engines or options differ."""
        parts = quorate.sql.parse_url(self._url_of(self.name_for_tests()))
        return parts.cluster, parts.directory, parts.keyspace, parts.name

    def plain_name(self, setting: str) -> str:
        """Return the name in a NAME, which may be a URL with a password."""
        return name_in(self._url_of(setting))

    def create_database(self, *, is_verbose: bool, asks: bool, keeps: bool) -> str:
        """Make room for the test database, which its first write creates. Return its NAME."""
        settings, url = self.connection.settings_dict, self.name_for_tests()
        location = self._locate(url)
        if not keeps and location.name in quorate.sql.names(location.url):
            question = f"Type 'yes' to delete the old test database '{location.name}', or 'no' to cancel: "
            if asks and input(question) != "yes":
                self.log("Tests cancelled.")
                sys.exit(1)
            if is_verbose:
                self.log(f"Destroying old test database for alias {self.connection.alias!r}...")
            quorate.sql.drop(location.url)
        _remove_services(location)
        settings.setdefault(REAL_NAME, settings["NAME"])
        return url

    def set_as_test_mirror(self, primary_settings_dict: dict[str, Any]) -> None:
        """Use the test database of another alias, with the level and the timeouts of this one."""
        settings = self.connection.settings_dict
        real = settings.setdefault(REAL_NAME, settings["NAME"])
        name = database_url(primary_settings_dict) if is_url(real) else primary_settings_dict["NAME"]
        settings["NAME"] = with_options(name, connection_options(str(real)))

    def get_test_db_clone_settings(self, suffix: str) -> dict[str, Any]:
        """Return the settings of one process of `--parallel`."""
        url = self.connection.settings_dict["NAME"]
        return {**self.connection.settings_dict, "NAME": with_name(url, f"{self.plain_name(url)}_{suffix}")}

    def clone_database(self, suffix: str) -> None:
        """Replace the clone, also with `keepdb`: one that is kept would lack the newest migrations."""
        location = self._locate(self.get_test_db_clone_settings(suffix)["NAME"])
        _remove_services(location)
        self.connection.ensure_connection()
        with contextlib.closing(quorate.sql.open(location.url)) as clone:
            self.connection._database.backup(clone)

    def drop_database(self, setting: str) -> None:
        """Remove a test database, with its caches and its work."""
        location = self._locate(setting)
        quorate.sql.drop(location.url)
        _remove_services(location)

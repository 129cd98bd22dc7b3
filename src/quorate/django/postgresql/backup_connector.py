"""Saves and restores a whole database for django-dbbackup.

That library chooses by the name of the ENGINE. For one that it does not know it writes a fixture, whose restore
silently keeps newer rows.
"""

import contextlib
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from dbbackup.db.base import CONNECTOR_MAPPING, BaseDBConnector  # type: ignore[import-not-found]
from django.core.exceptions import ImproperlyConfigured

import quorate.sql


class SnapshotConnector(BaseDBConnector):  # type: ignore[misc]  # that library is not installed
    """Its dump is the file of `quorate sql --export`."""

    extension = "sqlite3"

    @contextlib.contextmanager
    def _opened(self) -> Iterator[tuple[quorate.sql.Database, Path]]:
        with (
            tempfile.TemporaryDirectory() as folder,
            contextlib.closing(quorate.sql.open(self.connection.location.url)) as database,
        ):
            yield database, Path(folder, "dump")

    def create_dump(self) -> IO[bytes]:
        """Return one snapshot."""
        if self.exclude:
            raise ImproperlyConfigured(f"a dump of Quorate has all tables, and cannot exclude {self.exclude}")
        dump = tempfile.SpooledTemporaryFile(1 << 20)  # noqa: SIM115  (the library closes it)
        with self._opened() as (database, path):
            quorate.sql.export_file(database, path)
            with path.open("rb") as file:
                shutil.copyfileobj(file, dump)
        dump.seek(0)
        return dump

    def restore_dump(self, dump: IO[bytes]) -> None:
        """Replace the database in one transaction."""
        with self._opened() as (database, path):
            with path.open("wb") as file:
                shutil.copyfileobj(dump, file)
            quorate.sql.import_file(database, path, replace=True)


def offer_connector(engine: str) -> None:
    """Make it the default for an ENGINE. The project's settings still come first."""
    CONNECTOR_MAPPING.setdefault(engine, f"{__name__}.SnapshotConnector")

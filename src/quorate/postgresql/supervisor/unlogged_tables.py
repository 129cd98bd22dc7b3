"""Keeps the rows of unlogged tables from the clean stop of a primary to its next promotion.

A server always starts as a standby, and any recovery empties each relation that has a file `NUMBER_init`. So after a
clean stop, those files get other names until the promotion. The rows are right only if the copy gets no WAL meanwhile.
Before it follows another primary or is repaired, the names are put back, and the next start empties the tables.

The names count only while a mark exists. It is written after the last one has changed, and deleted before the first one
goes back. So a crash in between empties all relations, and never a table without its index.

Source: reinit.c of PostgreSQL.
"""

from dataclasses import replace
from pathlib import Path
from typing import Final

from quorate.postgresql.session import Login, Session
from quorate.postgresql.supervisor.home import Home, sync_directory

_FIRST_STATE: Final = "_init"
_HIDDEN: Final = ".hidden"
_DATABASES: Final = "SELECT oid, datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2"
_GIST_INDEXES: Final = """SELECT indexes.oid::regclass FROM pg_class AS indexes JOIN pg_am ON pg_am.oid = relam
WHERE relpersistence = 'u' AND relkind = 'i' AND amname = 'gist'"""


class UnloggedTables:
    """Those of one copy."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self._mark = home.path / "unlogged-kept"
        # Whether the copy may get other WAL than its own, although its control file may still be that of the stop.
        self._is_given_up = False

    @property
    def are_kept(self) -> bool:
        """Whether a promotion would keep their rows."""
        return self._mark.exists()

    def prepare_start(self) -> None:
        """Hide their first states if the server has stopped cleanly as a primary."""
        if self._home.has_shut_down() and not self._is_given_up:
            paths = [*self._home.data.glob(f"base/*/*{_FIRST_STATE}")]
            self._rename({path: path.with_suffix(_HIDDEN) for path in paths})
            if paths:
                self._home.write(self._mark, "", is_durable=True)
        elif self._home.was_writer() or not self.are_kept:
            self._reveal()

    def give_up(self) -> None:
        """Have the next start empty them. If they are kept, no server may run."""
        self._is_given_up = True
        if self.are_kept:
            self._reveal()

    def finish_promotion(self) -> set[str]:
        """Have a crash empty them again. Return the oids of the databases in which some were kept."""
        self._is_given_up = False
        return {path.parent.name for path in self._reveal()} if self.are_kept else set()

    def _reveal(self) -> list[Path]:
        if self.are_kept:
            self._mark.unlink()
            sync_directory(self._home.path)
        paths = [*self._home.data.glob(f"base/*/*{_FIRST_STATE}{_HIDDEN}")]
        self._rename({path: path.with_suffix("") for path in paths})
        return paths

    def _rename(self, new_paths: dict[Path, Path]) -> None:
        for old, new in new_paths.items():
            old.rename(new)
        for folder in {path.parent for path in new_paths}:
            sync_directory(folder)


def rebuild_gist_indexes(login: Login, database_oids: set[str]) -> None:
    """Rebuild the kept ones of some databases. Raise SqlFailed.

    They order their page splits by a counter, which a recovery resets. A search would then return some rows twice.
    """
    with Session(login, None) as session:
        names = [name for oid, name in session.rows(_DATABASES) if oid in database_oids]
    for name in names:
        with Session(replace(login, database=name), None) as session:
            for (index,) in session.rows(_GIST_INDEXES):
                session.rows("SET synchronous_commit = local")
                session.rows(f"REINDEX INDEX {index}")

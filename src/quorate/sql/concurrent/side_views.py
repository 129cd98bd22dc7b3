"""Reads another state of a database with a second engine, while the first one stays where it is."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

import apsw

from quorate.sql.databases.file import DatabaseFile
from quorate.sql.databases.sessions import Session
from quorate.sql.databases.vfs import open_engine
from quorate.sqlbase.core import View


class _ViewFile(DatabaseFile):
    """Shows `view`, and leaves the locks of the session to the file of the first engine."""

    def xLock(self, level: int) -> None:  # noqa: N802
        self._show(self.view)

    def xUnlock(self, level: int) -> None:  # noqa: N802
        pass


@contextmanager
def side_view(session: Session, view: View) -> Iterator[apsw.Connection]:
    """Return an engine for queries."""
    file = _ViewFile(session)
    file.view = view
    try:
        with closing(open_engine(file, 16)) as engine:
            yield engine
    except apsw.Error as error:
        raise file.failure or error from None

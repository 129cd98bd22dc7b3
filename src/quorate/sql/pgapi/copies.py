"""`cursor.copy`: psycopg formats and parses the rows, and the engine's COPY takes and gives the bytes."""

import contextlib
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import psycopg
from psycopg import pq
from psycopg.adapt import AdaptersMap, Transformer
from psycopg.copy import Writer

from quorate.sql.databases import Database
from quorate.sql.pgapi.session import PgSession
from quorate.sql.typed.wire.copying import CopyIn, CopyOut, start_copy


class _EngineWriter(Writer):
    def __init__(self, database: Database, transfer: CopyIn | CopyOut) -> None:
        self._database = database
        self._transfer = transfer
        self.failure: BaseException | None = None

    def write(self, data: Any) -> None:
        """Pass a piece on. As with a server, an error is raised at the end, so the caller cannot skip rows."""
        if not isinstance(self._transfer, CopyIn):
            raise psycopg.ProgrammingError("COPY TO cannot be written")
        if self.failure is None:
            try:
                with self._database._using():
                    self._transfer.write(bytes(data))
            except psycopg.Error as error:
                self.failure = error


class PgCopy(psycopg.Copy):
    """The object of the block."""

    writer: _EngineWriter

    def __init__(self, session: PgSession, adapters: AdaptersMap, transfer: CopyIn | CopyOut) -> None:
        direction = pq.ExecStatus.COPY_IN if isinstance(transfer, CopyIn) else pq.ExecStatus.COPY_OUT
        result = session.pgconn.make_empty_result(direction)
        # The transformer gets no connection: the loaders of psycopg 3.1 crash on one that has no server.
        cursor: Any = SimpleNamespace(connection=session, adapters=adapters, pgresult=result, _tx=Transformer(adapters))
        super().__init__(cursor, binary=transfer.is_binary, writer=_EngineWriter(session.database, transfer))
        self.transfer = transfer
        self._database = session.database
        self._pieces: Iterator[bytes] = iter(())
        if isinstance(transfer, CopyOut):
            self._pieces = iter(transfer)
            # The values are text or bytes, until the caller names their types.
            column = pq.PGresAttDesc(b"", 0, 0, self.formatter.format, 0, -1, -1)
            result.set_attributes([column] * len(transfer.columns))
            self.formatter.transformer.set_pgresult(result)

    def finish(self, exc: BaseException | None) -> None:
        """Pass on the last rows. After COPY TO, psycopg 3.1 would wait for a server."""
        if isinstance(self.transfer, CopyIn):
            super().finish(exc)

    def read(self) -> memoryview:
        """Return the data of the next row, or nothing at the end."""
        with self._database._using():
            return memoryview(next(self._pieces, b""))

    def read_row(self) -> tuple[Any, ...] | None:
        """Return the values of the next row, or None."""
        data = self.read()
        return self.formatter.parse_row(data) if data else None


@contextlib.contextmanager
def copying(session: PgSession, adapters: AdaptersMap, text: str) -> Iterator[PgCopy]:
    """Run a COPY during a block. Any error in the block aborts the transaction."""
    database = session.database
    transfer = None
    try:
        with database._using():
            transfer = start_copy(database, text)
        with PgCopy(session, adapters, transfer) as copy:
            yield copy
        if copy.writer.failure is not None:
            raise copy.writer.failure
        if isinstance(transfer, CopyIn):
            transfer.finish()
    except BaseException:
        if isinstance(transfer, CopyIn):
            transfer.abort()
        database._abort()
        raise
    finally:
        database._watch.stop()

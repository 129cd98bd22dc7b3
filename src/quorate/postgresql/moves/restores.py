"""Makes sure that a restored cluster never continues a move.

Its subscription would take the changes that the original still needs. And the other side may have become the writer
since the moment of the restore, so the restored side is shut until an operator chooses.
"""

import dataclasses
from collections.abc import Sequence

from msgspec.structs import replace

from quorate.kernel.errors import Refused
from quorate.postgresql.moves.record import Phase, Record, decode_record
from quorate.postgresql.moves.side import READ_RECORD, read_only_statement, record_statements
from quorate.postgresql.moves.stream import INWARD, OUTWARD, unsubscribe_statements
from quorate.postgresql.session import Login, Session


def stop_moves_after_restore(login: Login, databases: Sequence[str]) -> list[str]:
    """Change the databases of a recovered server, and return a report."""
    lines = []
    for database in databases:
        with Session(dataclasses.replace(login, database=database), None) as session:
            if (record := _record_in(session)) is None:
                continue
            names = f"'{INWARD}{record.id}', '{OUTWARD}{record.id}'"
            for (name,) in session.rows(f"SELECT subname FROM pg_subscription WHERE subname IN ({names})"):
                session.rows(";".join(unsubscribe_statements(name)))
            for (role,) in session.rows(f"SELECT rolname FROM pg_roles WHERE rolname = '{OUTWARD}{record.id}'"):
                session.rows(f"ALTER ROLE {role} NOLOGIN")
            if record.phase is Phase.ALONE or (record.is_ending and record.phase.is_open):
                continue  # the other side can never write again
            session.rows(";".join(record_statements(replace(record, phase=Phase.RESTORED))))
            if record.redirects:
                session.rows(read_only_statement(database, is_read_only=True))
            lines.append(
                f"warning: the database {database} was in a move with {record.peer}, which may have later rows. It "
                f"accepts no writes until you run `quorate postgresql move force-finish {database}`"
            )
    return lines


def _record_in(session: Session) -> Record | None:
    """An application's own schema of that name must not stop a restore."""
    try:
        return decode_record(session.value(READ_RECORD))
    except Refused:
        return None

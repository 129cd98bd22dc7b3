"""Binds the tickets in a recovered PostgreSQL to another cluster, as `--adopt` would for each database and schema."""

import asyncio
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final, NamedTuple

import msgspec

from quorate.base.common.queue_messages import parts_prefix
from quorate.client import Database
from quorate.kernel.errors import BadPayload
from quorate.postgresql.scram import stored_password
from quorate.postgresql.session import Login, Session, SqlFailed, quoted_name, quoted_text
from quorate.services.queues.lookup import stored_job
from quorate.services.queues.queue import Queue
from quorate.services.tickets import statements
from quorate.services.tickets.calls import JobOwner, decode_call, encode_call
from quorate.services.tickets.duties import receipt_key
from quorate.services.tickets.marks import RELEASED_KEEP_S

_PRIVATE_COPY: Final = "private-copy"
_PAGE_COUNT: Final = 500
_DATABASES: Final = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY datname"
_SCHEMAS: Final = """SELECT nspname, pg_get_userbyid(min(relowner))
FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
WHERE relname IN ('quorate_tickets', 'quorate_receipts', 'quorate_binding') AND relkind = 'r'
GROUP BY nspname HAVING count(*) = 3 ORDER BY nspname"""
# An offer finds the mark of a ticket that the log already has, and delivers any other. Only tickets whose marks
# certainly still exist are offered again: a mark expires, and is removed when its ticket is due for removal.
_REOPEN: Final = f"""UPDATE quorate_tickets SET state = 'new' WHERE made_at > now() - interval '{RELEASED_KEEP_S} s' / 2
AND (state = 'offered' OR state = 'ended' AND due_at > to_timestamp({{}}) + interval '30 min')"""
_UNOFFERED: Final = f"""SELECT id, encode(call, 'hex') FROM quorate_tickets
WHERE state IN ('new', 'refused') AND id > {{}} ORDER BY id LIMIT {_PAGE_COUNT}"""
_JOB_RECEIPTS: Final = f"""SELECT key, owner FROM quorate_receipts
WHERE starts_with(key, 'job ') AND key > {{}} ORDER BY key LIMIT {_PAGE_COUNT}"""


class _Tables(NamedTuple):
    database: str
    schema: str
    owner: str

    def __str__(self) -> str:
        return f"the tickets of the database {self.database} (schema {self.schema})"


def databases(login: Login) -> list[str]:
    """Return those that accept connections."""
    with Session(login, None) as session:
        return [name for (name,) in session.rows(_DATABASES)]


def _find_tables(login: Login) -> list[_Tables]:
    found = []
    for database in databases(login):
        with Session(replace(login, database=database), None) as session:
            found += [_Tables(database, *row) for row in session.rows(_SCHEMAS)]
    return found


@contextmanager
def _as_owner(login: Login, tables: _Tables) -> Iterator[Callable[[str], list[list[str]]]]:
    """Yield a function that runs a statement on some tables. Their triggers must not get the rights of a superuser."""
    role, password = f"quorate_restore_{secrets.token_hex(4)}", secrets.token_hex(16)
    database = quoted_name(tables.database)
    with Session(login, None) as superuser:
        superuser.rows(
            f"CREATE ROLE {role} LOGIN PASSWORD '{stored_password(password)}' IN ROLE {quoted_name(tables.owner)};"
            f"GRANT CONNECT ON DATABASE {database} TO {role}"
        )
        try:
            with Session(Login(login.address, role, password, tables.database), None) as session:
                yield lambda statement: session.rows(statements.qualify(statement, tables.schema))
        finally:
            superuser.rows(f"REVOKE CONNECT ON DATABASE {database} FROM {role}; DROP ROLE {role}")


def unbind_tickets(login: Login) -> None:
    """Make every worker refuse the tickets of a private copy. Raise SqlFailed."""
    for tables in _find_tables(login):
        with _as_owner(login, tables) as run:
            run(f"UPDATE quorate_binding SET cluster = '{_PRIVATE_COPY}'")


class Rebinding:
    """Moves the tickets of one cluster to its successor. Those of any other cluster stay as they are.

    Args:
        db: The new cluster. Its loop must be the running one.
        former_id: The id of the old cluster.
        new_id: That of the new one.
        reopen_at_us: The time of the rows, if the log may lack some of their effects. Otherwise None.
    """

    def __init__(self, db: Database, *, former_id: str, new_id: str, reopen_at_us: int | None) -> None:
        self._db, self._loop = db, asyncio.get_running_loop()
        self._former_id, self._new_id, self._reopen_at_us = former_id, new_id, reopen_at_us

    def run(self, login: Login) -> list[str]:
        """Change all databases, and return a report. It blocks, so call it in another thread."""
        lines = []
        for tables in _find_tables(login):
            try:
                with _as_owner(login, tables) as run:
                    if run("SELECT cluster FROM quorate_binding") == [[self._former_id]]:
                        self._rebind(run)
                        lines.append(f"{tables} now belong to the new cluster")
            except SqlFailed as cause:
                lines.append(f"warning: {tables} wait until you adopt them with --adopt: {cause}")
        return lines

    def _rebind(self, run: Callable[[str], list[list[str]]]) -> None:
        if self._reopen_at_us is not None:
            run(_REOPEN.format(self._reopen_at_us // 1_000_000))
        for page in _pages(run, _UNOFFERED):
            _replace(run, "quorate_tickets", "id", "call", self._readdressed(page))
        renamed = {}
        for page in _pages(run, _JOB_RECEIPTS):
            renamed |= asyncio.run_coroutine_threadsafe(self._renamed_receipts(page), self._loop).result()
        _replace(run, "quorate_receipts", "key", "key", renamed)
        run(statements.MAKE_DUE)
        run(f"UPDATE quorate_binding SET cluster = {quoted_text(self._new_id)}")

    def _readdressed(self, page: list[list[str]]) -> dict[str, str]:
        calls = {}
        for ticket_id, data in page:
            with suppress(BadPayload):  # the sweep shows that on the ticket
                call = decode_call(bytes.fromhex(data))
                if call.destination is not None and call.destination.cluster == self._former_id:
                    call.destination = msgspec.structs.replace(call.destination, cluster=self._new_id)
                    calls[ticket_id] = f"decode('{encode_call(call).hex()}', 'hex')"
        return calls

    async def _renamed_receipts(self, page: list[list[str]]) -> dict[str, str]:
        """The receipt of a job without a ticket is named after its cluster. An unfinished job must still find it."""
        names = {}
        for key, owner_text in page:
            with suppress(msgspec.DecodeError):
                owner = msgspec.json.decode(owner_text, type=JobOwner)
                queue = Queue(self._db, owner.queue)
                if (job := await stored_job(queue, owner.id)) is None or job.state == "done":
                    continue
                epoch = await self._db.get(parts_prefix(queue.key) + b"epoch") or b""
                former, new = (
                    receipt_key(f"job {owner.id}", epoch + cluster_id.encode() + job.payload)
                    for cluster_id in (self._former_id, self._new_id)
                )
                if key == former:
                    names[key] = quoted_text(new)
        return names


def _pages(run: Callable[[str], list[list[str]]], query: str) -> Iterator[list[list[str]]]:
    last_key = ""
    while page := run(query.format(quoted_text(last_key))):
        last_key = page[-1][0]
        yield page


def _replace(run: Callable[[str], object], table: str, key: str, column: str, values: dict[str, str]) -> None:
    """Set a column to expressions, which are given by the keys of their rows."""
    if values:
        rows = ", ".join(f"({quoted_text(row_key)}, {value})" for row_key, value in values.items())
        run(
            f"UPDATE {table} SET {column} = new_value FROM (VALUES {rows}) AS changes (old_key, new_value) "
            f"WHERE {key} = old_key"
        )

"""`quorate postgresql sessions` and `cancel`: the sessions with their machines, which only the port knows."""

from typing import Annotated, Final

import msgspec
import typer

from quorate.cli.access import Access, for_admin
from quorate.cli.output import echo
from quorate.cli.postgresql_activity import AsJson, ask, echo_json, one_line, print_table
from quorate.postgresql.activity.facts import Backend, Sessions
from quorate.postgresql.activity.sessions import pid_in

_TITLES: Final = ("process", "machine", "user", "database", "state", "transaction", "blocked by", "query", "id")
_QUERY_LENGTH_MAX: Final = 60


@for_admin
def sessions(access: Access, as_json: AsJson = False) -> None:
    """List the sessions with their machines: first those that block others, then those that wait."""
    found = msgspec.json.decode(ask(access, b"SESSIONS"), type=Sessions)
    if as_json:
        echo_json(found)
        return
    print_table(_TITLES, map(_cells, found.sessions))
    if found.session_count > len(found.sessions):
        echo(f"These are the first {len(found.sessions):,} of {found.session_count:,} sessions.")
    for node in sorted({backend.node for backend in found.on_standbys}):
        echo(f"\nOn the standby of node {node}:")
        print_table(_TITLES, [_cells(backend) for backend in found.on_standbys if backend.node == node])
    for note in found.notes:
        echo(one_line(note))


@for_admin
def cancel(
    access: Access,
    session_id: Annotated[str, typer.Argument(help="From `quorate postgresql sessions`.", metavar="ID")],
    end_session: Annotated[
        bool, typer.Option("--end-session", help="Close the session instead, which also ends an idle transaction.")
    ] = False,
) -> None:
    """Cancel a statement safely, unless its session has gone on to another one."""
    pid_in(session_id)
    echo(ask(access, b"END" if end_session else b"CANCEL", session_id.encode()))


def _cells(backend: Backend) -> list[str]:
    query = one_line(backend.statement)
    return [
        str(backend.pid),
        backend.machine or "unknown",
        backend.user,
        backend.database,
        backend.state,
        "" if backend.transaction_s is None else f"{int(backend.transaction_s)} s",
        " ".join(str(pid or "a prepared transaction") for pid in backend.blocked_by),
        query if len(query) <= _QUERY_LENGTH_MAX else f"{query[: _QUERY_LENGTH_MAX - 1]}…",
        backend.id,
    ]

"""`quorate postgresql move`: switches a database that `import --live` has copied, takes it back, and ends the move."""

import contextlib
import time
from functools import partial
from typing import Annotated, Final

import typer

from quorate.base.common.backend import PostgresqlInfo
from quorate.base.env import parse_address
from quorate.cli.access import Access, for_new_database
from quorate.cli.output import echo
from quorate.cli.postgresql_access import ask_info, authority_of, current_info, superuser_session
from quorate.kernel.errors import UsageError
from quorate.postgresql.imports.clients import Clients, installed_clients
from quorate.postgresql.imports.source import read_facts, source_at
from quorate.postgresql.imports.staging import Staging
from quorate.postgresql.moves import ending, health
from quorate.postgresql.moves.cluster import Cluster
from quorate.postgresql.moves.handover import hand_over
from quorate.postgresql.moves.link import CLIENT_VERSION_MIN, Link
from quorate.postgresql.moves.move import Move, opened_move
from quorate.postgresql.moves.pacing import StreamState
from quorate.postgresql.moves.record import Phase
from quorate.postgresql.moves.side import Relation, Side
from quorate.postgresql.moves.stream import progress_text
from quorate.postgresql.moves.table_locks import PAUSE_S_MAX

app = typer.Typer(help="Switch, take back and end the move that `import --live` has begun.", no_args_is_help=True)

_LAG_S_MAX: Final = 10.0
_SKIPPED_COUNT: Final = 1_000_000
_report = partial(echo, err=True)

Name = Annotated[str, typer.Argument(help="The database in the cluster.")]
PauseLimit = Annotated[float, typer.Option(help="The most seconds for which the command may stop writes.", min=0.1)]
SkipComparison = Annotated[
    bool, typer.Option("--skip-comparison", help="Do not compare the rows again after a restart or a migration.")
]
SkipIds = Annotated[int, typer.Option(help="Move each sequence this far ahead.", min=0)]


def hosts_of(ports: list[str]) -> dict[str, str]:
    """Return the host and the port for libpq."""
    addresses = [parse_address(text, "node") for text in ports]
    return {
        "host": ",".join(address.host for address in addresses),
        "port": ",".join(str(address.port) for address in addresses),
    }


def cluster_of(access: Access, info: PostgresqlInfo, clients: Clients, pause_s_max: float) -> Cluster:
    """Return the ports of a cluster, the primary's first."""
    address = hosts_of([info.ports[node] for node in sorted(info.ports, key=lambda node: node != info.primary)])
    if authority := authority_of(access, info):
        address |= {"sslmode": "verify-full", "sslrootcert": authority}
    return Cluster(clients, address, access.ask(b"POSTGRESQL", b"LOGIN").decode(), pause_s_max)


def newest_clients() -> Clients:
    """Return programs for a move. Raise UsageError if there are none."""
    if (clients := installed_clients()[-1]).version < CLIENT_VERSION_MIN:
        raise UsageError(f"a move needs psql {CLIENT_VERSION_MIN} or later, and this machine has {clients.version}")
    return clients


def table_name(text: str) -> str:
    """Return schema.name."""
    return text if "." in text else str(Relation("public", text))


def _cluster(access: Access, pause_s_max: float = PAUSE_S_MAX) -> Cluster:
    return cluster_of(access, ask_info(access)[1], newest_clients(), pause_s_max)


def _way_back_text(access: Access, move: Move) -> str:
    risks = [slot.risk for slot in current_info(access).slots if slot.name == move.outward.name and slot.exists]
    return health.way_back_text(move, risks[0] if risks else "the primary has not seen its slot yet")


def _show_follower(move: Move, state: StreamState) -> list[str]:
    """Measure how long the follower takes to get all commits so far. Return its problem, if it has one."""
    began_s = time.monotonic()
    is_current = state.is_enabled and move.stream.has_drained(_LAG_S_MAX)
    lag = f"{time.monotonic() - began_s:.1f} s or " if is_current and not state.is_copying else ""
    echo(f"follows:  {move.follower.title}, {move.writer.record.peer}; {lag}{progress_text(state)}")
    if is_current:
        return []
    later = move.stream.state()
    # A worker that keeps failing is connected for a moment each time.
    if not (later.is_enabled and later.is_connected and later.error_count == state.error_count):
        return [health.of_stop(move, state)]
    return [health.of_lag(move, _LAG_S_MAX)] if move.plan.is_copied else []


@app.command()
@for_new_database
def status(name: Name, access: Access) -> None:
    """Show which side takes the writes, and how far the other is. Exit with status 1 after a problem."""
    with opened_move(_cluster(access), name, _report) as move:
        is_switching = move.writer.record.phase in (Phase.PAUSED, Phase.FOLLOWS)
        writer = f"{move.writer.title}, {move.follower.record.peer}"
        echo(f"writes:   {'paused for a switch' if is_switching else writer}")
        move.require_running()
        state, idle = move.stream.state(), move.idle_stream.state()
        problems = [*health.of_schema(move), *health.of_streams(move, state, idle)]
        if not move.is_wanted(move.stream):
            echo("follows:  nothing, because the move began with --one-way")
        elif not state.is_lost:
            problems += _show_follower(move, state)
        echo(f"way back: {_way_back_text(access, move)}")
        if not move.plan.is_copied:
            echo("the copy has not been compared yet; `quorate postgresql import --live` waits for it, and does that")
    for problem in problems:
        echo(f"problem:  {problem}")
    if problems:
        raise typer.Exit(1)


@app.command()
@for_new_database
def switch(
    name: Name, access: Access, pause_limit: PauseLimit = PAUSE_S_MAX, skip_comparison: SkipComparison = False
) -> None:
    """Send the writes to the cluster, after a short pause. From then on the source follows it."""
    with opened_move(_cluster(access, pause_limit), name, _report) as move:
        _hand_over(move, move.cluster, pause_limit, skips_comparison=skip_comparison)
        echo(f"way back: {_way_back_text(access, move)}")


@app.command()
@for_new_database
def back(
    name: Name, access: Access, pause_limit: PauseLimit = PAUSE_S_MAX, skip_comparison: SkipComparison = False
) -> None:
    """Send the writes to the source again, after a short pause. From then on the cluster follows it."""
    with opened_move(_cluster(access, pause_limit), name, _report) as move:
        _hand_over(move, move.source, pause_limit, skips_comparison=skip_comparison)


def _hand_over(move: Move, target: Side, pause_s_max: float, *, skips_comparison: bool) -> None:
    if (pause_s := hand_over(move, target, pause_s_max=pause_s_max, skips_comparison=skips_comparison)) is None:
        echo(f"{target.title} takes the writes already")
        return
    echo(f"{target.title} now takes the writes; they were paused for {pause_s:.2f} s")
    if not target.record.redirects:
        echo(f"give the application and its workers the address of {move.follower.record.peer} now")


@app.command()
@for_new_database
def refresh(
    name: Name,
    access: Access,
    copy_again: Annotated[
        list[str] | None, typer.Option(help="A table whose rows the other side takes again; may be repeated.")
    ] = None,
    same_definitions: Annotated[
        bool, typer.Option("--same-definitions", help="Accept definitions that the two servers word differently.")
    ] = False,
    pause_limit: PauseLimit = PAUSE_S_MAX,
) -> None:
    """After a migration on both sides, add its new tables to the move, and compare the rows."""
    with opened_move(_cluster(access, pause_limit), name, _report) as move:
        move.lock()
        move.require_running()
        move.require_stream()
        if same_definitions:
            keys = [difference.key for difference in move.schema_differences() if difference.is_of_wording]
            move.change_plan(accepted=(*move.plan.accepted, *keys))
        move.extend([table_name(text) for text in copy_again or ()])
        move.prepare_idle_stream()
        if not move.is_compared:
            move.compare()
        echo(f"{move.follower.title} follows with all tables")


@app.command()
@for_new_database
def compare(name: Name, access: Access, pause_limit: PauseLimit = PAUSE_S_MAX) -> None:
    """Compare the rows of both sides, while the application runs."""
    with opened_move(_cluster(access, pause_limit), name, _report) as move:
        move.lock()
        move.require_running()
        move.require_stream()
        move.compare()


@app.command()
@for_new_database
def finish(name: Name, access: Access, pause_limit: PauseLimit = PAUSE_S_MAX) -> None:
    """Remove the move from both sides. The side that takes the writes keeps them, and the other stays read-only."""
    ending.finish(_cluster(access, pause_limit), name, echo, drops_copy=False)


@app.command()
@for_new_database
def abandon(name: Name, access: Access, pause_limit: PauseLimit = PAUSE_S_MAX) -> None:
    """While the source takes the writes, remove the move from it, and drop the cluster's copy."""
    cluster = _cluster(access, pause_limit)
    if cluster.has_database(name):
        ending.finish(cluster, name, echo, drops_copy=True)
        return
    with superuser_session(access, ask_info(access)[1], "postgres") as session:
        Staging(session.login, "", database=name, owner=name).close()  # an import may have ended before the name
    echo(f"the cluster has no database {name}")


@app.command("force-back")
def force_back(
    url: Annotated[str, typer.Argument(help="The source, with the login that the import had.")],
    cluster_is_stopped: Annotated[
        bool, typer.Option("--cluster-is-stopped", help="Confirm that no process can write to the cluster.")
    ] = False,
    skip_ids: SkipIds = _SKIPPED_COUNT,
) -> None:
    """Open the source alone, because the cluster is gone. It may lack the last commits."""
    clients, place = newest_clients(), source_at(url)
    read_facts(clients, place)  # its error shows no part of a password
    with contextlib.closing(Side(Link(clients, place))) as source:
        ending.force_back(source, echo, is_confirmed=cluster_is_stopped, skipped_count=skip_ids)


@app.command("force-finish")
@for_new_database
def force_finish(
    name: Name,
    access: Access,
    source_is_stopped: Annotated[
        bool, typer.Option("--source-is-stopped", help="Confirm that no process can write to the source.")
    ] = False,
    skip_ids: SkipIds = _SKIPPED_COUNT,
) -> None:
    """End the move in the cluster alone, because the source is gone or the cluster was restored."""
    ending.force_finish(_cluster(access), name, echo, is_confirmed=source_is_stopped, skipped_count=skip_ids)

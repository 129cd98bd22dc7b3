"""Ends a move, on both sides or on one side alone. Each form can be repeated from any step.

The side that does not take the writes stays read-only by default. Without that, a forgotten process would write to it
unnoticed once its fence is gone. A source that cannot be closed in that way keeps its fence.
"""

import contextlib
from typing import Final

from msgspec.structs import replace

from quorate.kernel.errors import QuorateError, Refused
from quorate.postgresql.imports.copy import listed
from quorate.postgresql.moves import derived, indexes
from quorate.postgresql.moves.cluster import Cluster, drop_roles, owner_of
from quorate.postgresql.moves.move import (
    LOCK_S,
    TICKET_SCHEMAS,
    Move,
    Report,
    is_same_move,
    open_source,
    require_not_restored,
)
from quorate.postgresql.moves.record import Phase, Step
from quorate.postgresql.moves.side import PUBLICATION, Side, read_only_statement
from quorate.postgresql.moves.stream import (
    INWARD,
    OUTWARD,
    drop_slots,
    incomplete_tables,
    is_streaming,
    subscription_oid,
    unsubscribe_statements,
)
from quorate.postgresql.session import SqlFailed, quoted_name

_NO_RIGHT: Final = "42501"
_LAST_DRAIN_S: Final = 10.0
_COPY_SLOTS: Final = r"""SELECT slot_name FROM pg_replication_slots
WHERE database = current_database() AND slot_name ~ '^pg_\d+_sync_' AND NOT active"""


def finish(cluster: Cluster, database: str, report: Report, *, drops_copy: bool) -> None:
    """Remove the move from both sides. The writer stays the writer."""
    with contextlib.ExitStack() as stack:
        side = stack.enter_context(contextlib.closing(cluster.side(database)))
        side.lock(LOCK_S)
        if not side.has_record or side.record.plan is None:
            report(f"the database {database} is not in a move")
            return
        require_not_restored(side)
        if (source := _source_to_clean(cluster, side)) is not None:
            stack.callback(source.close)
        if source is not None and is_same_move(side, source):
            move = Move(side, source, report)
            move.lock()
            _require_droppable(side, source, is_wanted=drops_copy)
            _begin_ending(move)
            is_closed = _maybe_retire(move.follower, report, is_kept=not drops_copy)
            remove_way_back(side, source)
            _stop_inward(side, source)
            if is_closed:
                source.uninstall()
        else:
            _require_droppable(side, None, is_wanted=drops_copy)
            side.store(replace(side.record, is_ending=True))
            if not side.record.phase.is_open:
                _maybe_retire(side, report, is_kept=not drops_copy)
        is_writer, owner = side.record.phase.is_open, owner_of(side)
        _remove_from_cluster(side, keeps_schema=drops_copy)
    if drops_copy:
        with cluster.link("postgres") as link:
            link.run(f"DROP DATABASE {quoted_name(database)} WITH (FORCE)", timeout_s=600)
        report(f"the cluster's copy is dropped; its owner, the role {owner}, stays")
    report(f"the move has ended, and {'the cluster' if is_writer else 'the source'} takes the writes")


def _source_to_clean(cluster: Cluster, side: Side) -> Side | None:
    try:
        return open_source(cluster, side)
    except (SqlFailed, Refused) as cause:
        forced = f"`quorate postgresql move force-finish {side.database}`"
        raise Refused(f"{cause}. If the source is gone, {forced} ends the move in the cluster alone") from cause


def _require_droppable(side: Side, source: Side | None, *, is_wanted: bool) -> None:
    if is_wanted and side.record.phase is not Phase.FOLLOWS:
        raise Refused(f"the cluster takes the writes; first run `quorate postgresql move back {side.database}`")
    if is_wanted and source is not None and source.record.phase is Phase.ALONE:
        raise Refused(
            "the source was opened by force, so the copy may have commits that it lacks. "
            f"`quorate postgresql move finish {side.database}` keeps the copy"
        )


def _begin_ending(move: Move) -> None:
    """Leave the follower as complete as its stream allows, and then forbid a switch."""
    if not move.cluster.record.is_ending and move.plan.is_copied and move.stream.state().is_connected:
        try:
            if move.stream.has_drained(_LAST_DRAIN_S):
                derived.copy_sequences(move.writer, move.follower)
                derived.refresh_views(move.follower, like=move.writer)
        except QuorateError as cause:
            move.report(f"note: sequences or materialized views of {move.follower.title} are out of date: {cause}")
    move.cluster.store(replace(move.cluster.record, is_ending=True))


def _maybe_retire(follower: Side, report: Report, *, is_kept: bool) -> bool:
    """Make it read-only by default. Return False for a source that only its fence can keep closed."""
    is_source, keeps = follower.record.plan is None, "the moved tables of the source keep their triggers, because"
    opens = "`DROP SCHEMA quorate_move CASCADE` opens them"
    if not (is_kept or is_source):
        return True
    if is_source and follower.record.scope.excluded_schemas and not follower.record.redirects:
        report(f"{keeps} its excluded schemas must accept writes; {opens}")
        return False
    try:
        follower.link.run(read_only_statement(follower.database, is_read_only=True))
    except SqlFailed as cause:
        if cause.state != _NO_RIGHT:
            raise
        report(f"{keeps} the login may not make that database read-only; {opens}")
        return False
    undo = read_only_statement(follower.database, is_read_only=False)
    report(f"{follower.title} stays read-only; `SET default_transaction_read_only = off; {undo}` undoes that")
    if roles := follower.end_sessions():
        report(f"{keeps} the login may not end the sessions of {listed(roles)}; {opens}")
    return not roles


def remove_way_back(side: Side, source: Side) -> None:
    """Drop the source's subscription, and the cluster's slot."""
    name = OUTWARD + side.record.id
    oid = subscription_oid(source, name)
    _unsubscribe(source, name)
    drop_slots(side, name, oid)


def _stop_inward(side: Side, source: Side) -> None:
    """The subscription itself stays to the end, because it has the login of the source."""
    name = INWARD + side.record.id
    side.link.run(f"ALTER SUBSCRIPTION {name} DISABLE")
    drop_slots(source, name, subscription_oid(side, name))


def _unsubscribe(side: Side, name: str) -> None:
    if subscription_oid(side, name):
        side.link.run(*unsubscribe_statements(name))


def _remove_from_cluster(side: Side, *, keeps_schema: bool) -> None:
    """A copy that will be dropped keeps its record until then, which marks it as a copy."""
    _unsubscribe(side, INWARD + side.record.id)
    drop_slots(side, OUTWARD + side.record.id, None)
    side.close_owner()
    drop_roles(side)
    if not keeps_schema:
        side.uninstall()


# -- one side alone --------


def force_back(source: Side, report: Report, *, is_confirmed: bool, skipped_count: int) -> None:
    """Open the source without the cluster, and remove the move from it."""
    source.lock(LOCK_S)
    if not source.has_record:
        report("this database is not in a move")
        return
    record = source.record
    if record.plan is not None:
        raise Refused("this is the cluster's side of a move; give the URL of the source")
    if record.phase is Phase.PAUSED:
        source.enter(Step(Phase.WRITES, record.turn))
    if not source.record.phase.is_open:
        if is_streaming(source, OUTWARD + record.id):
            raise Refused(
                "the cluster still streams to this database, so `quorate postgresql move back` can return without a "
                "loss. Otherwise stop the cluster, wait for 10 s, and repeat this command"
            )
        if not is_confirmed:
            raise Refused(
                f"{_missing(source)}. First make sure that no process can write to {record.peer}: stop and disable "
                "`quorate` on all its machines, or remove their addresses from the application and restart it. Then "
                "repeat this command with --cluster-is-stopped"
            )
        _open_alone(source, report, skipped_count)
    _unsubscribe(source, OUTWARD + record.id)
    drop_slots(source, INWARD + record.id, None)
    if slots := source.link.column(_COPY_SLOTS):
        report(
            f"warning: if the slots {listed(slots)} belong to unfinished copies of this move, drop them; they keep WAL"
        )
    if source.record.phase is Phase.ALONE:
        source.remove_fences()
        source.link.run(f"DROP PUBLICATION IF EXISTS {PUBLICATION}")
        report(
            "the schema quorate_move stays, so that a returning cluster shuts its own side. If the cluster is gone "
            "forever, run DROP SCHEMA quorate_move CASCADE"
        )
    else:
        source.uninstall()
    report("the source takes the writes")


def force_finish(cluster: Cluster, database: str, report: Report, *, is_confirmed: bool, skipped_count: int) -> None:
    """Open the cluster's side without the source, and remove the move from it."""
    with contextlib.closing(cluster.side(database)) as side:
        side.lock(LOCK_S)
        if not side.has_record:
            report(f"the database {database} is not in a move")
            return
        record = side.record
        if is_streaming(side, INWARD + record.id):
            raise Refused(
                f"the source still streams to the cluster, so `quorate postgresql move finish {database}` can remove "
                "the "
                "move from both sides. Otherwise stop the source, wait for 10 s, and repeat this command"
            )
        if record.phase is Phase.PAUSED:
            side.enter(Step(Phase.WRITES, record.turn))
        if not (side.record.phase.is_open or is_confirmed):
            raise Refused(
                f"{_missing(side)}. First make sure that no process can write to {record.peer}: stop it, or remove its "
                "address from the application and restart that. Then repeat this command with --source-is-stopped"
            )
        report(
            f"unless another cluster continues this move, {record.peer} keeps WAL for it until you run "
            f"SELECT pg_drop_replication_slot('{INWARD}{record.id}') there"
        )
        if not side.record.phase.is_open:
            side.link.run(*cluster.applier_statements(side))  # a restore has changed its password
            _open_alone(side, report, skipped_count)
        _remove_from_cluster(side, keeps_schema=False)
    report("the move has ended, and the cluster takes the writes")


def _subscription_of(side: Side) -> str:
    return (OUTWARD if side.record.plan is None else INWARD) + side.record.id


def _missing(side: Side) -> str:
    record, name = side.record, _subscription_of(side)
    if record.plan is not None and not record.plan.is_copied:
        return f"the copy of {record.peer} was never complete, so any of its rows may be missing"
    if record.phase is Phase.RESTORED:
        return f"this database lacks what was committed to {record.peer} after the moment of the restore"
    text = (
        f"this database has followed {record.peer} until {derived.followed_until(side)}, "
        "and may lack any later commit, with its tasks"
    )
    if subscription_oid(side, name) and (tables := incomplete_tables(side, name)):
        text += f". It may also lack any row of {listed([str(table) for table in tables])}, whose copy is not complete"
    return text


def _open_alone(side: Side, report: Report, skipped_count: int) -> None:
    report(f"warning: {_missing(side)}")
    _unsubscribe(side, _subscription_of(side))
    if side.record.plan is not None and not side.record.plan.is_copied:
        indexes.build_postponed(side, report)
    report(f"sequences that were moved ahead, so that no id is used twice: {derived.skip_ids(side, skipped_count):,}")
    side.enter(Step(Phase.ALONE, side.record.turn))
    if side.record.redirects:
        side.end_sessions(before=side.link.value("SELECT statement_timestamp()"))
    if side.link.rows(TICKET_SCHEMAS):
        report("note: if a worker now refuses the tickets of this database, adopt them with --adopt")
    try:
        derived.refresh_views(side, like=side)
    except QuorateError as cause:
        report(f"warning: materialized views are out of date: {cause}")

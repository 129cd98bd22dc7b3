"""`import --live`: checks both sides, creates the copy, and makes it follow. A repeated command goes on from any step.

The source is not changed before the cluster has stored how to reach it. So `move abandon` can always clean up.
"""

import contextlib
import secrets
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from quorate.kernel.errors import Refused, UsageError
from quorate.postgresql.imports.copy import Import, listed, size_text
from quorate.postgresql.imports.staging import Staging
from quorate.postgresql.moves import derived, functions, indexes, obstacles, samples, schema
from quorate.postgresql.moves.cluster import Cluster, source_login
from quorate.postgresql.moves.connections import title_of
from quorate.postgresql.moves.ending import remove_way_back
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.move import LOCK_S, Move, Report, is_same_move, require_not_restored
from quorate.postgresql.moves.obstacles import Obstacle
from quorate.postgresql.moves.record import Phase, Plan, Record, Scope
from quorate.postgresql.moves.side import FENCE, PUBLICATION, Side, in_scope
from quorate.postgresql.moves.small_tables import copy_small_tables
from quorate.postgresql.moves.stream import FAILOVER_VERSION, INWARD, Stream, unsubscribe_statements

_WAL_POSITION: Final = """SELECT (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
  ELSE pg_current_wal_lsn() END - '0/0')::bigint"""
# What one worker applies with a core of its own, if its pages are in memory.
_APPLIED_BYTES_PER_S: Final = 20 << 20


@dataclass(frozen=True, kw_only=True)
class LiveImport:
    """One run of the command.

    Args:
        importer: copies the schema, and has the checks of an ordinary import.
        login: that of the source, complete enough for a subscription.
        cluster_title: what the source tells a process that writes to it after the switch.
        has_wal_limit: whether the user has given the plan's limit. Otherwise a move that has begun keeps its own.
        size_bytes: that of the source.
        free_bytes: the least that a member has.
        silent_nodes: those whose release and room are not known.
        print_sql: gets each line of the remedies.
    """

    cluster: Cluster
    importer: Import
    staging: Staging
    login: Mapping[str, str] = field(repr=False)
    cluster_title: str
    scope: Scope
    plan: Plan
    has_wal_limit: bool
    redirects: bool
    size_bytes: int
    free_bytes: int
    silent_nodes: tuple[int, ...]
    report: Report
    print_sql: Report

    def run(self, *, only_checks: bool) -> None:
        """Return when the copy is equal and follows. Raise Refused with all obstacles."""
        name = self.staging.database
        with contextlib.ExitStack() as stack:
            source = self.cluster.source(self.login)
            stack.callback(source.close)
            is_new, wal_bytes_max = not self.cluster.has_database(name), self.plan.wal_bytes_max
            if not is_new:
                with contextlib.closing(self.cluster.side(name)) as side:
                    self._require_own(side, source)
                    if side.record.plan is not None and not self.has_wal_limit:
                        wal_bytes_max = side.record.plan.wal_bytes_max
                    if side.record.turn and is_same_move(side, source):
                        move = Move(side, source, self.report)
                        if move.writer is side:
                            if not only_checks:
                                self._change_switched(move, wal_bytes_max)
                            self.report(f"{name} has been switched already")
                            return
            self._check(source, wal_bytes_max, is_new=is_new, is_rehearsal=only_checks)
            if only_checks:
                self.report("no obstacles")
                return
            if is_new:
                self._create(source)
            side = stack.enter_context(contextlib.closing(self.cluster.side(name)))
            self._follow(self._join(side, source), wal_bytes_max)

    def _change_switched(self, move: Move, wal_bytes_max: int) -> None:
        if source_login(move.cluster) != self.login:
            move.inward.change_login(self.login)
        if wal_bytes_max != move.plan.wal_bytes_max:
            move.lock()
            move.change_plan(wal_bytes_max=wal_bytes_max)

    # -- before anything changes --------

    def _require_own(self, side: Side, source: Side) -> None:
        name = side.database
        if not side.has_record:
            self.staging.require_free_name()
        require_not_restored(side)
        plan, abandon = side.record.plan, f"`quorate postgresql move abandon {name}`"
        is_untouched = plan is not None and not plan.is_copied and side.record.peer == title_of(self.login)
        if plan is None or not (is_same_move(side, source) or is_untouched):
            raise Refused(
                f"{name} is the copy of another move, from {side.record.peer}. Give another --name, or run {abandon}"
            )
        if (side.record.scope, side.record.redirects) != (self.scope, self.redirects):
            raise UsageError(
                f"the move of {name} began with other values of --exclude-schema, --exclude-extension, --without-rows "
                f"or --redirect. Give the same ones, or run {abandon}"
            )

    def _check(self, source: Side, wal_bytes_max: int, *, is_new: bool, is_rehearsal: bool) -> None:
        link = source.link
        began_s, first_lsn = time.monotonic(), link.value(_WAL_POSITION)
        tables = link.column(
            "SELECT nspname || '.' || relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace "
            f"WHERE relkind IN ('r', 'p') AND {in_scope(self.scope)}"
        )
        if unknown := sorted({*self.scope.empty_tables} - {*tables}):
            raise UsageError(f"--without-rows names {listed(unknown)}, which the source does not have")
        with self.cluster.link("postgres") as cluster:
            self._announce(link, cluster, len(tables), wal_bytes_max)
            found = [*(self._obstacles_of_new(source, cluster, len(tables)) if is_new else ())]
            found += obstacles.of_rights(link, self.scope, redirects=self.redirects)
            found += obstacles.of_tables(link, self.scope, newest_version=cluster.version)
            found += obstacles.of_way_in(cluster, self.login)
            of_way_back = [*obstacles.of_way_back(link, cluster, self.plan.way_back)] if self.plan.way_back else []
        if is_new and is_rehearsal:
            found += samples.rehearse(self.importer, link, self.staging, self.scope, found)
        elif is_new:
            found += map(Obstacle, self.importer.obstacles())
        for obstacle in found:
            self.report(f"obstacle: {obstacle.text}")
        for obstacle in of_way_back:
            self.report(f"obstacle to the way back: {obstacle.text}")
        if is_rehearsal:
            wal_bytes = link.value(_WAL_POSITION) - first_lsn
            self.report(_rate_text(wal_bytes / (time.monotonic() - began_s), wal_bytes_max))
            self.importer.report_expected_time()
        for line in obstacles.remedies_of([*found, *of_way_back]):
            self.print_sql(line)
        if found or of_way_back:
            one_way = "; with --one-way, the move goes on without a way back" if of_way_back else ""
            raise Refused(f"nothing was changed. Remove the obstacles above, and repeat the command{one_way}")

    def _obstacles_of_new(self, source: Side, cluster: Link, table_count: int) -> Iterator[Obstacle]:
        if source.has_record and source.record.phase is not Phase.ALONE:
            yield Obstacle(
                f"the source is already in a move to {source.record.peer}. "
                "End it with `quorate postgresql move finish`, "
                "or with `force-back` if that cluster or its copy is gone"
            )
        if self.redirects and source.database != self.staging.database:
            yield Obstacle(
                f"--redirect needs one name on both sides. Leave out --name, so that the copy is {source.database}"
            )
        yield from obstacles.of_source_server(source.link)
        for check in (
            obstacles.of_unchecked_rows,
            obstacles.of_empty_tables,
            functions.of_functions,
            functions.of_event_triggers,
        ):
            yield from check(source.link, self.scope)
        yield from obstacles.of_room(self.size_bytes, self.free_bytes)
        if self.silent_nodes:
            yield Obstacle(
                f"the nodes {[*self.silent_nodes]} do not answer, so they may lack the room for the copy, or run a "
                "release that cannot watch a move. Start them, or remove them from the cluster"
            )
        for link in (source.link, cluster):
            yield from obstacles.of_release(link)
            yield from obstacles.of_locks(link, table_count)

    def _announce(self, source: Link, cluster: Link, table_count: int, wal_bytes_max: int) -> None:
        self.report("the move adds this to the source, and `move finish` removes it:")
        self.report("  the schema quorate_move, with one function and two sequences")
        self.report(f"  the trigger {FENCE} on {table_count:,} tables, and the publication {PUBLICATION}")
        self.report("  a replication slot, and two more while tables are copied")
        if self.plan.way_back:
            self.report("  a subscription, for the way back")
        if self.redirects:
            self.report("  default_transaction_read_only, while the cluster takes the writes")
        if not self.scope.excluded_schemas:
            self.report("if the cluster takes the writes in the end, `move finish` leaves the source read-only")
        self.report(f"it gives up if the source keeps more than {size_text(wal_bytes_max)} of WAL for it")
        if not table_count:
            self.report("note: the source has no tables; is this the right database?")
        for text in self._notes(source, cluster):
            self.report(f"note: {text}")

    def _notes(self, source: Link, cluster: Link) -> Iterator[str]:
        if source.value("SELECT current_setting('max_slot_wal_keep_size')") == "-1":
            yield (
                "while the whole cluster is down, only the source's max_slot_wal_keep_size limits that WAL, "
                "and it is not set"
            )
        if tables := obstacles.slow_tables(source, self.scope):
            yield (
                f"with REPLICA IDENTITY FULL, a stream reads all of {listed(tables)} for each row that is updated or "
                "deleted. If many are, give those tables a key"
            )
        if not self.plan.way_back:
            yield "there is no way back: after the switch, the source gets no further rows"
        elif cluster.version < FAILOVER_VERSION:
            yield (
                f"the cluster runs PostgreSQL {cluster.version}, so its first failover or switchover after the switch "
                f"ends the way back. From version {FAILOVER_VERSION} on it survives; see `quorate postgresql upgrade`"
            )

    # -- the copy --------

    def _create(self, source: Side) -> None:
        """The database gets its name with the schema, the record and shut fences."""
        before = schema.describe(source.link, self.scope)

        def install() -> None:
            if schema.describe(source.link, self.scope) != before:
                raise Refused("a migration has run during the import, so nothing was imported; repeat the command")
            with contextlib.closing(self.cluster.side(self.staging.name)) as side:
                differences = schema.differences(before, schema.describe(side.link, self.scope))
                plan = replace(self.plan, accepted=tuple(difference.key for difference in differences))
                peer = title_of(self.login)
                side.install(
                    Record(secrets.token_hex(6), Phase.FOLLOWS, 0, peer, self.scope, self.redirects, plan=plan)
                )
                side.add_fences()

        self.importer.copy_schema(then=install)

    def _join(self, side: Side, source: Side) -> Move:
        """Create the subscription, which stores the source's login, and then give the source its record."""
        side.lock(LOCK_S)
        source.lock(LOCK_S)
        record = side.record
        if record.is_ending:
            raise Refused(f"the move is being removed; run `quorate postgresql move abandon {side.database}` again")
        inward = Stream(INWARD + record.id, source, side)
        if source_login(side) is None:
            side.link.run(*self.cluster.applier_statements(side), *self._subscribing(inward, "connect = false"))
        elif source_login(side) != self.login:
            inward.change_login(self.login)
        if not is_same_move(side, source):
            if source.has_record and source.record.phase is not Phase.ALONE:
                raise Refused(f"the source has meanwhile begun a move to {source.record.peer}")
            if source.has_record:
                source.uninstall()
            source.install(replace(record, phase=Phase.WRITES, peer=self.cluster_title, plan=None))
        return Move(side, source, self.report)

    def _subscribing(self, inward: Stream, *options: str) -> list[str]:
        """Version 15 gives a subscription only to a superuser, but does not need that right afterwards."""
        if inward.subscriber.link.version >= 16:
            options = (*options, "run_as_owner = true", "password_required = false")
        return [
            inward.subscription_statement(self.login, *options),
            f"ALTER ROLE {inward.name} SUPERUSER",
            f"ALTER SUBSCRIPTION {inward.name} OWNER TO {inward.name}",
            f"ALTER ROLE {inward.name} NOSUPERUSER",
        ]

    def _begin_stream(self, move: Move) -> None:
        """A new subscription takes the published tables for copied. A refresh would skip their first changes."""
        self.report("adding the triggers")
        move.add_fences()
        self.report("copying the small tables, once the transactions that now write to any database there have ended")
        copy_small_tables(move.inward)
        indexes.postpone(move.cluster, {*move.source.streamed_tables()} - move.inward.published())
        subscribing = self._subscribing(move.inward, "create_slot = false", "copy_data = false")
        move.cluster.link.run(*unsubscribe_statements(move.inward.name), *subscribing)

    def _follow(self, move: Move, wal_bytes_max: int) -> None:
        move.lock()
        move.require_running()
        if move.writer is not move.source:
            raise Refused(f"{move.name} has been switched meanwhile")
        is_other_way_back = move.plan.way_back != self.plan.way_back
        if is_other_way_back:
            remove_way_back(move.cluster, move.source)
        move.change_plan(way_back=self.plan.way_back, wal_bytes_max=wal_bytes_max)
        if not (move.inward.state().has_begun or move.plan.is_copied):
            self._begin_stream(move)
        self.report("copying the large tables; the cluster goes on with that if this command ends")
        move.extend()
        if not move.plan.is_copied:
            indexes.build_postponed(move.cluster, self.report)
        move.prepare_idle_stream()
        self.report("collecting statistics")
        move.cluster.owner.run("ANALYZE", timeout_s=float("inf"))
        derived.copy_sequences(move.source, move.cluster)
        derived.refresh_views(move.cluster, like=move.source)
        if not move.is_compared:
            move.compare()
        move.change_plan(is_copied=True)
        self.report(
            f"{move.name} follows the source; `quorate postgresql move switch {move.name}` sends the writes here"
        )


def _rate_text(bytes_per_s: float, wal_bytes_max: int) -> str:
    text = f"during this check, the source's server wrote {size_text(round(bytes_per_s))} of WAL a second"
    if bytes_per_s > _APPLIED_BYTES_PER_S:
        return f"warning: {text}. One stream applies at most about {size_text(_APPLIED_BYTES_PER_S)}"
    if (hours := wal_bytes_max / max(1, bytes_per_s) / 3_600) < 100:
        text += f". At that rate, the copy of its largest table may take {hours:.1f} h; --wal-limit allows more"
    return text

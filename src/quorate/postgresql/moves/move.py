"""Both sides of a move together: which one writes, and what keeps the other one equal."""

import contextlib
import secrets
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from quorate.kernel.errors import Refused, UsageError
from quorate.postgresql.imports.copy import listed
from quorate.postgresql.moves import obstacles, schema
from quorate.postgresql.moves.cluster import Cluster, follower_statements, source_login
from quorate.postgresql.moves.link import together
from quorate.postgresql.moves.record import Phase, Plan, Step, repair_of
from quorate.postgresql.moves.rows import RowComparison
from quorate.postgresql.moves.side import Relation, Side
from quorate.postgresql.moves.stream import FAILOVER_VERSION, INWARD, OUTWARD, UNLOGGED_STATEMENTS, Stream
from quorate.postgresql.session import SqlFailed, quoted_name, quoted_text

Report = Callable[[str], None]

LOCK_S: Final = 30.0
"""How long a command waits for another one, or for the primary's watch."""
TICKET_SCHEMAS: Final = "SELECT schemaname FROM pg_tables WHERE tablename = 'quorate_binding'"
_FORCES_POLICIES: Final = "SELECT EXISTS (SELECT FROM pg_class WHERE relrowsecurity AND relforcerowsecurity)"


class Move:
    """Its methods that change something need `lock`."""

    def __init__(self, cluster: Side, source: Side, report: Report) -> None:
        assert cluster.record.id == source.record.id, "they are in the same move"
        self.cluster, self.source, self.report = cluster, source, report
        self.name, move_id = cluster.database, cluster.record.id
        self.inward = Stream(INWARD + move_id, source, cluster, wal_bytes_max=lambda: self.plan.wal_bytes_max)
        self.outward = Stream(OUTWARD + move_id, cluster, source)
        self._descriptions: dict[Side, tuple[str, schema.Description]] = {}

    @property
    def plan(self) -> Plan:
        """The part of the record that only the cluster has."""
        assert self.cluster.record.plan is not None, "it is the cluster's side"
        return self.cluster.record.plan

    def change_plan(self, **changes: object) -> None:
        """Store other values."""
        if (plan := replace(self.plan, **changes)) != self.plan:
            self.cluster.store(replace(self.cluster.record, plan=plan))

    # -- which side writes --------

    @property
    def writer(self) -> Side:
        """The side that accepts writes, or will when an interrupted switch is settled."""
        sides = (self.source, self.cluster)
        if alone := [side for side in sides if side.record.phase is Phase.ALONE]:
            return alone[0]
        leading = [side for side in sides if side.record.phase is not Phase.FOLLOWS]
        return max(leading, key=_turn) if leading else min(sides, key=_turn)

    @property
    def follower(self) -> Side:
        """The other one."""
        return self.cluster if self.writer is self.source else self.source

    @property
    def stream(self) -> Stream:
        """The one from the writer."""
        return self.inward if self.writer is self.source else self.outward

    @property
    def idle_stream(self) -> Stream:
        """The one that a switch will need."""
        return self.outward if self.writer is self.source else self.inward

    def is_wanted(self, stream: Stream) -> bool:
        """Return False for the way back of a move that has none."""
        return stream is self.inward or bool(self.plan.way_back)

    def lock(self, timeout_s: float = LOCK_S) -> None:
        """Take both locks, and complete or undo a switch that was interrupted."""
        for side in (self.cluster, self.source):
            side.lock(timeout_s)
            if not side.has_record:
                raise Refused(f"another command has ended the move of {self.name}")
        # The follower is shut before the writer is opened.
        for side, other in ((self.follower, self.writer), (self.writer, self.follower)):
            if (step := repair_of(side.record, other.record)) is not None:
                self.report(f"{side.title} now {step.phase}, which an earlier command has left undone")
                if side.record.phase is Phase.FOLLOWS:
                    self.open(side, step)
                else:
                    side.enter(step)

    def open(self, side: Side, step: Step) -> None:
        """Open the former follower for writes."""
        side.enter(step)
        if side.record.redirects:  # its earlier sessions are read-only
            side.end_sessions(before=side.link.value("SELECT statement_timestamp()"))

    def hand_over_clients(self) -> None:
        """Do what follows a switch. It can be repeated."""
        writer, follower = self.writer, self.follower
        if writer.record.redirects and (roles := follower.end_sessions()):
            self.report(
                f"note: sessions of {listed(roles)} are still connected to {follower.title}, and their writes fail. "
                "The login may not end them; grant it pg_signal_backend, or restart those processes"
            )
        self.rename_tickets()

    def rename_tickets(self) -> None:
        """Tickets name their database, so that they do not run from a copy. The writer is not a copy."""
        writer, follower = self.writer, self.follower
        if writer.database != follower.database:
            for name in writer.link.column(TICKET_SCHEMAS):
                writer.owner.run(
                    f"UPDATE {quoted_name(name)}.quorate_binding SET database = {quoted_text(writer.database)} "
                    f"WHERE database = {quoted_text(follower.database)}"
                )

    def require_running(self) -> None:
        """Raise Refused if the move can only be ended."""
        finish = f"`quorate postgresql move finish {self.name}`"
        if self.source.record.phase is Phase.ALONE:
            raise Refused(
                f"the source was opened by force, and the cluster may have commits that it lacks. Copy those by hand, "
                f"and then run {finish}"
            )
        if self.cluster.record.is_ending:
            raise Refused(f"the move is being removed; run {finish} again")

    def require_stream(self) -> None:
        """Raise Refused if the follower was never meant to follow."""
        if not self.is_wanted(self.stream):
            raise Refused(
                "the source does not follow, because the move began with --one-way. `quorate postgresql move "
                "force-back` opens it without the rows that were written since the switch"
            )

    # -- the schema --------

    def stamps(self) -> tuple[str, str]:
        """Return texts that change with the definitions of the source, and of the cluster."""
        return together(lambda: schema.stamp(self.source.link), lambda: schema.stamp(self.cluster.link))

    def _describe(self, side: Side) -> schema.Description:
        is_copying = side is self.cluster and not self.plan.is_copied
        stamp = f"{schema.stamp(side.link)} {is_copying}"
        if side not in self._descriptions or self._descriptions[side][0] != stamp:
            description = schema.describe(side.link, side.record.scope, has_postponed_indexes=is_copying)
            self._descriptions[side] = (stamp, description)
        return self._descriptions[side][1]

    def schema_differences(self) -> list[schema.Difference]:
        """Return those that are not accepted."""
        descriptions = together(lambda: self._describe(self.source), lambda: self._describe(self.cluster))
        return schema.differences(*descriptions, self.plan.accepted)

    def migration_text(self, differences: Sequence[schema.Difference]) -> str:
        """Return what a user must do about some differences."""
        text = (
            f"a migration has reached only one side: {listed([difference.text for difference in differences], '; ')}. "
            f"Make the same change on the other side, and run `quorate postgresql move refresh {self.name}`"
        )
        if all(difference.is_of_wording for difference in differences):
            text += ". If they only are worded differently, add --same-definitions"
        return text

    def require_same_schema(self) -> None:
        """Raise Refused after a migration of one side."""
        if differences := self.schema_differences():
            raise Refused(self.migration_text(differences))

    def new_tables(self) -> list[Relation]:
        """Return those that lack a fence or a stream."""
        tables = {*self.writer.unfenced_tables(), *self.follower.unfenced_tables()}
        if self.is_wanted(self.stream):
            tables |= {*self.writer.streamed_tables()} - (self.stream.published() & self.stream.subscribed())
        return sorted(tables)

    # -- keeping the follower equal --------

    def add_fences(self) -> None:
        """Give each table its fences, unless the schemas differ or a stream would break a table."""
        writer, newest_version = self.writer, max(self.source.link.version, self.cluster.link.version)
        self.require_same_schema()
        if (state := self.stream.guarded_state()).is_lost:
            raise Refused(f"{self.stream.loss(state)}. {self.remedy_for_loss()}")
        if found := list(obstacles.of_tables(writer.owner, writer.record.scope, newest_version=newest_version)):
            raise Refused(f"in {writer.title}, {'. Also, '.join(obstacle.text for obstacle in found)}")
        self.follower.add_fences()
        writer.add_fences()

    def extend(self, copied_again: Sequence[str] = ()) -> None:
        """Give each table its fences and the writer's stream, and wait until the follower has all rows."""
        stream, tables = self.stream, self.writer.streamed_tables()
        if unknown := sorted({*copied_again} - {str(table) for table in tables}):
            raise UsageError(f"the move has no table {listed(unknown)}; give each as schema.name")
        self.add_fences()
        if not ((state := stream.state()).has_begun or self.plan.is_copied):
            raise Refused("the copy has not begun; repeat `quorate postgresql import --live`")
        if copied_again:
            stream.emptying_statements()  # before the stream forgets those tables
        if not state.is_enabled:
            stream.enable()
        if copied_again or {*tables} != stream.subscribed() or {*tables} != stream.published():
            self.change_plan(compared="")
        # The subscription must forget a table that the stream has not carried for a while, and then copy it again.
        stream.publish([table for table in stream.published() if str(table) in copied_again], "DROP")
        stream.follow_publication(copies=True)
        stream.publish({*tables} - stream.published())
        stream.follow_publication(copies=True)
        stream.catch_up(self.report)

    def remedy_for_loss(self) -> str:
        """Return what a user can do when the writer's stream is lost."""
        if self.writer is self.source:
            return f"Run `quorate postgresql move abandon {self.name}`, and import it again"
        return f"There is no way back without a dump. Run `quorate postgresql move finish {self.name}`"

    def prepare_idle_stream(self) -> None:
        """Make the follower's stream ready. It has carried nothing since the last switch, so it may begin again."""
        stream = self.idle_stream
        if not self.is_wanted(stream):
            return
        state = stream.state()
        if not state.exists:
            self.subscribe_source()
        if not (state.is_enabled and state.has_slot):
            if state.is_lost:
                self.report(f"note: {stream.loss(state)}. It had nothing to carry, and begins again")
            is_of_cluster = stream is self.outward
            stream.start(survives_failover=is_of_cluster and self.cluster.link.version >= FAILOVER_VERSION)
        stream.publish({*self.follower.streamed_tables()} - stream.published())
        stream.follow_publication(copies=False)
        stream.catch_up(self.report)

    def subscribe_source(self) -> None:
        """Give the source the address of the cluster and a new password, in a new subscription if it has none."""
        password, source = secrets.token_hex(16), self.source.link
        self.cluster.link.run(*follower_statements(self.cluster, password))
        with contextlib.suppress(SqlFailed):  # it needs a superuser
            source.run(*UNLOGGED_STATEMENTS)
        login = {**self.plan.way_back, "user": self.outward.name, "password": password, "dbname": self.name}
        if self.outward.state().exists:
            self.outward.change_login(login)
            return
        # The owner of a table, as whom the worker would otherwise act, may not pass forced policies.
        options = ["run_as_owner = true"] if source.version >= 16 and source.value(_FORCES_POLICIES) else []
        source.run(self.outward.subscription_statement(login, "connect = false", *options))

    @property
    def is_compared(self) -> bool:
        """Whether the rows were found equal since the tables last changed, and since each server started."""
        return self.plan.compared == self._occasion()

    def _occasion(self) -> str:
        """A follower that was restored or has failed over may lack changes that its stream has passed."""
        sides = (self.source, self.cluster)
        starts = [side.link.value("SELECT pg_postmaster_start_time()") for side in sides]
        return " ".join([*(schema.stamp_of_rows(side.link, side.record.scope) for side in sides), *starts])

    def compare(self) -> None:
        """Raise Refused unless both sides have the same rows."""
        self.require_same_schema()
        occasion = self._occasion()
        self.report("comparing the rows")
        comparison = RowComparison(self.stream, self.report)
        comparison.run()
        self.change_plan(compared="" if comparison.differing else occasion)
        if comparison.differing:
            raise Refused(
                f"the sides differ: {listed(comparison.differing, '; ')}. "
                f"`quorate postgresql move refresh {self.name} --copy-again TABLE` takes the rows of "
                f"{self.writer.title}"
            )
        self.report(f"equal on both sides: {comparison.table_count:,} tables")
        if comparison.generated:
            self.report(
                f"note: each side computes the generated columns {listed(comparison.generated)}, and some of their "
                "values differ. The usual cause is another lower case of a few letters, such as a final sigma"
            )


def _turn(side: Side) -> int:
    return side.record.turn


def open_source(cluster: Cluster, side: Side) -> Side | None:
    """Return the source of the cluster's side, which the caller must close; None if the cluster does not know it."""
    if (login := source_login(side)) is None:
        return None
    try:
        return cluster.source(login)
    except SqlFailed as cause:
        if "password authentication failed" not in str(cause):
            raise
        remedy = "After a change of that password, repeat `quorate postgresql import --live` with the new one"
        raise Refused(f"{cause}. {remedy}") from cause


def is_same_move(side: Side, source: Side) -> bool:
    """Return whether a source has the record that belongs to the cluster's side."""
    return source.has_record and source.record.id == side.record.id


def require_not_restored(side: Side) -> None:
    """Raise Refused for the side of a restored cluster."""
    if side.record.phase is Phase.RESTORED:
        raise Refused(
            f"{side.database} was restored from the time of a move, and never continues it. "
            f"{side.record.peer} may have "
            f"later rows. Open one of them, with `quorate postgresql move force-finish {side.database}` or `force-back`"
        )


@contextlib.contextmanager
def opened_move(cluster: Cluster, database: str, report: Report) -> Iterator[Move]:
    """Yield the move of a database, without its locks. Raise Refused if it has none."""
    if not cluster.has_database(database):
        raise Refused(f"the cluster has no database {database}; `quorate postgresql import --live` begins a move")
    with contextlib.ExitStack() as stack:
        side = stack.enter_context(contextlib.closing(cluster.side(database)))
        if not side.has_record or side.record.plan is None:
            raise Refused(f"the database {database} is not in a move")
        require_not_restored(side)
        if (source := open_source(cluster, side)) is not None:
            stack.callback(source.close)
        if source is None or not is_same_move(side, source):
            again = "" if side.record.plan.is_copied else "Repeat `quorate postgresql import --live`, or run"
            raise Refused(
                f"the source is not in this move. {again or 'Run'} `quorate postgresql move finish {database}`"
            )
        yield Move(side, source, report)

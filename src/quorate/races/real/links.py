"""Makes points of the statements that go to a real PostgreSQL, and follows their waits for locks."""

import contextlib
import functools
import graphlib
import inspect
import select
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeVar

from quorate.base.common.sql_errors import CommitUnknown
from quorate.kernel.errors import UsageError
from quorate.races.forks import Missing, NoVerdict
from quorate.races.orders import Access
from quorate.races.points import SERVICES, Point, Points, own_place
from quorate.races.real.access import Login, RealAccess
from quorate.races.real.footprints import Footprint
from quorate.races.real.keeper import Keeper
from quorate.races.real.kept_rows import PATIENCE_S, Schema
from quorate.races.real.ticket_offers import TicketOffers
from quorate.races.statement_texts import is_insert_of_arrays
from quorate.races.statements import ALL_TABLES, Reading
from quorate.sim.running import outside, running_incarnation
from quorate.sqlbase.core import POSTGRESQL, Tokens

T = TypeVar("T")

# After this much silence, the server is asked whether the statement waits for a lock.
_SILENCE_MS: Final = 2
# The states of a transaction in libpq.
_IDLE: Final = 0
_FAILED: Final = 3
_ENDINGS: Final = ("commit", "rollback", "abort")
LOCAL_VERBS: Final = (
    "", "begin", "start", "savepoint", "release", "set", "reset", "show", "close", "deallocate", "fetch", "move"
)  # fmt: skip
# SQLAlchemy asks for these when it first connects, while it holds a lock of `threading`.
_GREETINGS: Final = {"version", "current_schema", "to_regtype", "pg_type"}
_CLOCKS: Final = {"now", "current_timestamp", "statement_timestamp", "transaction_timestamp", "clock_timestamp"}
_CLOCK_LEAD_S_MAX: Final = 35
_TICKETS: Final = "quorate_tickets"
# Only a new ticket is the application's business. The rest belongs to the workers.
_TICKET_TABLES: Final = {_TICKETS, "quorate_receipts", "quorate_binding"}
_VIEWS_OF_OTHERS: Final = {"pg_locks", "pg_stat_activity"}
# The `status` of a connection of psycopg2 that has itself begun a transaction.
_BEGUN_BY_DRIVER: Final = 2


@dataclass(eq=False)
class Link:
    """A connection of the application."""

    connection: Any
    keeper: Keeper
    schema: Schema
    process: Any
    pid: int
    # Returns the level at which the driver begins transactions, if that is above "read committed".
    asked_level: Callable[[], str]
    has_snapshot: bool
    is_serializable: bool
    # What the end of its transaction accesses and makes visible.
    ending: Access = field(default_factory=Access)
    changed: set[tuple[str, str] | bytes] = field(default_factory=set)
    temporary_tables: set[str] = field(default_factory=set)
    has_session_locks: bool = False
    # Whether it has declared a cursor that locks or writes as its rows are fetched.
    has_lazy_cursor: bool = False
    is_in_statement: bool = False

    @property
    def is_in_transaction(self) -> bool:
        """Whether the server has an open transaction for it."""
        return not self.connection.closed and self.connection.info.transaction_status != _IDLE

    def send(self, text: str) -> None:
        """Run a statement that the application has not written."""
        finished(self.connection.cursor().execute(text))

    @property
    def keeps_snapshot(self) -> bool:
        """Whether its next statement belongs to a transaction that sees one state of the database throughout."""
        is_in_transaction = self.is_in_transaction or not self.connection.autocommit
        return is_in_transaction and (self.has_snapshot or bool(self.asked_level()))


def finished(result: Any) -> Any:
    """Return the result of a call of a driver, also of an asynchronous one. Its waits block, so it never suspends."""
    if not inspect.iscoroutine(result):
        return result
    try:
        result.send(None)
    except StopIteration as end:
        return end.value
    result.close()
    raise NoVerdict("two coroutines use one connection at the same time")


def is_ready(descriptor: int, events: int, timeout_ms: int | None) -> bool:
    """Wait for a real socket."""
    with outside():
        poll = select.poll()
        poll.register(descriptor, events)
        return bool(poll.poll(timeout_ms))


class Links:
    """The connections of all processes of a run."""

    def __init__(
        self, points: Points, access: RealAccess, stop: Callable[[Exception], Exception], offers: TicketOffers
    ) -> None:
        self.points = points
        self.is_shifted = False
        self.has_notified = False
        self._tickets = offers
        self.schemas: dict[Keeper, Schema] = {one: one.schema() for one in access.databases.values()}
        self._access = access
        self._stop = stop
        self._links: dict[int, Link] = {}
        # Those whose statement has no answer yet → the events for which their driver waits.
        self._waiting: dict[Link, int] = {}

    def refuse(self, what: str) -> Exception:
        """End the proof without a verdict, and return the error to raise."""
        return self._stop(NoVerdict(f"{own_place() or 'the code'} {what}"))

    def connect(self, login: Login, call: Callable[[], tuple[T, str]], asked_level: Callable[[T], str]) -> T:
        """Return a new connection. `call` returns it with its default isolation level."""
        if (keeper := self._access.databases.get(login.place)) is None:
            raise self._stop(Missing(login))
        connection: Any
        try:
            with outside():
                connection, level = call()
        except Exception as cause:
            raise self.refuse(f"cannot connect to PostgreSQL: {' '.join(str(cause).split())}") from cause
        link = Link(
            connection,
            keeper,
            self.schemas[keeper],
            running_incarnation(),
            connection.info.backend_pid,
            asked_level=lambda: asked_level(connection),
            is_serializable=level == "serializable",
            has_snapshot=not level.startswith("read "),
        )
        keeper.add_backend(link.pid)
        self._links[id(connection)] = link
        result: T = connection
        return result

    def of(self, connection: object) -> Link:
        """Return the link of a connection, which the running process must have opened."""
        link = self._links.get(id(connection))
        if link is None or link.process is not running_incarnation():
            raise self.refuse(
                "uses a connection or session that another process has opened; open it in the request or invariant"
            )
        return link

    # -- statements --------

    def read_ahead(self, points: Iterable[Point]) -> None:
        """Parse the statements of a run in the stage. Later runs repeat most of them, and inherit the trees."""
        for point in points if self.schemas else ():
            if point.kind == "statement":
                _read(point.text)

    def statement(
        self, connection: Any, text: str, call: Callable[[], T], returned: Callable[[T], list[Any]] = lambda _: []
    ) -> T:
        """Run a statement, whose text includes its parameters. It is a point unless it concerns no other client.

        `returned` gives the rows of an insert from the result of the call.
        """
        link = self.of(connection)
        if link.is_in_statement:
            return call()
        read, direct = _read(text)
        read = replace(read)  # each execution finds its own rows
        whole = link.schema.consequences.closure(direct)
        self._check_reversible(link, read, direct, whole)
        has_check = _has_check(link, text, direct, whole)
        if has_check and connection.autocommit and not link.is_in_transaction:
            return _with_separate_commit(link, lambda: self.statement(connection, text, call, returned))
        link.has_snapshot |= any("isolation" in word for word in read.words) and "committed" not in read.words
        link.is_serializable |= read.verb in ("begin", "start", "set") and "serializable" in read.words
        link.has_session_locks |= any("advisory_lock" in name for name in whole.calls)
        self.has_notified |= read.verb == "notify" or "pg_notify" in whole.calls
        point = self._point_of(link, text, read, direct, whole)
        if point is None:
            return self._run(link, Point("statement", text, verb=read.verb), whole, call)
        point.has_check = has_check
        has_snapshot = link.keeps_snapshot

        def account() -> None:
            self.points.account(point, read, link.ending, has_snapshot=has_snapshot, has_level=True)
            if ALL_TABLES in point.access.writes:
                self.points.tables.forget(None if whole.is_opaque else whole.targets)

        def execute() -> T:
            try:
                result = call()
                if read.verb == "insert":
                    self.points.tables.learn_ids(read, returned(result))
                return result
            finally:
                account()
                point.is_in_transaction = link.is_in_transaction

        def run() -> T:
            may_compare = read.target != _TICKETS and whole.names & {"select", "<", ">", "<=", ">=", "between"}
            if whole.names & _CLOCKS and may_compare:
                _wait_for_real_clock()
            account()
            result = self._run(link, point, whole, execute)
            if ("", _TICKETS) in point.committed:
                point.access.writes.add(SERVICES)
                self._tickets.offer()
            return result

        try:
            return self.points.visit(point, run)
        except CommitUnknown as lost:
            raise connection.OperationalError(str(lost)) from None
        finally:
            point.error = point.error.replace("DeadlockDetected", "Deadlock")

    def _check_reversible(self, link: Link, read: Reading, direct: Footprint, whole: Footprint) -> None:
        link.temporary_tables |= whole.temporary_tables - link.schema.names
        found = whole.irreversible - {f"drop table {name}" for name in link.temporary_tables}
        if read.verb == "select" and "into" in direct.names and direct.targets - {"temp", "temporary"}:
            found.add("select into")
        if found:
            raise self.refuse(f"runs `{min(found)}`, which a proof cannot undo; do that before the proof")
        if read.verb == "listen":
            raise self.refuse("listens for notifications, which are not points")

    def _point_of(self, link: Link, text: str, read: Reading, direct: Footprint, whole: Footprint) -> Point | None:
        is_wide = _is_wide(link, read, direct, whole)
        if whole.names & _TICKET_TABLES and (read.verb, read.target) != ("insert", _TICKETS):
            return None
        if read.verb in _ENDINGS and not (link.ending.reads or link.ending.writes):
            return None
        if not is_wide and read.verb in LOCAL_VERBS:
            return None
        # Even a query without tables fixes the snapshot of its transaction.
        takes_snapshot = link.keeps_snapshot and read.words.isdisjoint(_GREETINGS)
        if read.verb == "select" and not (is_wide or takes_snapshot or whole.names & link.schema.names):
            return None
        link.has_lazy_cursor |= read.verb == "declare"
        subjects = {read.target} if read.target else self.points.tables.of(read)
        point = Point("statement", text, verb=read.verb, subjects=subjects, bound_text=text)
        point.is_serializable = link.keeps_snapshot and (link.is_serializable or link.asked_level() == "serializable")
        if is_wide:
            point.access.writes.add(ALL_TABLES)
            link.ending.writes.add(ALL_TABLES)
        return point

    def declare(self, connection: Any, query: str, call: Callable[[], T]) -> T:
        """Open a server-side cursor. A plain one has its snapshot at once, so its fetches are not points."""
        link = self.of(connection)
        read = Reading.of(query, (), POSTGRESQL)
        direct = Footprint.of(query)
        if read.verb != "select" or _is_wide(link, read, direct, link.schema.consequences.closure(direct)):
            link.has_lazy_cursor = True
        return self.statement(connection, query, call)

    def _run(self, link: Link, point: Point, whole: Footprint, call: Callable[[], T]) -> T:
        is_lost = point.verb in ("rollback", "abort") or link.connection.info.transaction_status == _FAILED
        link.is_in_statement = True
        try:
            with self._announced(link, point, whole):
                result = call()
        except BaseException:
            is_lost = True
            raise
        else:
            point.is_void = getattr(result, "rowcount", 1) == 0
            point.has_rows = point.verb == "select" and getattr(result, "rowcount", 0) > 0
            if not point.is_void:
                link.changed.update(("", name) for name in whole.targets & link.schema.names)
            return result
        finally:
            link.is_in_statement = False
            # PostgreSQL frees the locks of a failed transaction at once.
            if is_lost or point.verb in (*_ENDINGS, "script") or not link.is_in_transaction:
                point.access.add(link.ending)
            if not link.is_in_transaction:
                point.committed = set() if is_lost else link.changed
                link.ending = Access()
                link.changed = set()
            self._settle()

    @contextlib.contextmanager
    def _announced(self, link: Link, point: Point, whole: Footprint) -> Iterator[None]:
        """Tell the keeper of a statement that may write, or take the id of a transaction."""
        may_lock = point.access.writes or point.verb == "lock"
        if not (may_lock or whole.targets or (point.verb == "commit" and link.changed)):
            yield
            return
        try:
            link.keeper.begin_write(whole, is_shifted=self.is_shifted)
        except (NoVerdict, UsageError) as error:
            raise self._stop(error) from None
        try:
            yield
        finally:
            link.keeper.end_write()

    # -- waits --------

    def wait(self, link: Link, events: int) -> None:
        """Return when the socket of a connection is ready. Other threads run meanwhile only if it waits for a lock."""
        if not is_ready(link.connection.fileno(), events, _SILENCE_MS):
            self._waiting[link] = events
            self._settle()
            link.process.threads.block(lambda: link not in self._waiting)

    def _settle(self) -> None:
        """Wait until each statement has its answer, or waits for a connection that only a later step can move.

        So a statement always resumes in the step that has freed its lock. PostgreSQL itself ends a deadlock.
        """
        with outside():
            deadline = time.monotonic() + PATIENCE_S
            while self._waiting:
                own = {link.pid for link in self._links.values() if not link.connection.closed}
                blockers = {link.pid: link.keeper.blockers(link.pid) for link in self._waiting}
                strangers = {pid for pids in blockers.values() for pid in pids} - own
                if all(blockers.values()) and not strangers and not _has_cycle(blockers):
                    return
                if strangers and time.monotonic() > deadline:
                    self.refuse("waits for a lock of the test or of another client; commit that transaction first")
                    return
                for link, events in list(self._waiting.items()):
                    if is_ready(link.connection.fileno(), events, _SILENCE_MS):
                        del self._waiting[link]

    # -- ends --------

    def release(self, connection: Any) -> None:
        """Free the locks of a connection as closing it would, but as points, and at once."""
        link = self._links.get(id(connection))
        if link is None or link.process is not running_incarnation() or connection.closed or link.is_in_statement:
            return
        if link.is_in_transaction:
            link.send("ROLLBACK")
            finished(connection.rollback())
        if link.has_session_locks:
            link.has_session_locks = False
            link.send("SELECT pg_advisory_unlock_all()")
            finished(connection.rollback())

    def release_all(self) -> None:
        """Free the locks that the running process has left."""
        for link in list(self._links.values()):
            self.release(link.connection)

    def on_crash(self, process: object) -> None:
        """End the connections of a process."""
        for link in self._links.values():
            if link.process is process and not link.connection.closed:
                self._waiting.pop(link, None)
                if not link.is_in_statement:
                    finished(link.connection.close())
                link.keeper.end_backends({link.pid})
        self._settle()


@functools.lru_cache(1024)
def _read(text: str) -> tuple[Reading, Footprint]:
    return Reading.of(text, (), POSTGRESQL), Footprint.of(text)


def _has_check(link: Link, text: str, direct: Footprint, whole: Footprint) -> bool:
    """Return whether a single statement writes, and also reads rows that it does not lock."""
    if not (whole.is_opaque or whole.targets & link.schema.names) or whole.names & _TICKET_TABLES:
        return False
    if "unnest" in direct.calls and is_insert_of_arrays(text):  # its triggers may still have a query
        whole = link.schema.consequences.closure(replace(direct, names=direct.names - {"select"}))
    has_join = "using" in direct.names or {"update", "from"} <= direct.names
    if not (has_join or whole.is_opaque or whole.names & {"select", "perform"}):
        return False
    tokens = Tokens(text, POSTGRESQL)
    return tokens[0] in ("insert", "update", "delete", "merge", "select", "with") and ";" not in tokens.words


def _with_separate_commit(link: Link, run: Callable[[], T]) -> T:
    """Run a statement of autocommit mode in a transaction.

    The server takes the snapshot of such a statement some time before it commits, and another client can run in
    between. With BEGIN and COMMIT it does the same, but the commit is a point of its own.
    """
    link.send("BEGIN")
    if getattr(link.connection, "status", None) == _BEGUN_BY_DRIVER:  # within `with connection`, which also ends it
        return run()
    try:
        result = run()
    except Exception:
        if link.is_in_transaction:
            link.send("ROLLBACK")
        raise
    link.send("COMMIT")
    return result


def _is_wide(link: Link, read: Reading, direct: Footprint, whole: Footprint) -> bool:
    """Return whether a statement may do more than its verb, its tables and their triggers show."""
    if read.verb in ("fetch", "move"):
        return link.has_lazy_cursor
    if read.verb == "set":
        return "constraints" in read.words  # the deferred checks run now
    known = link.schema.consequences
    without_triggers = known.closure(Footprint(direct.names, direct.calls))
    return bool(
        whole.is_opaque
        or any("advisory" in name or name.startswith(("txid_", "pg_current_xact")) for name in whole.calls)
        or without_triggers.calls & known.of_call.keys()
        or whole.calls & {"nextval", "setval"}
        or whole.names & _VIEWS_OF_OTHERS
        or (direct.targets & link.schema.names) - {read.target}
    )


def _wait_for_real_clock() -> None:
    """Keep the server from finding the times of the code in its future. Only the first runs are ahead of real time."""
    simulated_s = time.time()
    with outside():
        if 0 < (lead_s := simulated_s - time.time()) <= _CLOCK_LEAD_S_MAX:
            time.sleep(lead_s)


def _has_cycle(blockers: dict[int, list[int]]) -> bool:
    try:
        graphlib.TopologicalSorter(blockers).prepare()
    except graphlib.CycleError:
        return True
    return False

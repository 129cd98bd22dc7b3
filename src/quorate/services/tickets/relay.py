"""The background work of a process for one database: it offers its own tickets, and sweeps those of all processes."""

import asyncio
import atexit
import collections
import contextlib
import math
import threading
import weakref
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from quorate.base.common.ticket_reports import TicketReport
from quorate.client import Database, fork_count
from quorate.kernel.errors import Denied
from quorate.services.running import RETRY_S
from quorate.services.scopes import project_of
from quorate.services.tickets import destinations, statements
from quorate.services.tickets.binding import SourceBinding, TicketHome, bind, read_binding
from quorate.services.tickets.calls import QUEUE_LINE_MARK, NewTicket
from quorate.services.tickets.holds import HoldRenewal, Settlement, TicketHold
from quorate.services.tickets.lanes import OfferLanes
from quorate.services.tickets.links import LimitedLink
from quorate.services.tickets.pruning import prune_receipts, remove_marks
from quorate.services.tickets.queue_lines import QueueLines
from quorate.services.tickets.rivals import RivalWatch
from quorate.services.tickets.schemas import SchemaLink, ask_schemas, other_schemas
from quorate.services.tickets.sources import TicketSource, log
from quorate.services.tickets.statements import GRACE_S, PAGE_COUNT, TicketState
from quorate.services.tickets.summary import report_undelivered
from quorate.services.tickets.sweeps import DueSweep
from quorate.services.tickets.visits import TicketVisit

_SWEEP_S: Final = 1.0
# An old snapshot, as of a long dump, keeps each changed or removed ticket in the index, and each sweep reads them all.
# So the pause is at least a multiple of the time of its first statement, if that was slow several times in a row.
_PAUSE_FACTOR: Final = 30
_PAUSE_S_MAX: Final = 60.0
_SLOW_COUNT: Final = 3
_PRUNE_S: Final = 10.0
# While commits follow each other faster than their offers, those of this time share the next one.
_LINGER_S: Final = 0.06
# It ends, and disconnects, this long after the last call of `wake`.
_IDLE_S: Final = 30.0
_EXIT_S: Final = 1.0
_POLL_S: Final = 0.005
_POLL_COUNT_MAX: Final = 2_000
_REPORT_KEEP_S: Final = 86_400
# Nothing removes the report of a copy whose processes have stopped, or have got their own name.
_COPY_REPORT_KEEP_S: Final = 60
# A worker looks at the bindings of this many other schemas in a second, on average, and sweeps one of them.
_SCHEMAS_PER_S: Final = 10


class TicketRelay:
    """Runs on the loop of a client. Its public methods are for any thread."""

    def __init__(self, source: TicketSource, db: Database, loop: asyncio.AbstractEventLoop) -> None:
        self.db = db
        self.fork_count = fork_count()
        self._source = source
        self._loop = loop
        self.link = LimitedLink(source)
        self._lock = threading.Lock()
        self._waiting = OfferLanes()
        self._lines = QueueLines()
        # Since the last offer began.
        self._commit_count = 0
        self._renewal = HoldRenewal(source, self.link)
        self._rivals = RivalWatch(source, self.link, db)
        # Those that can be offered without reading them, and when they have committed.
        self._own: dict[str, tuple[NewTicket, float]] = {}
        # Set while there is no reason to delay the end of the process.
        self._settled = threading.Event()
        self._settled.set()
        self._woken = asyncio.Event()
        self._turn = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None
        self._binding: SourceBinding | None = None
        self._bind_at = self._prune_at = self._idle_at = -math.inf
        self._problem = ""
        self._sweeps: dict[tuple[str, TicketState], DueSweep] = {}
        # How long the last looks for due tickets in its own schema have taken.
        self._looks_s = collections.deque([0.0], maxlen=_SLOW_COUNT)
        # Processes with another search path in their settings write to other schemas. Workers sweep these in turn.
        self.sweeps_other_schemas = False
        self._other_schemas: collections.deque[str] = collections.deque()
        self._list_schemas_at = -math.inf
        _relays.add(self)

    def wake(self, lanes: Mapping[str, str], committed: Sequence[NewTicket]) -> None:
        """See `TicketSource.wake`."""
        with self._lock:
            is_busy = bool(self._waiting) and self._task is not None
            for ticket_id, lane in lanes.items():
                self._waiting.add(lane, ticket_id)
            for ticket in committed[: PAGE_COUNT - len(self._own)]:
                if not ticket.line and len(ticket.payload) <= statements.INLINE_BYTES_MAX:
                    self._own[ticket.id] = (ticket, self._loop.time())
            if lanes:
                self._commit_count += 1
                self._settled.clear()
        if not is_busy:
            self._loop.call_soon_threadsafe(self._start)

    def renew(self, hold: TicketHold | Settlement) -> None:
        """See `TicketSource.renew`."""
        if self._renewal.add(hold):
            self._loop.call_soon_threadsafe(self._start_renewal)

    def finish(self, timeout_s: float) -> None:
        """Wait for the offers of this process, unless they fail or make no progress for this time.

        A sweep makes those that are left. But after a script has ended, no process with its database may be running.
        """
        waiting_count = math.inf
        while self.fork_count == fork_count() and self._loop.is_running() and not (self._problem or self.db.is_closed):
            with self._lock:
                earlier_count, waiting_count = waiting_count, len(self._waiting)
            if waiting_count >= earlier_count or self._settled.wait(timeout_s):
                return

    async def wait_for_offers(self) -> None:
        """Like `finish`, on any loop, and only for the tickets that have committed so far."""
        added_count = self._waiting.added_count
        for _ in range(_POLL_COUNT_MAX):
            with self._lock:
                has_offered = self._waiting.has_offered(added_count)
            if has_offered or self._problem or self.db.is_closed:
                return
            await asyncio.sleep(_POLL_S)

    def forget_binding(self) -> None:
        """Read the binding again before the next offer."""
        self._bind_at = -math.inf

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Leave the database alone during a block, as while a proof has its own tickets there."""
        with contextlib.ExitStack() as stack:
            if (
                self.fork_count == fork_count()
                and self._loop.is_running()
                and self._loop is not asyncio._get_running_loop()
            ):
                asyncio.run_coroutine_threadsafe(self._turn.acquire(), self._loop).result()
                stack.callback(self._loop.call_soon_threadsafe, self._turn.release)
            yield

    def disconnect(self) -> None:
        """End the background work and its connection, until the next `wake`."""
        self.finish(_EXIT_S)
        if self.fork_count == fork_count() and self._loop.is_running() and (task := self._task) is not None:
            self._loop.call_soon_threadsafe(task.cancel)

    def _start(self) -> None:
        self._idle_at = self._loop.time() + _IDLE_S
        self._woken.set()
        if self._task is None and not self.db.is_closed:
            self._task = self.db.spawn(self._run(), f"offer the tickets of {self._source.title}")

    def _start_renewal(self) -> None:
        if not self.db.is_closed:
            self.db.spawn(self._renewal.run(), f"hold tickets of {self._source.title}")

    async def _run(self) -> None:
        sweep_at = self._loop.time()
        try:
            while self._waiting or self._loop.time() < self._idle_at:
                self._woken.clear()
                try:
                    async with self._turn:
                        await self._check_binding()
                        await self._offer_waiting()
                        if self._loop.time() >= sweep_at and not await self._sweep():
                            sweep_at = self._loop.time() + self._pause_s()
                    self._problem = ""
                except Exception as error:  # noqa: BLE001  (also of the settings; the tickets are safe)
                    if not self._problem:
                        log.warning("the tickets of %s wait: %s", self._source.title, error)
                    self._problem = str(error)
                    self._bind_at = -math.inf
                    await asyncio.sleep(RETRY_S)
                if not self._waiting:
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout_at(sweep_at):
                            await self._woken.wait()
        finally:
            self._task = None
            await self.link.close()

    def _pause_s(self) -> float:
        return min(max(_SWEEP_S, _PAUSE_FACTOR * min(self._looks_s)), _PAUSE_S_MAX)

    async def _check_binding(self) -> None:
        if self._binding is None and self._waiting:  # the tables were made since the last look
            self._bind_at = -math.inf
        if self._loop.time() < self._bind_at:
            return
        await project_of(self.db).learn(self.db)
        binding = await bind(self._source, self.link, self.db)
        wait_s: float = GRACE_S
        if binding is None or not binding.is_writable:
            binding = None
            await self.link.close()
            if not self._source.is_postgresql:  # tickets get there only while the workers are stopped
                wait_s = math.inf
        elif binding != self._binding and (refusal := binding.refusal(self._source)):
            log.error("%s", refusal)
        if binding is not None and self._binding is not None and binding.report_key != self._binding.report_key:
            with contextlib.suppress(Denied):  # this relay may have written it again during an adoption
                await self.db.delete(self._binding.report_key)
        self._binding = binding
        self._bind_at = self._loop.time() + wait_s

    @property
    def _is_bound(self) -> bool:
        binding = self._binding
        return binding is not None and binding.stored == binding.actual and not binding.is_restored_dump

    def _visit(self, binding: SourceBinding) -> TicketVisit:
        return TicketVisit(self._source, self.link, self.db, binding.source_id, binding.schema)

    async def _offer_waiting(self) -> None:
        with self._lock:
            page = self._waiting.next_page()
            own = self._own
            self._own = {}
            is_stream = self._commit_count > 1
            self._commit_count = 0
        ticket_ids = [ticket_id for lane in page.values() for ticket_id in lane]
        if not ticket_ids:
            return
        binding = self._binding
        if binding is not None and not self._is_bound and self._source.is_postgresql:
            tables = SchemaLink(self.link, binding.schema)
            await destinations.add_cluster_id(tables, ticket_ids, self._source.destination(self.db))
        elif binding is not None and self._is_bound:
            recent = [ticket for ticket, at in own.values() if self._loop.time() - at < _SWEEP_S]
            page = await self._offer_page(binding, page, recent)
        with self._lock:
            self._waiting.remove(page)
            if not self._waiting:
                self._settled.set()
        if (self._waiting or is_stream) and len(self._waiting) < PAGE_COUNT:
            await asyncio.sleep(_LINGER_S)

    async def _offer_page(
        self, binding: SourceBinding, page: dict[str, list[str]], recent: list[NewTicket]
    ) -> dict[str, list[str]]:
        """Return the lanes that are done. An outage of one Raft group does not stop the lanes of the others."""
        lines = [lane for lane in page if lane.startswith(QUEUE_LINE_MARK)]
        other_ids = [ticket_id for lane in page if lane not in lines for ticket_id in page[lane]]
        done = dict(page)

        async def offer_others() -> None:
            if other_ids and {ticket.id for ticket in recent} == set(other_ids):
                await self._visit(binding).offer_own(recent)
            elif other_ids:
                await self._visit(binding).run(statements.READ, other_ids)

        async def offer_line(line: str) -> None:
            tables = SchemaLink(self.link, binding.schema)
            if not await self._lines.offer(tables, self._visit(binding), line, page[line]):
                del done[line]

        for error in await asyncio.gather(offer_others(), *map(offer_line, lines), return_exceptions=True):
            if error is not None:
                raise error
        return done

    async def _sweep(self) -> bool:
        """Work on one page of each kind, so that new tickets never wait for old ones. Return whether more are due."""
        binding = self._binding
        has_more = False
        if binding is not None and self._is_bound:
            has_more = await self._offer_due(binding)
        if binding is not None and self._loop.time() >= self._prune_at:
            await self._report(binding)
            if self._is_bound and await self._prune(binding):
                return True
            if self._is_bound and self._source.is_postgresql:
                await self._rivals.look(binding)
            self._prune_at = self._loop.time() + _PRUNE_S
        return await self._sweep_other_schema() or has_more

    async def _offer_due(self, binding: SourceBinding) -> bool:
        """Visit a page of new tickets, and one of offered ones. Return whether more are due."""
        states = (TicketState.NEW, TicketState.OFFERED)
        tables = SchemaLink(self.link, binding.schema)
        began_at = self._loop.time()
        [found] = await tables.fetch(statements.READ_DUE_STATES, *(state.value for state in states))
        if binding is self._binding:
            self._looks_s.append(self._loop.time() - began_at)
        has_more = False
        for state, due_state in zip(states, found, strict=True):
            if due_state is not None:
                has_more |= await self._visit_due(binding, state)
            else:  # a bulk that it has watched is over
                self._sweeps.pop((binding.schema, state), None)
        return has_more

    async def _visit_due(self, binding: SourceBinding, state: TicketState) -> bool:
        if (binding.schema, state) not in self._sweeps:
            self._sweeps[binding.schema, state] = DueSweep(SchemaLink(self.link, binding.schema), state)
        return await self._sweeps[binding.schema, state].visit_page(lambda: self._visit(binding))

    async def _prune(self, binding: SourceBinding) -> bool:
        """Remove a page of each kind of old rows, and judge refused tickets again. Return whether more are due."""
        tables = SchemaLink(self.link, binding.schema)
        has_more_refused = await self._visit_due(binding, TicketState.REFUSED)
        failed = await tables.fetch(statements.DELETE_DUE, TicketState.FAILED.value)
        ended = await tables.fetch(statements.DELETE_DUE, TicketState.ENDED.value)
        await remove_marks(self.db, binding.source_id, ended)
        await report_undelivered(tables, self.db, binding.undelivered_key)
        return PAGE_COUNT in (len(failed), len(ended), await prune_receipts(tables, self.db)) or has_more_refused

    async def _sweep_other_schema(self) -> bool:
        """Sweep the next schema that is bound to this deployment. Return whether more are due there."""
        source = self._source
        if not (self.sweeps_other_schemas and source.is_postgresql) or source.is_off_limits:
            return False
        if self._loop.time() >= self._list_schemas_at:
            await self._list_other_schemas()
        if not self._other_schemas:
            return False
        schema = self._other_schemas[0]
        self._other_schemas.rotate(-1)
        binding = await read_binding(source, self.link, self.db, schema)
        if binding is None or binding.refusal(source):
            self._other_schemas.remove(schema)
            return False
        has_more = await self._offer_due(binding)
        return await self._prune(binding) or has_more

    async def _list_other_schemas(self) -> None:
        schemas = await other_schemas(self.link, self._source.schema)
        rows = await ask_schemas(self.link, schemas, statements.READ_BINDING)
        own = self._source.destination(self.db)
        known = set(self._other_schemas)
        for schema, (_, *stored) in rows.items():
            home = TicketHome(*stored)
            if home.cluster and (home.cluster, home.name) == (own.cluster, own.name) and schema not in known:
                self._other_schemas.append(schema)
        self._list_schemas_at = self._loop.time() + max(_PRUNE_S, len(schemas) / _SCHEMAS_PER_S)
        if self._binding is None and not self._other_schemas:
            await self.link.close()

    async def _report(self, binding: SourceBinding) -> None:
        key = binding.report_key
        rows = await self.link.fetch(statements.READ_OLDEST, schema=binding.schema)
        with contextlib.suppress(Denied):  # tickets need no permission beyond those for their queues
            if rows and (rows[0][1] > 2 * GRACE_S or not self._is_bound):
                ticket_id, age_s = rows[0]
                made_ms = self.db.executor.env.clock.wall_ns() // 1_000_000 - round(age_s * 1000)
                report = TicketReport(ticket_id, made_ms, is_refused=not self._is_bound)
                keep_s = _COPY_REPORT_KEEP_S if binding.is_restored_dump else _REPORT_KEEP_S
                await self.db.put(key, msgspec.json.encode(report), ttl=keep_s)
            elif await self.db.get(key) is not None:
                await self.db.delete(key)


_relays: Final[weakref.WeakSet[TicketRelay]] = weakref.WeakSet()


@atexit.register
def _finish_all() -> None:
    for relay in list(_relays):
        relay.finish(_EXIT_S)

"""The hosting side. A host takes the tenure of a shard at its first call, and gives it up when it is idle or moves.

A call is applied once without any clock: the record has the ids of its latest calls, and a request names a version
from before its first attempt. If the ids do not reach back to that version, the request does not run.
"""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Final, Unpack

import msgspec

from quorate.client import Database, Held, Transaction
from quorate.kernel.errors import (
    DefiniteError,
    Fenced,
    LeaseLost,
    Overloaded,
    QuorateError,
    Stale,
    TimedOut,
    Unreachable,
)
from quorate.resilience import remaining
from quorate.services.actors.caller import CHECK_S, Caller, caller_of, shard_of
from quorate.services.actors.records import ActorBase, Record, Reply, Request, callers
from quorate.services.queues.job import Job
from quorate.services.queues.queue import Queue
from quorate.services.registry.registration import Registration, ServeOptions, expose
from quorate.services.rpc import Call, Interface, RemoteError
from quorate.services.running import OUTAGES
from quorate.services.values import Span, decode, encode, to_seconds

RECEIPT_COUNT: Final = 32
RECEIPT_LENGTH_MAX: Final = 1_000
WAITING_COUNT_MAX: Final = 100
SHARD_ACTOR_COUNT_MAX: Final = 1_000
_CALL_COUNT_MAX: Final = 10_000
_REMINDER_S_MAX: Final = 60.0
_REMINDER: Final = "on_reminder"
_REMINDER_INTERFACE: Final = Interface(type("Reminded", (), {_REMINDER: ActorBase.on_reminder}))


@dataclass
class _Activation:
    record: Record
    used_at: float = 0.0
    # None until the first call, and after a call that failed.
    actor: ActorBase | None = None
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    # The calls that run or wait, by id.
    calls: dict[str, asyncio.Task[Reply]] = field(default_factory=dict)


class _Host:
    def __init__(self, db: Database, caller: Caller, lease_s: float, idle_s: float) -> None:
        self.db, self.caller, self.actors, self.lease_s, self.idle_s = db, caller, caller.actors, lease_s, idle_s
        self.prefix = f"quorate:actor:{{{self.actors.name}}}:"
        self.reminders = Queue(db, self.actors.name, attempts=None, backoff=(1, 60), keep_keys=0)
        self.shards: dict[int, _Shard] = {}
        # Its id in the registry, while it serves.
        self.id = ""

    def _should_have(self, number: int) -> bool:
        host = self.caller.host_of(number)
        return host is not None and host.id == self.id

    async def deliver(self, request: Request) -> Reply:
        """Run one attempt of a call. This is the only remote method."""
        number = shard_of(request.actor_id)
        if not self._should_have(number):
            return Reply("another host has the actor", Unreachable.code)
        if number not in self.shards:
            self.shards[number] = _Shard(self, number)
        try:
            return await self.shards[number].deliver(request)
        except QuorateError as error:
            return Reply(str(error), error.code)

    async def _remind(self, job: Job[Request]) -> None:
        await self.caller.call(job.payload, _REMINDER_S_MAX)

    async def _stop(self) -> None:
        self.id = ""
        tasks = [shard.task for shard in self.shards.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class _Shard:
    """The active actors of a shard during one tenure."""

    _held: Held

    def __init__(self, host: _Host, number: int) -> None:
        self._host, self._db = host, host.db
        self._now = asyncio.get_running_loop().time
        # The least recently used one first.
        self._active: dict[str, _Activation] = {}
        self._loading = asyncio.Lock()
        self._is_open = False
        self._decided = asyncio.Event()
        self.task = host.db.spawn(self._own(number), "own a shard of actors")

    def _calls(self) -> list[asyncio.Task[Reply]]:
        return [call for activation in self._active.values() for call in activation.calls.values()]

    async def _own(self, number: int) -> None:
        host = self._host
        try:
            with contextlib.suppress(QuorateError):
                async with self._db.lock(f"{host.prefix}shard:{number}", lease=host.lease_s) as self._held:
                    self._is_open = True
                    self._decided.set()
                    while self._is_open:
                        await asyncio.sleep(CHECK_S)
                        self._deactivate()
                        self._is_open &= host._should_have(number) and bool(self._active or self._loading.locked())
                    if self._calls():
                        await asyncio.wait(self._calls())
        finally:
            self._is_open = False
            self._decided.set()
            del host.shards[number]
            for call in self._calls():
                call.cancel()

    def _deactivate(self) -> None:
        """Forget actors that are idle, and the least recently used ones above the limit."""
        unused: list[str] = []
        for actor_id, activation in self._active.items():
            has_room = len(self._active) - len(unused) < SHARD_ACTOR_COUNT_MAX
            if has_room and self._now() - activation.used_at < self._host.idle_s:
                break
            if not activation.calls:
                unused.append(actor_id)
        for actor_id in unused:
            del self._active[actor_id]

    def _check_open(self) -> None:
        if not self._is_open:
            raise Unreachable("the host does not have the shard of the actor")

    async def _activate(self, actor_id: str) -> _Activation:
        await self._decided.wait()
        self._check_open()  # a record that was read before the tenure began could be outdated
        if actor_id not in self._active:
            async with self._loading:
                if actor_id not in self._active:
                    data = await self._db.get(f"{self._host.prefix}state:{actor_id}")
                    self._deactivate()
                    self._active[actor_id] = _Activation(decode(data or b"{}", Record, "the record of the actor"))
        activation = self._active[actor_id] = self._active.pop(actor_id)
        activation.used_at = self._now()
        return activation

    async def deliver(self, request: Request) -> Reply:
        activation = await self._activate(request.actor_id)
        record, calls = activation.record, activation.calls
        if request.call_id not in calls:
            if request.call_id in record.receipts:
                if (result := record.receipts[request.call_id]) is None:
                    raise RemoteError(f"ReplyLost: {request.method} ran, but its long result or its error was lost")
                return Reply(result, version=record.version)
            if request.since < record.version - len(record.receipts):
                return Reply(f"the actor remembers only its last {RECEIPT_COUNT} calls", Stale.code, record.version)
            if len(calls) >= WAITING_COUNT_MAX:
                raise Overloaded(f"{WAITING_COUNT_MAX} calls already wait for the actor; this attempt did not run")
            # A task of its own, so that a caller that leaves cannot interrupt the commit.
            calls[request.call_id] = asyncio.create_task(self._take_turn(activation, request), name="run an actor")
        call = calls[request.call_id]
        await asyncio.wait([call])
        return Reply("the host has lost the actor", LeaseLost.code) if call.cancelled() else call.result()

    async def _take_turn(self, activation: _Activation, request: Request) -> Reply:
        try:
            async with activation.turn:
                self._check_open()
                if not remaining():
                    raise Unreachable("the actor was busy until the deadline")
                return await self._apply(activation, request)
        except QuorateError as error:
            return Reply(str(error), error.code)
        finally:
            del activation.calls[request.call_id]

    async def _apply(self, activation: _Activation, request: Request) -> Reply:
        old, actor, activation.actor = activation.record, activation.actor, None
        actor = actor or self._host.actors.restore(self._db, request.actor_id, old)
        tx = self._db.transaction(while_held=self._held)
        try:
            record, result = await self._run(actor, old, request, tx)
            reply = Reply(result)
        except RemoteError as error:
            record, reply, actor = old, Reply(str(error), error.code), None
        # Also without a change: an earlier attempt that arrives late could make one.
        if request.method != _REMINDER and (record != old or request.is_in_doubt):
            receipt = None if reply.error_code or len(reply.body) > RECEIPT_LENGTH_MAX else reply.body
            receipts = dict([*old.receipts.items(), (request.call_id, receipt)][-RECEIPT_COUNT:])
            record = msgspec.structs.replace(record, version=old.version + 1, receipts=receipts)
        if record != old:
            tx.put(f"{self._host.prefix}state:{request.actor_id}", msgspec.json.encode(record))
        try:
            await tx.commit()  # even if it is empty: the reply must not come from an outdated copy
        except (Fenced, *OUTAGES) as cause:
            self._is_open = False  # only the end of the tenure makes sure that the write does not arrive later
            raise LeaseLost(f"the host has lost the actor: {cause}") from cause
        except DefiniteError as cause:
            raise RemoteError(f"{type(cause).__name__}: the state was not saved: {cause}") from cause
        activation.record, activation.actor, reply.version = record, actor, record.version
        return reply

    async def _run(self, actor: ActorBase, old: Record, request: Request, tx: Transaction) -> tuple[Record, str]:
        """Run the method. Return the next record and the result, and add the jobs of reminders to the transaction."""
        actors, interface, reminders = self._host.actors, self._host.actors.interface, dict(old.reminders)
        if request.method == _REMINDER:
            interface = _REMINDER_INTERFACE
            reminders = {name: call_id for name, call_id in reminders.items() if call_id != request.call_id}
            if reminders == old.reminders:  # it was already delivered, replaced or cancelled
                return old, "null"
        chain = list(request.callers)
        callers.set(chain)
        try:
            async with asyncio.timeout(remaining()):
                result = await interface.invoke(actor, Call(chain[-1], request.method, bytes(request.arguments)))
        except TimeoutError:
            raise TimedOut(f"{request.method} was cancelled at its deadline") from None
        finally:
            chain.clear()  # tasks that outlive the call may call these actors
        try:
            state = old.state | actors.state_of(actor)  # keeps the attributes of other versions of the class
            encode(state, "the state of an actor")
        except QuorateError as cause:
            raise RemoteError(f"{type(cause).__name__}: {cause}") from cause
        if not old.state and state == actors.defaults:
            state = {}  # reading an actor must not create a record
        for name, delay_s in actor._new_reminders.items():
            if name in reminders:
                self._host.reminders.cancel_in(tx, reminders.pop(name))
            if delay_s is not None:
                call_id = reminders[name] = f"{self._db.executor.rng.getrandbits(128):x}"
                arguments = msgspec.Raw(msgspec.json.encode({"name": name}))
                job = Request(request.actor_id, call_id, _REMINDER, arguments, request.callers[-1:])
                self._host.reminders.put_in(tx, job, delay=delay_s, key=call_id)
        actor._new_reminders.clear()
        return msgspec.structs.replace(old, state=state, reminders=reminders), result.decode()


@contextlib.asynccontextmanager
async def host_actors(
    db: Database,
    kind: type[ActorBase],
    *,
    port: int = 0,
    idle: Span = "2m",
    tls: tuple[ssl.SSLContext, ssl.SSLContext] | None = None,
    **options: Unpack[ServeOptions],
) -> AsyncIterator[Registration]:
    """Run a share of the actors of a class during a block.

    Args:
        db: Stores their state.
        kind: A subclass of `Actor`.
        port: Where callers reach this process; 0 for any free port.
        idle: An actor leaves the memory after this time without calls.
        tls: The server context, and the client context with which it delivers reminders to other hosts.
        options: As for `db.serve`, such as `host` and `lease`.
    """
    lease_s = to_seconds(options.get("lease", 10), "lease", least=1)
    server_tls, client_tls = tls or (None, None)
    host = _Host(db, caller_of(db, kind, client_tls), lease_s, to_seconds(idle, "idle", least=1))
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(host._stop)
        exposed = expose(db, host.actors.name, host, port=port, concurrency=_CALL_COUNT_MAX, tls=server_tls, **options)
        registration = await stack.enter_async_context(exposed)
        host.id = registration.instance.id
        if kind.on_reminder is not ActorBase.on_reminder:
            worker = host.reminders.worker(lease=lease_s)(host._remind)
            worker.on_refusal = "retry"
            stack.push_async_callback(worker.stop, 1)
        yield registration

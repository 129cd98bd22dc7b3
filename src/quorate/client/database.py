"""The Python API of the store, for embedded stores, members and remote clusters."""

import asyncio
import contextlib
import contextvars
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from types import TracebackType
from typing import Any, Self, TypeVar

from quorate.base.common.commands import Command, transaction
from quorate.client import signatures
from quorate.client.audit import AuditLog
from quorate.client.combiner import Combiner
from quorate.client.contention import CONFLICT_COUNT_MAX, Contender, Turns
from quorate.client.executor import Consistency, Executor
from quorate.client.items import Item, Versioned, items_in, to_bounds
from quorate.client.keyspace import Keyspace, to_ttl_ms
from quorate.client.locks import Held, Keeper, Lock, Semaphore, check_held
from quorate.client.origins import Origins
from quorate.client.ranges.inner import InnerTransaction
from quorate.client.ranges.keyspace import RangeKeyspace
from quorate.client.ranges.transaction import RangeTransaction
from quorate.client.stored_keys import prefix_for, stored_bounds, stored_command, stored_key
from quorate.client.transaction import Transaction, read_each, to_command
from quorate.client.values import Key, Value, check_limit, to_bytes, to_names
from quorate.client.waiting_rooms import WaitingRooms
from quorate.client.watch import Watch
from quorate.kernel import TimeSpan, parse_span
from quorate.kernel.errors import (
    Conflict,
    ConnectionLost,
    Overloaded,
    QuorateError,
    Refused,
    TimedOut,
    Unreachable,
    UsageError,
)

T = TypeVar("T")
CLOSE_GRACE_S = 10.0
"""How long `close` and SIGTERM wait for running jobs, steps and events before they cancel them."""


_FOLLOW_AGAIN_S = 0.2


class ClosedError(UsageError):
    """The database was closed before the call."""


class Database:
    """The keys and values of a cluster.

    Every method may raise DefiniteError (the operation did not happen) or IndefiniteError (it may have happened).
    Writes are applied once, even if they are retried after a broken connection.

    Example:
        >>> import asyncio, quorate
        >>> async def main() -> None:
        ...     async with quorate.open(":memory:") as db:
        ...         await db.put("greeting", "hello")
        ...         print(await db.get("greeting"))
        >>> asyncio.run(main())
        b'hello'
    """

    # A `Project` of `services/scopes.py`, if it is the client of a Django project or an app.
    _project: Any = None

    def __init__(self, executor: Executor, on_close: Callable[[], Awaitable[None]] | None = None) -> None:
        self.executor = executor
        self._ranges: dict[str, RangeKeyspace] = {}
        self._origins = Origins()
        self._keyspace_origins: dict[str, Origins] = {}
        self._on_close = on_close
        self._is_closed = False
        self._tasks: dict[asyncio.Task[Any], None] = {}
        # Locks that are being released in the background.
        self.releases: dict[asyncio.Task[None], None] = {}
        self.keeper: Keeper | None = None
        # For each worker, a function that stops it within a grace time in seconds, and then removes itself.
        self.workers: dict[Callable[[float], Awaitable[None]], None] = {}
        self.on_closed: list[Callable[[], object]] = []
        # Restart the background work of services in a child process. They are called on its event loop.
        self.after_fork: dict[Callable[[], None], None] = {}
        # Whether the first worker should install a handler. Not in a client that shares its process with a simulator.
        self.may_handle_sigterm = False
        # Entered while a caller is blocked on the result of a job or a run. A store for tests skips time then.
        self.result_wait: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext
        self._turns: Turns = {}
        self._combiner = Combiner(executor)
        self._rooms = WaitingRooms()
        # State that higher layers keep for each client, such as the cache of SQL databases.
        self.extensions: dict[str, Any] = {}

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._is_closed

    @signatures.get
    async def get(self, key: Key, kind: Any = None, *, consistency: Consistency = "linearizable") -> Any:
        """Return the value of a key, or None if it is absent.

        Args:
            key: The key.
            kind: The type of the result, such as a dataclass or `str`; without it, bytes. A value that does not fit
                raises BadPayload.
            consistency: "local" allows an old value.
        """
        return (await self.get_versioned(key, kind, consistency=consistency)).value

    @signatures.get_versioned
    async def get_versioned(
        self, key: Key, kind: Any = None, *, consistency: Consistency = "linearizable"
    ) -> Versioned[Any]:
        """Return the value and the version of a key; see `get`."""
        name, read = stored_key(self._project, key), self._origins.reader(kind)
        value, version = await self.executor.read([b"QUORATE.GET", name], consistency)
        return Versioned(read(name, value), version)

    @signatures.get_many
    async def get_many(
        self, keys: Iterable[Key], kind: Any = None, *, consistency: Consistency = "linearizable"
    ) -> list[Any]:
        """Return the values of several keys; see `get`. Those of one keyspace and group come from one state."""
        names, read = [stored_key(self._project, key) for key in to_names(keys)], self._origins.reader(kind)
        try:
            values = await self.executor.read([b"MGET", *names], consistency) if names else []
        except Refused:  # they are in several keyspaces or groups
            values = [value for value, _version in await read_each(self.executor, names, consistency)]
        else:
            missing = [name for name, value in zip(names, values, strict=True) if value is None]
            if missing and await self.executor.read([b"EXISTS", *missing], consistency):
                await read_each(self.executor, missing, consistency)  # unlike MGET, it raises WrongType
        return [read(name, value) for name, value in zip(names, values, strict=True)]

    async def put(
        self,
        key: Key,
        value: Value,
        *,
        if_version: int | None = None,
        ttl: TimeSpan | None = None,
        while_held: Held | None = None,
    ) -> int:
        """Set a key; return its new version.

        Args:
            key: The key.
            value: Bytes; a str, stored as UTF-8; an int, in decimal; or a dataclass, model, dict or list, as JSON.
            if_version: Write only if the key has this version (0: absent); otherwise raise Conflict.
            ttl: Time until the key expires; None for never.
            while_held: Write only while this client holds a lock; otherwise raise Fenced.
        """
        await self._origins.refresh(name := stored_key(self._project, key), value, self.get)
        args = [b"QUORATE.PUT", name, self._origins.encode(name, value)]
        if if_version is not None:
            args += [b"VERSION", str(if_version).encode()]
        if ttl is not None:
            args += [b"TTL", str(to_ttl_ms(ttl)).encode()]
        if while_held is not None:
            check_held(while_held)
            args = transaction(0, [], [Command(0, args)], [while_held.hold]).args
        reply: Any = await self.executor.write(args)
        if while_held is not None:
            reply = reply[0]
            if isinstance(reply, QuorateError):
                raise reply
        version: int = reply
        return version

    async def delete(self, key: Key, *, if_version: int | None = None) -> bool:
        """Delete a key; return whether it existed. Raise Conflict if it has another version."""
        args = [b"QUORATE.DELETE", stored_key(self._project, key)]
        if if_version is not None:
            args += [b"VERSION", str(if_version).encode()]
        has_existed = bool(await self.executor.write(args))
        self._origins.forget(args[1])
        return has_existed

    async def increment(self, key: Key, by: int = 1) -> int:
        """Add to an integer (0 if absent); return the sum."""
        total: int = await self.executor.write([b"INCRBY", stored_key(self._project, key), str(by).encode()])
        return total

    @signatures.scan_items
    async def scan(
        self,
        prefix: Key = b"",
        kind: Any = None,
        *,
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[Item[Any]]:
        """Yield keys in order, start <= key < end. Each page is linearizable, but not the scan as a whole.

        Args:
            prefix: Only keys with this prefix.
            kind: The type of the values; see `get`.
            start: Lower bound, inclusive; None for no bound.
            end: Upper bound, exclusive; None or empty for no bound.
            limit: At most this many keys.
        """
        check_limit(limit)
        read, yielded_count = self._origins.reader(kind), 0
        first, last, added_bytes = stored_bounds(self._project, *to_bounds(prefix, start, end))
        async for key, value, version in items_in(self.executor, first, last, limit):
            yield Item(key[added_bytes:], value if kind is None else read(key, value), version)
            yielded_count += 1
            if yielded_count == limit:
                return

    def watch(self, prefix: Key = b"") -> Watch:
        """Return a watch of the keys with a prefix: `async with db.watch(…) as changes`, then read, then iterate."""
        return Watch(self.executor, given := to_bytes(prefix), prefix_for(self._project, given))

    @signatures.scan_items
    async def follow(self, prefix: Key = b"", kind: Any = None) -> AsyncIterator[Item[Any]]:
        """Yield all keys with a prefix, then every key that changes; a removed key has version 0.

        No last state of a key is missed, also through failures: after an interruption it reads all keys again and
        yields those that have changed. Several changes in quick succession may be reported as one. It stores the
        versions of all these keys. It ends when the database is closed. For `kind`, see `get`.
        """
        versions: dict[bytes, int] = {}
        while not self._is_closed:
            with contextlib.suppress(ConnectionLost, Unreachable, TimedOut, Overloaded):
                async with self.watch(prefix) as changes:
                    found = {item.key: item async for item in self.scan(prefix, kind)}
                    for item in found.values():
                        if versions.get(item.key) != item.version:
                            versions[item.key] = item.version
                            yield item
                    for key in sorted(versions.keys() - found.keys()):
                        del versions[key]
                        yield Item(key, None, 0)
                    async for change in changes:
                        if change.revision <= versions.get(change.key, 0):
                            continue  # an earlier read has already returned this change
                        now = [item async for item in self.scan(b"", kind, start=change.key, end=change.key + b"\0")]
                        item = now[0] if now else Item(change.key, None, 0)
                        if versions.get(item.key, 0) != item.version:
                            versions[item.key] = item.version
                            if not item.version:
                                del versions[item.key]
                            yield item
            await asyncio.sleep(_FOLLOW_AGAIN_S)

    def keyspace(self, name: str) -> Keyspace:
        """Return a keyspace by its name. If the cluster does not declare it, the first call on it fails."""
        keyspace = Keyspace(self.executor, name, self)
        keyspace._origins = self._keyspace_origins.setdefault(name, keyspace._origins)
        return keyspace

    def audit(self) -> AuditLog:
        """Return the log of a cluster with `audit = true`."""
        return AuditLog(self.executor)

    def ranges(self, name: str) -> RangeKeyspace:
        """Return a keyspace with `placement.by = "range"`, which has transactions over any keys."""
        if name not in self._ranges:
            self._ranges[name] = RangeKeyspace(self.executor, name, self)
        return self._ranges[name]

    def lock(self, name: Key, *, lease: TimeSpan = 15.0, wait: bool = True, timeout: TimeSpan | None = None) -> Lock:
        """Return a lock: `async with db.lock("invoices") as held`. At most one client of the cluster holds it.

        Args:
            name: The name of the lock.
            lease: Time after which others get the lock if this client is gone. It is renewed in the background.
            wait: If False, raise Conflict if another client holds it.
            timeout: Raise TimeoutError if the wait takes longer.
        """
        return Lock(
            self.executor,
            self._lock_name(name),
            lease,
            wait=wait,
            timeout=timeout,
            releases=self.releases,
            keeper=self.keeper,
            combiner=self._combiner,
            rooms=self._rooms,
        )

    def semaphore(self, name: Key, slots: int, *, lease: TimeSpan = 15.0, timeout: TimeSpan | None = None) -> Lock:
        """Return one of the places of a semaphore. At most `slots` clients hold one; the latest number counts."""
        return Semaphore(
            self.executor,
            self._lock_name(name),
            lease,
            slots,
            timeout=timeout,
            releases=self.releases,
            keeper=self.keeper,
            combiner=self._combiner,
            rooms=self._rooms,
        )

    def _lock_name(self, name: Key) -> bytes:
        """Return the stored name of a lock. Those of services are stored names already."""
        given = to_bytes(name)
        if self._project is None or given.startswith(b"quorate:"):
            return given
        prefix: str = self._project.prefix_for(given.decode(errors="replace"))
        of_tests: bytes = self._project.prefix_of_keys() if prefix else b""
        return (of_tests or prefix.encode()) + given

    def transaction(self, *, while_held: Held | None = None) -> Transaction:
        """Return a transaction. Leaving its block applies all writes, or none if a key that it read has changed.

        Args:
            while_held: Apply it only while this client holds a lock; otherwise raise Fenced.
        """
        if while_held is not None:
            check_held(while_held)
        return Transaction(self.executor, while_held, self)

    def _part_in_ranges(self, outer: Transaction | RangeTransaction, keyspace: str) -> RangeTransaction:
        return InnerTransaction(outer, keyspace)

    def _contender(self) -> Contender:
        """Return an object that paces the repetitions of one transaction after conflicts. For services."""
        return Contender(self.executor, self._turns)

    async def run(
        self,
        body: Callable[[Transaction], Awaitable[T]],
        *,
        attempt_count_max: int = CONFLICT_COUNT_MAX,
        while_held: Held | None = None,
    ) -> T:
        """Run a transaction body until it commits without a conflict. The body may run several times.

        Bodies that had a conflict on the same key take turns, so that all of them succeed. For `while_held`, see
        `transaction`.

        Raises:
            Conflict: Another client changed a key during every attempt, or the body raised it 20 times.
        """
        with self._contender() as contender:
            while True:
                attempt = self.transaction(while_held=while_held)
                try:
                    async with attempt:
                        return await body(attempt)
                except Exception as error:
                    is_conflict = isinstance(error, Conflict) or attempt._maybe_note_conflict(error)
                    if not (is_conflict and contender.may_repeat(attempt, attempt_count_max)):
                        raise
                await contender.wait(attempt)

    async def execute(self, *args: Key | float) -> Any:
        """Run any Redis command through the log and return its reply as plain values."""
        return await self.executor.write(stored_command(self._project, to_command(args)))

    def spawn(self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        """Run background work of a service. `close` cancels it, and waits for it while the cluster is still usable."""
        if self._is_closed:
            work.close()
            raise ClosedError("this database is closed")
        # An empty context: the work must not inherit the deadline or the trace of its first caller.
        task = asyncio.create_task(work, name=name, context=contextvars.Context())
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task

    async def stop_workers(self, grace: TimeSpan = CLOSE_GRACE_S) -> None:
        """Stop all workers, schedules and consumers. After `grace` cancel their work, but wait for threads."""
        grace = parse_span(grace, "grace")
        if not grace >= 0:
            raise UsageError(f"grace must be a number of seconds, got {grace!r}")
        while self.workers:
            await asyncio.gather(*(stop(grace) for stop in self.workers))
            grace = 0  # for workers that were started meanwhile

    async def close(self) -> None:
        """Stop the workers and end background work. Close all connections, and the node if it is in this process."""
        try:
            await self.stop_workers()
        finally:
            await self._close()

    async def _close(self) -> None:
        self._is_closed = True
        while self.on_closed:
            self.on_closed.pop()()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.gather(*self.releases, return_exceptions=True)
        await self.executor.close()
        if self._on_close is not None:
            await self._on_close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

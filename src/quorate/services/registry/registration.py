"""A registration is a tenure, and a key that ends with it.

It is not a `Lock`, which gives up when its lease ends. It keeps renewing under the same holder name, so after an outage
of the cluster it continues its old tenure, and callers never see the instance disappear.
"""

import asyncio
import contextlib
import functools
import logging
import re
import ssl
import threading
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final, Self, TypedDict, Unpack

import msgspec

from quorate.base.common.instances import Health, Instance, check_label, prefix_of, read_instance
from quorate.base.env import Address, restarted
from quorate.client import Database, Held
from quorate.kernel.errors import QuorateError, Unreachable, UsageError
from quorate.services.registry.health import Check, Probe, health_check
from quorate.services.rpc import Call, Interface, Protection, RPCServer
from quorate.services.running import RETRY_S
from quorate.services.sigterm import DelayedSigterm, repeat_sigterm
from quorate.services.telemetry import observe
from quorate.services.values import Span, encode, to_seconds

log = logging.getLogger("quorate.registry")

LOOPBACK: Final = "127.0.0.1"
_LEASE_S_MAX: Final = 86_400
_WAIT_S_MAX: Final = 3.0
_FINISH_S_MAX: Final = 10.0


class ServeOptions(TypedDict, total=False):
    """The options of a registration. `serve` explains them."""

    host: str
    id: str
    zone: str
    weight: int
    meta: Mapping[str, str]
    check: Check | None
    deep_check: Check | None
    interval: Span
    lease: Span
    drain: Span
    sigterm: bool


class Registration:
    """Keeps an instance in the registry during a block. No failure of the cluster ends the block.

    Attributes:
        instance: The record, with the result of the last checks.
        is_registered: Whether the last renewal succeeded.
    """

    def __init__(self, db: Database, name: str, port: int, options: ServeOptions) -> None:
        if unknown := sorted(options.keys() - ServeOptions.__annotations__):
            raise UsageError(f"the options are {', '.join(ServeOptions.__annotations__)}, got {unknown[0]!r}")
        fields: dict[str, Any] = {"host": LOOPBACK, "port": port}
        fields |= {key: value for key, value in options.items() if key in ("host", "zone", "weight", "meta")}
        default_id = re.sub(r"\W", "-", f"{fields['host']}-{port}").strip("-").lower()
        instance_id = check_label(options.get("id") or default_id, "id")
        try:
            self.instance = read_instance(instance_id, encode(fields, "the instance"))
            self._set_health("degraded")  # the longest record must fit too
        except ValueError as cause:
            raise UsageError(f"cannot register {fields!r:.200}: {cause}") from cause
        self.is_registered = False
        self._db, self._name, self._key = db, name, (prefix_of(name) + instance_id).encode()
        self._holder = b"%016x" % db.executor.rng.getrandbits(64)
        self._shallow = Probe(options.get("check", "tcp"), db.executor.env.streams, Address(self.instance.host, port))
        self._deep = Probe(options.get("deep_check"), db.executor.env.streams, Address(self.instance.host, port))
        self._interval_s = to_seconds(options.get("interval", 2), "interval", least=0.01)
        self._drain_s = to_seconds(options.get("drain", 2), "drain")
        self._lease_s = to_seconds(options.get("lease", 10), "lease", least=1)
        if self._lease_s > _LEASE_S_MAX:
            raise UsageError(f"lease must be at most one day, got {options['lease']!r}")
        self._may_delay_sigterm = options.get("sigterm", True)
        self._handlers: list[DelayedSigterm] = []
        self._changed, self._attempted = asyncio.Event(), asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self._draining: asyncio.Task[None] | None = None
        # The epoch under which the key was last written.
        self._epoch = 0
        self._is_checked = False

    async def __aenter__(self) -> Self:
        if self._tasks:
            raise UsageError("a registration is used only once; call db.serve() again")
        self._tasks = [self._db.spawn(self._check(), "check health"), self._db.spawn(self._keep(), "registration")]
        self.delay_sigterm()
        try:
            await _wait(self._attempted, _WAIT_S_MAX)
        except asyncio.CancelledError:
            self._start_draining()
            self.restore_sigterm()
            raise
        return self

    async def __aexit__(self, *_error: object) -> None:
        try:
            await self.drain()
        finally:
            self.restore_sigterm()

    async def drain(self) -> None:
        """Leave the registry, and wait until callers have noticed it. Stop the server after this."""
        await asyncio.wait([self._start_draining()])

    def delay_sigterm(self) -> None:
        """Drain before the current handler of SIGTERM runs. Call it again after installing another handler."""
        if self._may_delay_sigterm:
            self._handlers.append(DelayedSigterm(self._on_sigterm))

    def restore_sigterm(self) -> None:
        """Undo `delay_sigterm`."""
        self._may_delay_sigterm = False
        for handler in reversed(self._handlers):
            handler.remove()

    def _on_sigterm(self) -> bool:
        if not self._may_delay_sigterm or self._db.is_closed:
            return False
        self._may_delay_sigterm = False
        loop = self._tasks[0].get_loop()
        loop.call_soon_threadsafe(lambda: self._start_draining().add_done_callback(lambda _: repeat_sigterm()))
        return True

    def _start_draining(self) -> asyncio.Task[None]:
        if self._draining is None:
            self._draining = self._tasks[0] if self._db.is_closed else self._db.spawn(self._leave(), "drain")
        return self._draining

    async def _leave(self) -> None:
        for task in self._tasks:
            task.cancel()
        self.is_registered = False
        with contextlib.suppress(QuorateError, TimeoutError):
            async with asyncio.timeout(_WAIT_S_MAX):
                await self._db.execute("QUORATE.RELEASE", self._key, self._holder)
        await asyncio.sleep(self._drain_s)

    def _set_health(self, health: Health) -> None:
        self._record = msgspec.json.encode(msgspec.structs.replace(self.instance, health=health))
        self.instance = read_instance(self.instance.id, self._record)

    @restarted
    async def _check(self) -> None:
        last, is_starting = None, True
        while True:
            health: Health = "failing"
            if await self._shallow.passes():
                health = "healthy" if await self._deep.passes() else "degraded"
                if is_starting:
                    is_starting = False
                    self.delay_sigterm()  # a server that started inside the block has installed its handler by now
            if health != last:
                last = health
                self._set_health(health)
                self._changed.set()
            await asyncio.sleep(min(self._interval_s, RETRY_S) if is_starting else self._interval_s)

    @restarted
    async def _keep(self) -> None:
        if not self._is_checked:
            await self._changed.wait()
        self._is_checked = True
        while True:
            self._changed.clear()
            try:
                with observe("registry.renew", self._name):
                    problem = "" if await self._renew() else "another process has this id"
            except QuorateError as cause:
                problem = str(cause) or cause.code
            if problem and (self.is_registered or not self._attempted.is_set()):
                log.warning("cannot register %s of %s, still trying: %s", self.instance.id, self._name, problem)
            self.is_registered = not problem
            self._attempted.set()
            await _wait(self._changed, RETRY_S if problem else self._lease_s / 3)

    async def _renew(self) -> bool:
        db, key = self._db, self._key
        # Only before the first tenure, so that two live processes do not replace each other forever.
        if not self._epoch and self.instance.health != "failing":
            await self._remove_predecessor()
        epoch = await db.execute("QUORATE.TAKE", key, self._holder, round(self._lease_s * 1000), 1, "NOWAIT")
        # The comparison also repairs a key that a client has changed or removed.
        if epoch and (epoch != self._epoch or await db.executor.read([b"MGET", key], "linearizable") != [self._record]):
            async with db.transaction(while_held=Held(key, epoch, 0.0, db.executor.env.clock)) as tx:
                tx.put(key, self._record)
                tx.execute("QUORATE.ATEND", key, epoch, "DEL", key)
            self._epoch = epoch
        return bool(epoch)

    async def _remove_predecessor(self) -> None:
        """End the tenure of a process with this id if this one has its address, or if only this one's port is open."""
        for holder, *_ in await self._db.executor.read([b"QUORATE.HOLDERS", self._key], "linearizable"):
            with contextlib.suppress(ValueError, RecursionError):
                own, other = self.instance, read_instance("", await self._db.get(self._key) or b"")
                if own.address == other.address or (await self._is_closed(other) and not await self._is_closed(own)):
                    await self._db.execute("QUORATE.RELEASE", self._key, holder)

    async def _is_closed(self, instance: Instance) -> bool:
        try:
            async with asyncio.timeout(RETRY_S):
                await health_check("tcp", self._db.executor.env.streams, Address(instance.host, instance.port))()
        except OSError as cause:
            return isinstance(cause, ConnectionRefusedError)
        return False


async def _wait(event: asyncio.Event, seconds: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()


def serve(db: Database, name: str, *, port: int, **options: Unpack[ServeOptions]) -> Registration:
    """Register this process as an instance of a service: `async with db.serve("orders", port=8080)`.

    These are the options, with their defaults:

    - `host` ("127.0.0.1") is the IP address for callers, and `id` (from host and port) the name of the instance.
    - `zone`, `weight` (1) and `meta` are its location, its share of the calls, and text for callers.
    - `check` ("tcp") can also be an HTTP path that must answer with 2xx, or a function that must not raise or return
      False. After three failures, the instance gets no calls.
    - `deep_check` tests dependencies. Instances that fail it get calls only if they are the majority.
    - `interval` (2 s) is the time between checks, and `lease` (10 s) the time until a dead instance is removed.
    - `drain` (2 s) is the time between leaving the registry and the end of the block. With `sigterm` (True), SIGTERM
      waits for it.
    """
    return Registration(db, name, port, options)


@contextlib.asynccontextmanager
async def expose(
    db: Database,
    name: str,
    target: object,
    *,
    port: int = 0,
    concurrency: int = 100,
    tls: ssl.SSLContext | None = None,
    **options: Unpack[ServeOptions],
) -> AsyncIterator[Registration]:
    """Serve the public methods of an object during a block, as an instance of a service."""
    invoke = functools.partial(Interface(type(target)).invoke, target)

    async def handle(call: Call) -> bytes:
        if call.target != name:
            raise Unreachable(f"this address now belongs to {name}, not to {call.target}; the call did not run")
        return await invoke(call, threads)

    with contextlib.closing(RPCServer(db, name, handle, concurrency=concurrency)) as server:
        threads = threading.Semaphore(concurrency)
        await (protection := Protection(db, tls)).begin()
        server.admits = protection.admits
        address = await server.listen(Address(options.get("host", LOOPBACK), port), protection.tls)
        async with _Exposed(server, protection, db, name, address.port, {"check": None, **options}) as registration:
            yield registration


class _Exposed(Registration):
    """Draining includes the calls in progress, because SIGTERM may end the process right after it."""

    def __init__(
        self, server: RPCServer, protection: Protection, db: Database, name: str, port: int, options: ServeOptions
    ) -> None:
        self._server, self._protection = server, protection
        super().__init__(db, name, port, options)

    def _set_health(self, health: Health) -> None:
        super()._set_health(health)
        self._record = msgspec.json.encode(
            msgspec.to_builtins(self._protection.key) | msgspec.to_builtins(self.instance)
        )

    async def _renew(self) -> bool:
        if (is_registered := await super()._renew()) and self._protection.maybe_rotate():
            self._set_health(self.instance.health)
            self._changed.set()
        return is_registered

    async def _leave(self) -> None:
        await super()._leave()
        await self._server.finish(_FINISH_S_MAX)

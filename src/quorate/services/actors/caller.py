"""The calling side: finds the host of an actor, and repeats a call until its outcome is known or its time is up."""

import asyncio
import ssl
from typing import Any, Final

import msgspec

from quorate.base.common.instances import Instance
from quorate.base.env import Address
from quorate.client import Database
from quorate.kernel import hash_key
from quorate.kernel.errors import IndefiniteError, Overloaded, Stale, TimedOut, Unreachable, from_code
from quorate.resilience import Rejected, deadline, remaining
from quorate.services.actors.records import ActorBase, ActorClass, CallCycle, Reply, Request, callers
from quorate.services.registry.service import service_of
from quorate.services.rpc import Call, Channels, EnvClock, PortKey, RemoteError
from quorate.services.telemetry import observe
from quorate.services.values import Span, check_name, decode, encode, to_seconds

# All processes must agree on it, because the tenure of a shard is the only protection of its actors.
SHARD_COUNT: Final = 64
# How often callers and hosts look whether a shard has moved.
CHECK_S: Final = 0.25


def shard_of(actor_id: str) -> int:
    """Return the number of the shard of an actor."""
    return hash_key(actor_id) % SHARD_COUNT


class Caller:
    """Calls the actors of one class."""

    def __init__(self, db: Database, kind: type[ActorBase], tls: ssl.SSLContext | None) -> None:
        self.actors = ActorClass(kind)
        self._db = db
        self._service = service_of(db, self.actors.name, "")
        self._channels = Channels(db, tls)
        self._clock = EnvClock(db.executor.env)

    def host_of(self, shard: int) -> Instance | None:
        """Return the host that should have a shard, by rendezvous hashing."""
        return max(self._service.instances, key=lambda host: hash_key(f"{shard} {host.id}"), default=None)

    def proxy(self, actor_id: str, timeout: Span) -> Any:
        """Return an object whose methods call an actor."""
        timeout_s, version = to_seconds(timeout, "timeout", least=0.01), -1
        name = f"{self.actors.kind.__name__}({check_name(actor_id, 'the id of an actor')!r})"

        async def send(call: Call) -> bytes:
            nonlocal version
            chain = [*callers.get(), name]
            if name in callers.get():
                raise CallCycle(f"{' → '.join(chain)} would wait for itself; pass the data, or use a reminder")
            call_id = f"{self._db.executor.rng.getrandbits(64):x}"
            request = Request(actor_id, call_id, call.method, msgspec.Raw(call.arguments), chain, version)
            reply = await self.call(request, timeout_s)
            version = reply.version
            return reply.body.encode()

        return self.actors.interface.proxy(name, send)

    async def call(self, request: Request, timeout_s: float) -> Reply:
        """Return the reply of the attempt that succeeds. An error is definite only if no attempt can have run."""
        with observe("actor.call", f"{self.actors.name}.{request.method}"), deadline(timeout_s, clock=self._clock):
            wait_s, reason = 0.005, "the deadline has passed"
            while remaining() and not self._db.is_closed:
                reply = await self._attempt(request)
                if not reply.error_code:
                    return reply
                error, reason = from_code(reply.error_code, reply.body), reply.body
                if isinstance(error, RemoteError):
                    raise error
                if isinstance(error, Stale) and not request.is_in_doubt:
                    request.since = reply.version
                    continue
                if isinstance(error, IndefiniteError):
                    request.is_in_doubt |= request.since >= 0
                elif not isinstance(error, Unreachable):
                    raise IndefiniteError(f"{request.method} may have run: {reason}") if request.is_in_doubt else error
                await asyncio.sleep(min(wait_s * self._db.executor.rng.uniform(0.5, 1), remaining() or 0))
                wait_s = min(2 * wait_s, CHECK_S)
        if request.is_in_doubt:
            raise TimedOut(f"{request.callers[-1]} did not answer in time; {request.method} may have run")
        raise Unreachable(f"{request.method} of {request.callers[-1]} did not run (last attempt: {reason})")

    async def _attempt(self, request: Request) -> Reply:
        shard = shard_of(request.actor_id)
        if (host := self.host_of(shard)) is None:
            return Reply("no host is known; start one with db.host_actors()", Unreachable.code)
        call = Call(self.actors.name, "deliver", encode({"request": request}, f"the arguments of {request.method}"))
        sent = asyncio.create_task(self._send(host, call, self._service._key_of(host.id)), name="call an actor")
        try:
            while not (await asyncio.wait([sent], timeout=CHECK_S))[0]:
                if self.host_of(shard) != host:  # a host that is paused or cut off would never answer
                    return Reply("the actor has moved", TimedOut.code)
            return sent.result()
        finally:
            sent.cancel()

    async def _send(self, host: Instance, call: Call, key: PortKey) -> Reply:
        address = Address(host.host, host.port)
        try:
            reply: Reply = decode(
                await self._channels.call(address, call, remaining() or 0.001, key), Reply, "the reply"
            )
        except (IndefiniteError, Unreachable, Overloaded, Rejected) as error:
            return Reply(str(error), Unreachable.code if isinstance(error, Rejected) else error.code)
        return reply


def caller_of(db: Database, kind: type[ActorBase], tls: ssl.SSLContext | None) -> Caller:
    """Return the one caller that a client has for a class of actors."""
    known: dict[object, Caller] = db.extensions.setdefault("callers of actors", {})
    return known.get((kind, tls)) or known.setdefault((kind, tls), Caller(db, kind, tls))

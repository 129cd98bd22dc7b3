"""A service as its callers see it: its instances, and balanced calls to them."""

import asyncio
import random
import ssl
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final, TypeVar

from quorate.base.common.instances import Instance
from quorate.base.env import Address, restarted
from quorate.client import Database
from quorate.kernel.errors import ConnectionLost, Overloaded, Stopped, TimedOut, Unreachable, UsageError
from quorate.resilience import Budget, Policy, Rejected, remaining
from quorate.services.registry.balancer import Balancer, Target
from quorate.services.registry.catalog import Catalog
from quorate.services.registry.meter import Meter
from quorate.services.rpc import NO_KEY, Call, Channels, EnvClock, Interface, PortKey
from quorate.services.telemetry import observe
from quorate.services.values import Span, to_seconds

if TYPE_CHECKING:
    import httpx

T = TypeVar("T")

_LOAD_S_MAX: Final = 5.0
_RETRY_S_MIN: Final = 0.005


class Service:
    """The instances of a service, kept current in the background. Its clients share one balancer and retry budget."""

    def __init__(self, db: Database, name: str, zone: str) -> None:
        self.name = name
        self._db = db
        self._catalog = Catalog(db.executor, name)
        self._clock = EnvClock(db.executor.env)
        self._rng = random.Random(db.executor.rng.getrandbits(64))
        meter = Meter(db, name, lambda: self._catalog.releases.get(name))
        self.record = meter.record
        self._balancer = Balancer(name, lambda: self.instances, zone, self._clock, self._rng, meter)
        self._budget = Budget(per_second=10)
        self._channels: dict[ssl.SSLContext | None, Channels] = {}
        self._follow()
        db.after_fork[self._follow_in_child] = None

    def _follow(self) -> None:
        self._loaded = self._db.spawn(self._catalog.loaded.wait(), "read a service")
        self._db.spawn(restarted(self._catalog.run)(), "follow a service")

    def _follow_in_child(self) -> None:
        self._rng.seed(self._db.executor.rng.getrandbits(64))
        if not self._catalog.loaded.is_set():
            self._catalog.loaded = asyncio.Event()
        self._follow()

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The instances that should get calls, as last seen. Empty until the registry has been read: see `load`."""
        return self._catalog.usable(self.name)

    async def load(self) -> tuple[Instance, ...]:
        """Return `instances` when the registry has been read once. Raise Unreachable after 5 s, or at the deadline."""
        if not self._loaded.done():
            left_s = remaining()
            await asyncio.wait([self._loaded], timeout=_LOAD_S_MAX if left_s is None else min(left_s, _LOAD_S_MAX))
        if not self._catalog.loaded.is_set():
            raise Unreachable(f"the instances of {self.name} could not be read from the cluster; nothing was sent")
        return self.instances

    def transport(
        self, *, attempts: int = 3, sticky: str = "", inner: "httpx.AsyncBaseTransport | None" = None
    ) -> "httpx.AsyncBaseTransport":
        """Return a transport for httpx that spreads requests for `http://NAME/…` over the instances.

        Args:
            attempts: Instances to try, at most.
            sticky: Name of a header. Requests with the same value in it go to the same instance.
            inner: Sends the requests, and has the options for TLS and connections.
        """
        from quorate.services.registry.transport import AsyncTransport

        return AsyncTransport(self, attempts, sticky, inner)

    def sync_transport(
        self, *, attempts: int = 3, sticky: str = "", inner: "httpx.BaseTransport | None" = None
    ) -> "httpx.BaseTransport":
        """Like `transport`, for `httpx.Client` in other threads. Call `load` first."""
        from quorate.services.registry.transport import SyncTransport

        return SyncTransport(self, attempts, sticky, inner)

    def client(
        self,
        kind: Callable[..., T],
        *,
        timeout: Span = 10,
        attempts: int = 3,
        idempotent: Collection[str] = (),
        key: str | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> T:
        """Return an object whose methods run in the instances that `db.expose` has registered.

        Args:
            kind: The class of the exposed object, or a protocol with some of its methods.
            timeout: Time for one attempt. A `quorate.resilience.deadline` limits all attempts together.
            attempts: Instances to try, at most.
            idempotent: Names of methods that may run twice. Others are repeated only if they certainly did not run.
            key: Clients with the same key call the same instance.
            tls: For the connections. Pass the same object every time, so that clients share them.
        """
        interface, timeout_s = Interface(kind), to_seconds(timeout, "timeout", least=0.01)
        if not interface.methods.keys() >= set(idempotent):
            raise UsageError(f"idempotent must list some of {list(interface.methods)}, got {idempotent!r}")
        channels = self._channels.setdefault(tls, Channels(self._db, tls))
        policies = self._policies(attempts, timeout_s, _is_failure)

        async def attempt(call: Call, tried: list[Target]) -> bytes:
            with self._balancer.attempt(tried, key, _is_failure) as instance:
                return await channels.call(
                    Address(instance.host, instance.port), call, timeout_s, self._key_of(instance.id)
                )

        async def send(call: Call) -> bytes:
            with observe("rpc.call", f"{self.name}.{call.method}"):
                await self.load()
                try:
                    return await policies[call.method in idempotent].call(attempt, call, [])
                except TimeoutError:
                    raise TimedOut(f"{self.name} did not answer in time; {call.method} may have run") from None

        return interface.proxy(self.name, send)

    def _key_of(self, instance_id: str) -> PortKey:
        return self._catalog.port_keys.get(instance_id, NO_KEY)

    def _policies(self, attempts: int, timeout_s: float, is_failure: Callable[[Exception], bool]) -> dict[bool, Policy]:
        """Return the policies for calls that may run twice (True) and for other calls."""
        return {
            is_idempotent: Policy(
                timeout=timeout_s,
                attempts=attempts,
                idempotent=is_idempotent,
                retry_on=is_failure,
                wait_min=_RETRY_S_MIN,
                budget=self._budget,
                clock=self._clock,
                rng=self._rng,
            )
            for is_idempotent in (False, True)
        }


def service_of(db: Database, name: str, zone: str) -> Service:
    """Return the one object that a client has for a service and a zone."""
    known: dict[tuple[str, str], Service] = db.extensions.setdefault("services", {})
    return known.get((name, zone)) or known.setdefault((name, zone), Service(db, name, zone))


def _is_failure(error: Exception) -> bool:
    failures = (Unreachable, Overloaded, TimedOut, ConnectionLost, Stopped)
    return isinstance(error, failures) and not isinstance(error, Rejected)

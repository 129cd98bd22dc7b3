"""Shares the chunks of buckets among clients, so that the cluster sends each chunk about once.

Peers are the instances of one service in the registry. Rendezvous hashing orders them for each chunk, and all ask the
first one to *provide* it. Only that peer reads it from the cluster, once for all who wait. The order changes when peers
come and go, so it first *looks* whether one of the next peers has the chunk. A look is answered from the disk alone, so
peers never wait for each other in a circle. Hashes come from the cluster, so no peer has to be trusted.

The right to read the registry says nothing about a bucket. So each peer keeps a secret in the bucket, under
`peer:ADDRESS`, with the hash of its certificate. A caller proves its right by sending that secret, which is useless at
any other address or for another bucket. A secret expires by the clock of its peer. So a revoked user loses its access
even at a peer that cannot reach the cluster.
"""

import asyncio
import contextlib
import hashlib
import hmac
import logging
import secrets
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Annotated, Final, NamedTuple, Protocol

import msgspec

from quorate.base.env import Address, restarted
from quorate.client import Database
from quorate.kernel.errors import Denied, Overloaded, QuorateError, UsageError
from quorate.services.objects.bucket import Bucket
from quorate.services.objects.chunks import hash_of
from quorate.services.registry.catalog import Catalog
from quorate.services.registry.registration import serve
from quorate.services.rpc import Call, Channels, EnvClock, PortKey, RPCServer

log = logging.getLogger("quorate.objects")

_SECRET_LIFE_S: Final = 15.0
_ROTATION_S: Final = 5.0
_LOOK_S: Final = 3.0
# Leaves the peer time for its looks, and then for the cluster.
_PROVIDE_S: Final = 10.0
_AVOIDANCE_S: Final = 30.0
_START_S: Final = 3.0
_SETTLE_S: Final = 0.5
_ASKED_COUNT_MAX: Final = 8
_CALL_COUNT_MAX: Final = 128


class ChunkStore(Protocol):
    """Where a peer keeps the chunks of one bucket."""

    def get(self, digest: bytes) -> bytes | None:
        """Return a chunk, if it is here."""

    def put(self, digest: bytes, data: bytes) -> None:
        """Keep a verified chunk, if there is a place for it."""


class ShareAt(NamedTuple):
    """The service of the peers, and the address at which they reach this one."""

    service: str
    address: Address


class _Wanted(msgspec.Struct):
    blob: str
    digest: Annotated[bytes, msgspec.Meta(max_length=64)]
    secret: bytes


class Swarm:
    """This process among its peers. One that keeps only the chunks of a single blob names it."""

    def __init__(self, db: Database, at: ShareAt, blob: str = "") -> None:
        self.db = db
        self.address = at.address
        self.pin = ""
        self.clock = EnvClock(db.executor.env)
        self.channels = Channels(db)
        # What has come from peers, and when one last got a chunk here.
        self.received_bytes = 0
        self.served_at = self.clock.now()
        self._service = at.service
        self._blob = blob
        self._catalog = Catalog(db.executor, at.service)
        self._buckets: dict[str, _SharedBucket] = {}

    @contextlib.asynccontextmanager
    async def sharing(self, stores: Mapping[Bucket, ChunkStore]) -> AsyncIterator[None]:
        """Serve the chunks in the stores during a block. Meanwhile, the readers of these buckets ask peers."""
        self._buckets = {bucket.name: _SharedBucket(self, bucket, store) for bucket, store in stores.items()}
        async with contextlib.AsyncExitStack() as stack:
            server = RPCServer(self.db, self._service, self._answer, concurrency=_CALL_COUNT_MAX)
            stack.callback(server.close)
            await self._listen(server)
            # Traefik would otherwise route requests to this port, as it does to every service.
            meta = {"blob": self._blob, "tag_traefik": "traefik.enable=false"}
            host, port = self.address
            registration = serve(
                self.db, self._service, host=host, port=port, meta=meta, check=None, drain=0, sigterm=False
            )
            await self._introduce()
            stack.callback(self.db.spawn(restarted(self._catalog.run)(), "follow peers").cancel)
            for shared in self._buckets.values():
                stack.enter_context(shared.attached())
            async with registration:
                await self._settle()
                yield

    def peers_of(self, blob: str) -> list[Address]:
        """Return the peers that keep chunks of a blob, including this one."""
        instances = self._catalog.usable(self._service)
        return [Address(one.host, one.port) for one in instances if one.meta.get("blob") in ("", blob)]

    async def _listen(self, server: RPCServer) -> None:
        context = None
        if (tls := getattr(self.db.executor, "_tls", None)) is not None:
            context, self.pin = tls.for_own_port()
        try:
            self.address = await server.listen(self.address, context)
        except OSError as cause:
            raise UsageError(f"cannot share chunks: {cause}") from cause

    async def _introduce(self) -> None:
        """Publish the secrets before any peer knows this address. A gateway must also start without the cluster."""
        try:
            async with asyncio.timeout(_START_S):
                for shared in self._buckets.values():
                    await shared.rotate_secret()
                await self._catalog.load()
        except Denied as cause:
            rules = " ".join(f"%W~quorate:objects:{{{name}}}:peer:*" for name in self._buckets)
            raise Denied(f"sharing needs the rules service={self._service} {rules} ({cause})") from cause
        except (QuorateError, TimeoutError) as cause:
            log.warning("cannot share chunks yet, still trying: %s", str(cause) or "the cluster does not answer")

    async def _settle(self) -> None:
        """Wait while other peers arrive. Otherwise each would know only a few, and ask the cluster itself."""
        end = self.clock.now() + _START_S
        version = None
        while version != self._catalog.version and self.clock.now() < end:
            version = self._catalog.version
            await asyncio.sleep(_SETTLE_S)

    async def _answer(self, call: Call) -> bytes:
        """Return a chunk, or no bytes if it is not available here."""
        try:
            wanted = msgspec.json.decode(call.arguments, type=_Wanted)
        except (ValueError, RecursionError) as cause:
            raise UsageError(f"invalid request for a chunk: {cause}") from None
        shared = self._buckets.get(call.target)
        if shared is None or not shared.admits(wanted.secret):
            raise Denied("a chunk needs the current secret of this peer, which is in the bucket")
        data = None
        if call.method == "look":
            data = shared.store.get(wanted.digest)
        elif call.method == "provide":
            with contextlib.suppress(QuorateError):  # the caller must not avoid this peer for a fault of the cluster
                data = await shared.provide(wanted.blob, wanted.digest)
        else:
            raise UsageError(f"the methods are look and provide, got {call.method!r}")
        if not data:
            return b""
        self.served_at = self.clock.now()
        return data


class _SharedBucket:
    def __init__(self, swarm: Swarm, bucket: Bucket, store: ChunkStore) -> None:
        self.store = store
        self._swarm = swarm
        self._db = swarm.db
        self._clock = swarm.clock
        self._name = bucket.name
        self._chunks = bucket._chunks
        # Both with the time at which they end.
        self._secrets: dict[bytes, float] = {}
        self._avoided: dict[Address, float] = {}
        self._searches: dict[bytes, asyncio.Task[bytes | None]] = {}

    @contextlib.contextmanager
    def attached(self) -> Iterator[None]:
        rotation = self._db.spawn(self._rotate_often(), "rotate the secret for peers")
        self._chunks.source = self._read
        try:
            yield
        finally:
            self._chunks.source = None
            for task in (rotation, *self._searches.values()):
                task.cancel()

    # Rights

    def admits(self, secret: bytes) -> bool:
        now = self._clock.now()
        return any(hmac.compare_digest(secret, known) for known, end in self._secrets.items() if now < end)

    async def rotate_secret(self) -> None:
        now = self._clock.now()
        key = PortKey(secrets.token_urlsafe(16), self._swarm.pin)
        self._secrets = {known: end for known, end in self._secrets.items() if now < end}
        self._secrets[key.secret.encode()] = now + _SECRET_LIFE_S
        await self._db.put(self._key_of(self._swarm.address), msgspec.json.encode(key), ttl=_SECRET_LIFE_S)

    @restarted
    async def _rotate_often(self) -> None:
        while True:
            await asyncio.sleep(_ROTATION_S)
            try:
                await self.rotate_secret()
            except QuorateError as cause:
                log.warning("cannot share the bucket %r, still trying: %s", self._name, cause)

    def _key_of(self, peer: Address) -> bytes:
        return self._chunks.prefix + f"peer:{peer}".encode()

    # Chunks

    async def _read(self, blob: str, digest: bytes) -> bytes | None:
        if data := self.store.get(digest):
            return data
        peers = self._ranked(blob, digest)
        if self._swarm.address in peers:
            peers = peers[: peers.index(self._swarm.address)]
        if data := await self._ask_in_turn(peers, "provide", blob, digest, _PROVIDE_S):
            return data
        return await self.provide(blob, digest)

    async def provide(self, blob: str, digest: bytes) -> bytes | None:
        """Return a chunk from the store, a peer that has it, or the cluster. Simultaneous calls share the search."""

        def forget(search: asyncio.Task[bytes | None]) -> None:
            del self._searches[digest]
            if not search.cancelled():
                search.exception()  # all callers may have left

        if data := self.store.get(digest):
            return data
        if digest not in self._searches:
            self._searches[digest] = self._db.spawn(self._search(blob, digest), "search for a chunk")
            self._searches[digest].add_done_callback(forget)
        return await asyncio.shield(self._searches[digest])

    async def _search(self, blob: str, digest: bytes) -> bytes | None:
        peers = [peer for peer in self._ranked(blob, digest) if peer != self._swarm.address]
        if data := await self._ask_in_turn(peers, "look", blob, digest, _LOOK_S):
            return data
        data = await self._chunks.stored(digest)
        if data is not None and hash_of(data) == digest:
            self.store.put(digest, data)
            return data
        return None

    def _ranked(self, blob: str, digest: bytes) -> list[Address]:
        now = self._clock.now()
        self._avoided = {peer: end for peer, end in self._avoided.items() if now < end}
        peers = [peer for peer in self._swarm.peers_of(blob) if peer not in self._avoided]
        return sorted(peers, key=lambda peer: hashlib.sha256(digest + str(peer).encode()).digest())

    async def _ask_in_turn(
        self, peers: list[Address], method: str, blob: str, digest: bytes, timeout_s: float
    ) -> bytes | None:
        """Store and return the first right answer. Give up after about two timeouts."""
        # After one peer that is silent, the next still gets its turn. Otherwise all callers would ask the cluster.
        end = self._clock.now() + 1.5 * timeout_s
        for peer in peers[:_ASKED_COUNT_MAX]:
            if self._clock.now() > end:
                break
            if data := await self._ask(peer, method, blob, digest, timeout_s):
                if self.store.get(digest) is None:  # else a search for a peer has found it meanwhile
                    self._swarm.received_bytes += len(data)
                    self.store.put(digest, data)
                return data
        return None

    async def _ask(self, peer: Address, method: str, blob: str, digest: bytes, timeout_s: float) -> bytes | None:
        record = await self._db.get(self._key_of(peer))
        try:
            key = msgspec.json.decode(record or b"", type=PortKey)
            call = Call(self._name, method, msgspec.json.encode(_Wanted(blob, digest, key.secret.encode())))
            # The timeout covers the whole answer, so it also ends one that trickles.
            data = await self._swarm.channels.call(peer, call, timeout_s, key)
        except Overloaded:
            return None
        except ValueError, RecursionError:
            self._avoid(peer, logging.INFO, "it does not share this bucket")
            return None
        except QuorateError as cause:
            self._avoid(peer, logging.WARNING, repr(cause))
            return None
        if data and hash_of(data) != digest:
            self._avoid(peer, logging.WARNING, "it sent a chunk that does not match its hash")
            return None
        return data

    def _avoid(self, peer: Address, level: int, reason: str) -> None:
        if peer not in self._avoided:
            log.log(level, "the peer %s is not asked for %g s: %.300s", peer, _AVOIDANCE_S, reason)
        self._avoided[peer] = self._clock.now() + _AVOIDANCE_S

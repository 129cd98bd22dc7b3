"""A copy of the registry in memory, for clients and nodes. It keeps its last state while the cluster is away.

It works like `Database.follow`, but holds only valid records, and a limited number of them.
"""

import asyncio
import contextlib
import itertools
from typing import Final, TypeAlias

import msgspec

from quorate.base.common.instances import KEY, PREFIX, RELEASE_ID, Instance, prefix_of, read_instance
from quorate.base.common.keys import prefix_end
from quorate.client import Consistency, Executor, KeyChange
from quorate.kernel.errors import QuorateError
from quorate.services.registry.traffic import ReleaseState, divide, read_release
from quorate.services.rpc import PortKey
from quorate.services.running import RETRY_S

_Services: TypeAlias = dict[str, dict[str, Instance]]

SERVICE_COUNT_MAX: Final = 1_000
INSTANCE_COUNT_MAX: Final = 10_000
# Small, because every invalid record may be as large as any value.
_PAGE_COUNT: Final = 16
_CHANGED_COUNT_MAX: Final = 10_000
_RELOAD_S: Final = 30.0


class Catalog:
    """The instances of one service, or of all services."""

    def __init__(self, executor: Executor, service: str | None = None) -> None:
        # Service → id → instance.
        self.services: _Services = {}
        self.releases: dict[str, ReleaseState] = {}
        # Of a single service, by id. They are not in `Instance`, which the HTTP port shows.
        self.port_keys: dict[str, PortKey] = {}
        # Grows with every change.
        self.version = 0
        # Wakes those who wait at the next change. It never stays set.
        self.changed = asyncio.Event()
        # Until it is set, a service without instances may just not have been read yet.
        self.loaded = asyncio.Event()
        self._executor = executor
        self._prefix = (PREFIX if service is None else prefix_of(service)).encode()
        self._end = prefix_end(self._prefix) or b""
        self._usable: dict[str, tuple[Instance, ...]] = {}
        self._is_incomplete = False

    def usable(self, service: str) -> tuple[Instance, ...]:
        """Return the instances that should get calls, sorted by id. Any thread may call this."""
        return self._usable.get(service, ())

    async def run(self) -> None:
        """Keep the copy current until this task is cancelled."""
        while True:
            with contextlib.suppress(QuorateError, TimeoutError):
                await self._follow()
            await asyncio.sleep(RETRY_S)

    async def run_on_node(self) -> None:
        """Like `run`, but poll until the first key appears: a watch slows down every write of a node."""
        while True:
            with contextlib.suppress(QuorateError):
                # A node that has just started may have an old state, so the first read asks the leader.
                if await self._scan(self._prefix, self._end, "local" if self.loaded.is_set() else "linearizable"):
                    await self.run()
                self.loaded.set()
            await asyncio.sleep(RETRY_S)

    async def load(self) -> None:
        """Read all records, then replace the copy."""
        services: _Services = {}
        releases: dict[str, ReleaseState] = {}
        self._is_incomplete = False
        start = self._prefix
        while page := await self._scan(start, self._end):
            for key, record in page.items():
                self._put(services, releases, key, record)
            start = max(page) + b"\0"
        self.services, self.releases = services, releases
        self.port_keys = {at: key for at, key in self.port_keys.items() if any(at in one for one in services.values())}
        self._usable = {name: self._select(name) for name in services}
        self._note_change()
        self.loaded.set()

    def _note_change(self) -> None:
        self.version += 1
        self.changed.set()
        self.changed.clear()

    async def _follow(self) -> None:
        """Read all records, then those that change. Return when changes were missed."""
        # A key that changes faster than it can be read appears once, so it cannot delay the others.
        changed: dict[bytes, None] = {}
        arrived, missed = asyncio.Event(), asyncio.Event()

        def note(change: KeyChange | None) -> None:
            if change is None or len(changed) >= _CHANGED_COUNT_MAX:
                missed.set()
            else:
                changed[change.key] = None
            arrived.set()

        async with contextlib.AsyncExitStack() as stack, asyncio.timeout(None) as reload:
            stack.callback(await self._executor.watch(self._prefix, note))
            await self.load()
            while not missed.is_set():
                if self._is_incomplete and reload.when() is None:
                    # Records that did not fit may fit later, without a change of their keys.
                    reload.reschedule(asyncio.get_running_loop().time() + _RELOAD_S)
                arrived.clear()
                keys = list(itertools.islice(changed, _PAGE_COUNT))
                for key in keys:
                    del changed[key]
                await (self._update(keys) if keys else arrived.wait())

    async def _update(self, keys: list[bytes]) -> None:
        pages = await asyncio.gather(*(self._scan(key, key + b"\0") for key in keys))
        names = [
            self._put(self.services, self.releases, key, page.get(key)) for key, page in zip(keys, pages, strict=True)
        ]
        for name in filter(None, dict.fromkeys(names)):
            self._note_change()
            self._usable[name] = self._select(name)
            if name not in self.services:
                del self._usable[name]

    async def _scan(
        self, start: bytes, end: bytes, consistency: Consistency = "linearizable"
    ) -> dict[bytes, bytes | None]:
        rows = await self._executor.read([b"QUORATE.SCAN", start, end, b"%d" % _PAGE_COUNT], consistency)
        return {key: value for key, value, _version in rows}

    def _select(self, name: str) -> tuple[Instance, ...]:
        return divide([one for _, one in sorted(self.services.get(name, {}).items())], self.releases.get(name))

    def _put(
        self, services: _Services, releases: dict[str, ReleaseState], key: bytes, record: bytes | None
    ) -> str | None:
        """Apply the state of a key; an invalid record counts as absent. Return the service if it has changed."""
        match = KEY.fullmatch(key.decode("latin-1"))
        if match is None:
            return None
        name, instance_id = match.groups()
        if instance_id == RELEASE_ID:
            releases.pop(name, None)
            if len(releases) >= SERVICE_COUNT_MAX:
                self._is_incomplete = True
            elif release := read_release(record):
                releases[name] = release
            return name
        instances = services.setdefault(name, {})
        before = instances.pop(instance_id, None)
        self.port_keys.pop(instance_id, None)
        with contextlib.suppress(ValueError, RecursionError):
            instance = read_instance(instance_id, record or b"")
            if len(services) <= SERVICE_COUNT_MAX and sum(map(len, services.values())) < INSTANCE_COUNT_MAX:
                instances[instance_id] = instance
                if self._prefix != PREFIX.encode():
                    self.port_keys[instance_id] = msgspec.json.decode(record or b"", type=PortKey)
            else:
                self._is_incomplete = True
        if not instances:
            del services[name]
        return name if before != instances.get(instance_id) else None

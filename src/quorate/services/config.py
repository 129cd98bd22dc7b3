"""Typed configuration that every process watches. It is one JSON object, so no process sees half of a change."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable
from typing import Any, Final, Generic, TypeVar

import msgspec

from quorate.base.env import restarted
from quorate.base.payloads import UnknownFields, shape_of
from quorate.client import Database, back_off
from quorate.kernel.errors import BadPayload, Conflict, OperationError, UsageError
from quorate.services.running import RETRY_S
from quorate.services.telemetry import observe
from quorate.services.values import check_name, decode, encode_state

T = TypeVar("T")

_ATTEMPT_COUNT_MAX: Final = 20
_log = logging.getLogger(__name__)


class Config(Generic[T]):
    """The settings of an application. Iterating yields them now and after changes, until they are closed.

    Attributes:
        now: The last valid settings. Do not modify them.
        version: Their version; 0 if nothing is stored.
        error: Why they may be out of date: the cluster is away, or the stored value is invalid. Otherwise None.
        listeners: Called on the event loop when one of these has changed; they must not raise.
    """

    now: T
    _task: asyncio.Task[None]

    def __init__(self, db: Database, service: str, name: str, kind: type[T]) -> None:
        self.version = -1
        self.error: OperationError | None = None
        self.listeners: list[Callable[[], None]] = []
        self._db, self._kind = db, kind
        self._key = f"quorate:{service}:{{{check_name(name, 'the name')}}}"
        # Reads do not overlap, so an older value never replaces a newer one.
        self._reading = asyncio.Lock()

    async def start(self) -> "Config[T]":
        """Read the settings and begin to watch them."""
        await self._read()
        if self.error is not None:
            raise self.error
        self._follow()
        self._db.after_fork[self._follow] = None
        return self

    def _follow(self) -> None:
        self._reading = asyncio.Lock()
        self._task = self._db.spawn(self._watch(), f"watch {self._key}")
        self._task.add_done_callback(lambda _: self._notify())

    async def close(self) -> None:
        """Stop watching. Closing the database does so too."""
        self._db.after_fork.pop(self._follow, None)
        self._task.cancel()
        if self._task.get_loop() is asyncio.get_running_loop():  # not the parent's, after fork()
            await asyncio.wait([self._task])

    async def change(self, /, *, if_version: int | None = None, **fields: object) -> None:
        """Set some fields atomically. Raise BadPayload if they are invalid, and Conflict for another version."""
        shape = shape_of(self._kind)
        known = {field.name: field.keys[0] for field in shape.fields}
        known |= {name: field.alias or name for name, field in getattr(self._kind, "model_fields", {}).items()}
        if unknown := sorted(fields.keys() - known.keys()):
            raise UsageError(f"the fields must be among {sorted(known)}, got {unknown}")
        changes = {known[name]: encode_state(value, name, shape.part(name).kind) for name, value in fields.items()}

        def replace(stored: dict[str, bytes]) -> dict[str, bytes]:
            """Keep what other versions of the program have added inside the changed fields."""
            merged = stored | changes
            for name, value in fields.items():
                key, kind = known[name], shape.part(name).kind
                with contextlib.suppress(KeyError, BadPayload, UsageError):  # the stored field may be missing or wrong
                    old = decode(stored[key], kind, name)
                    if unknown := UnknownFields(old, written=encode_state(old, name, kind), stored=stored[key]):
                        merged[key] = unknown.add_to(value, changes[key])
            return merged

        await self._replace(replace, if_version)

    async def edit(self, modify: Callable[[dict[str, Any]], object], *, if_version: int | None = None) -> None:
        """Modify the stored JSON object, which includes the fields of other versions of the program."""

        def replace(stored: dict[str, bytes]) -> dict[str, bytes]:
            fields = {name: decode(data, Any, self._key, find_classes=False) for name, data in stored.items()}
            before = {name: encode_state(value, self._key) for name, value in fields.items()}
            modify(fields)
            after = {name: encode_state(value, self._key) for name, value in fields.items()}
            # Plain values lack time zones and the names of classes, so fields that did not change keep their bytes.
            return {name: stored[name] if data == before.get(name) else data for name, data in after.items()}

        await self._replace(replace, if_version)

    async def _replace(self, replace: Callable[[dict[str, bytes]], dict[str, bytes]], if_version: int | None) -> None:
        with observe("config.change", self._key):
            for number in range(_ATTEMPT_COUNT_MAX):
                data, version = await self._db.get_versioned(self._key)
                if if_version not in (None, version):
                    raise Conflict(f"{self._key} has version {version}, not {if_version}; nothing was changed")
                stored = decode(data or b"{}", dict[str, msgspec.Raw], self._key)
                fields = replace({name: bytes(field) for name, field in stored.items()})
                data = encode_state({name: msgspec.Raw(field) for name, field in fields.items()}, self._key)
                value = decode(data, self._kind, f"the new value of {self._key}")
                with contextlib.suppress(Conflict):
                    async with self._reading:
                        return self._accept(value, await self._db.put(self._key, data, if_version=version))
                await back_off(self._db.executor, number)
            raise Conflict(f"other clients changed {self._key} during every attempt; nothing was changed")

    async def __aiter__(self) -> AsyncIterator[T]:
        changed, version = asyncio.Event(), None
        self.listeners.append(changed.set)
        try:
            while not self._task.done():
                changed.clear()
                if version != self.version:
                    version = self.version
                    yield self.now
                await changed.wait()
        finally:
            self.listeners.remove(changed.set)

    @restarted
    async def _watch(self) -> None:
        while True:
            try:
                async with self._db.watch(self._key) as changes:
                    await self._read()
                    async for _ in changes:
                        await self._read()
            except OperationError as error:
                self._report(error)
            await asyncio.sleep(RETRY_S)

    async def _read(self) -> None:
        async with self._reading:
            data, version = await self._db.get_versioned(self._key)
            try:
                self._accept(decode(b"{}" if data is None else data, self._kind, self._key), version)
            except BadPayload as error:
                self._report(error)

    def _accept(self, value: T, version: int) -> None:
        if version != self.version or self.error is not None:
            self.now, self.version, self.error = value, version, None
            self._notify()

    def _report(self, error: OperationError) -> None:
        previous, self.error = self.error, error
        if previous is None:
            _log.warning("%s may be out of date: %s", self._key, error)
            self._notify()

    def _notify(self) -> None:
        for listener in tuple(self.listeners):
            listener()


async def config(db: Database, name: str, kind: type[T]) -> Config[T]:
    """Return watched settings of a dataclass, Struct or Pydantic model. Missing fields have their defaults."""
    return await Config(db, "config", name, kind).start()

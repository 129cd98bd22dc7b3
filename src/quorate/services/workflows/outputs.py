"""The live output of a run: a stream beside its history, which steps write and any process follows.

A hash for each step says which attempt has written last, and how many values. A write requires its version. So a
request that is repeated adds nothing, and an attempt that has been replaced cannot write among the values of the next.
"""

import asyncio
import contextlib
import re
from collections import deque
from collections.abc import AsyncGenerator
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from quorate.base.payloads import decode_for_display
from quorate.client import Transaction
from quorate.kernel.errors import Conflict, Overloaded, Stopped, TooLarge, UsageError
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.values import decode, encode
from quorate.services.workflows.history import Address
from quorate.services.workflows.records import Records

VALUE_BYTES_MAX: Final = 256 * 1024
KEPT_COUNT_MAX: Final = 100_000
UNSENT_BYTES_MAX: Final = 16 * 1024 * 1024
_BATCH_COUNT_MAX: Final = 100
_STATE_KEEP_S: Final = 7 * 86_400
_ID: Final = re.compile(r"\d{1,19}-\d{1,19}")
_JSON: Final = object()
_RESTART: Final = re.compile(r"r(\d+)")


class Output(NamedTuple):
    """A value that a step has emitted, or the notice that the step has begun again."""

    # Pass it to `follow` as `after`, to continue behind this item.
    id: str
    step: str
    # Tells the calls of one step apart. It is the same in all attempts, and after a restart.
    path: str
    attempt: int
    # If so, it has no value, and the earlier values with this path are void.
    is_reset: bool
    value: Any

    def to_json(self) -> str:
        """Return its fields as one line of JSON, for a browser. Values such as a Decimal or a date become text."""
        value = decode_for_display(encode(self.value, "a value of the output", object), "a value of the output")
        return msgspec.json.encode(self._asdict() | {"value": value}).decode()


class _Writer(NamedTuple):
    """An attempt. Later ones have a higher rank, except for a repetition after a conflict."""

    rank: tuple[int, int]
    token: str
    written_count: int


class Emitter:
    """Writes the output of one attempt. Its thread calls `emit`, and the event loop everything else."""

    def __init__(self, records: Records, run: Address, path: str, step: str, attempt: int, *, is_first: bool) -> None:
        self._records = records
        self._run = run
        plain_path = _RESTART.sub("", path)
        self._fields = ("step", step, "path", plain_path, "attempt", attempt)
        self._state_key = records.writer_key(run, plain_path)
        self._rank = (max(map(int, _RESTART.findall(path)), default=0), attempt)
        self._may_replace_values = not is_first or plain_path != path
        self._loop = asyncio.get_running_loop()
        self._unsent: deque[bytes] = deque()
        # Each has one writer: the step, and the event loop.
        self._emitted_bytes = self._sent_bytes = 0
        self._sent_count = 0
        self._token = ""
        self._task: asyncio.Task[None] | None = None
        self._is_closed = False

    def emit(self, value: object) -> None:
        """See `Attempt.emit`."""
        data = encode(value, "a value of the output", object)
        if len(data) > VALUE_BYTES_MAX:
            raise TooLarge(f"a value of the output may have {VALUE_BYTES_MAX:,} bytes as JSON, got {len(data):,}")
        if self._emitted_bytes + len(data) - self._sent_bytes > UNSENT_BYTES_MAX:
            raise Overloaded(f"{UNSENT_BYTES_MAX:,} bytes of output wait for the cluster; this value was not added")
        if not self._is_closed:
            self._emitted_bytes += len(data)
            self._unsent.append(data)
            self._loop.call_soon_threadsafe(self._send_soon)

    async def flush(self, *, is_complete: bool) -> None:
        """Wait until all values are stored. If they are the complete output, they replace that of earlier attempts."""
        self._send_soon()
        if self._task is not None:
            await self._task
        elif is_complete and self._may_replace_values:
            await self._write([])

    def close(self) -> None:
        """Store no more values."""
        self._is_closed = True
        if self._task is not None and not self._task.cancel() and not self._task.cancelled():
            self._task.exception()  # the attempt has ended for another reason

    def _send_soon(self) -> None:
        is_idle = self._task is None or (
            self._task.done() and not self._task.cancelled() and not self._task.exception()
        )
        if self._unsent and is_idle and not self._is_closed:
            self._task = asyncio.create_task(self._send(), name="store the output of a step")

    async def _send(self) -> None:
        while self._unsent:
            batch = [self._unsent.popleft()]
            size_bytes = len(batch[0])
            while self._unsent and len(batch) < _BATCH_COUNT_MAX and size_bytes < VALUE_BYTES_MAX:
                batch.append(self._unsent.popleft())
                size_bytes += len(batch[-1])
            await self._write(batch)
            self._sent_count += len(batch)
            self._sent_bytes += size_bytes

    async def _write(self, batch: list[bytes]) -> None:
        self._token = self._token or f"{self._records.db.executor.rng.getrandbits(64):x}"
        while True:
            try:
                async with self._records.db.transaction() as tx:
                    await self._fill(tx, batch)
            except Conflict:
                continue
            except OUTAGES:
                await asyncio.sleep(RETRY_S)
            else:
                return

    async def _fill(self, tx: Transaction, batch: list[bytes]) -> None:
        records, own = self._records, _Writer(self._rank, self._token, self._sent_count + len(batch))
        [version] = await records.read(b"QUORATE.VERSIONS", self._state_key)
        stored = await records.read(b"HGET", self._state_key, b"writer") if version > 0 else None
        last = None if stored is None else msgspec.json.decode(stored, type=_Writer)
        is_continued = last is not None and last.token == own.token
        if last == own or (last is None and not batch) or (last is not None and last.rank > own.rank):
            return
        if not is_continued:
            info = await records.info(self._run.id, tx)
            if info is None or info.address != self._run or info.has_ended:  # nothing would remove the output
                return
        tx.expect(self._state_key, max(0, version))
        values = [("reset", 1)] * (last is not None and not is_continued) + [("value", data) for data in batch]
        for value in values:
            tx.execute(
                "XADD", records.key(self._run.id, "output"), "MAXLEN", KEPT_COUNT_MAX, "*", *self._fields, *value
            )
        tx.execute("HSET", self._state_key, "writer", msgspec.json.encode(own))
        tx.execute("EXPIRE", self._state_key, _STATE_KEEP_S)


def _to_output(entry: Any, kind: Any) -> Output:
    entry_id, words = entry
    fields = dict(zip(islice(words, 0, None, 2), islice(words, 1, None, 2), strict=True))
    data = fields.get(b"value")
    value = data if data is None or kind is _JSON else decode(data, kind, "a value of the output")
    names = (entry_id.decode(), fields[b"step"].decode(), fields[b"path"].decode())
    return Output(*names, int(fields[b"attempt"]), data is None, value)


async def latest_output(records: Records, run_id: str, count: int) -> list[Output]:
    """Return the last items, oldest first. Their values are JSON."""
    entries = await records.read(b"XREVRANGE", records.key(run_id, "output"), b"+", b"-", b"COUNT", count)
    return [_to_output(entry, _JSON) for entry in reversed(entries)]


async def follow(records: Records, run: Address, after: str | None, kind: Any) -> AsyncGenerator[Output, None]:
    """See `Run.follow`."""
    if after and not (isinstance(after, str) and _ID.fullmatch(after)):
        raise UsageError(f"after must be the id of an earlier item, got {after!r}")
    db, key, state = records.db, records.key(run.id, "output"), records.key(run.id, "run")
    while not db.is_closed:
        with contextlib.suppress(*OUTAGES):
            async with db.watch(state.removesuffix(b"run")) as changes:
                revision = 0
                while True:
                    info = await records.info(run.id)  # first: no value follows the end of the run
                    if info is None or info.address != run:
                        return
                    start = b"(" + after.encode() if after else b"-"
                    entries = await records.read(b"XRANGE", key, start, b"+", b"COUNT", _BATCH_COUNT_MAX)
                    for entry in entries:
                        yield (item := _to_output(entry, kind))
                        after = item.id
                    if len(entries) == _BATCH_COUNT_MAX:
                        continue
                    if info.has_ended:
                        return
                    with db.result_wait():
                        while (change := await anext(changes)).key not in {key, state} or change.revision <= revision:
                            pass
                    revision = change.revision
        await asyncio.sleep(RETRY_S)
    raise Stopped(f"the database was closed; run {run.id!r} of {run.workflow!r} continues")

"""The trail: the security events of one node, in files whose changes can be detected.

A line is `MAC JSON`. The MAC is HMAC-SHA256 of the JSON, which contains the MAC of the line before and the oldest file
that is kept. So only the removal of the newest lines is not evident from the files; that needs an exported head.

Source: Schneier & Kelsey 1999, without their evolving key.
"""

import asyncio
import hmac
import logging
from collections import Counter, deque
from collections.abc import Iterable
from contextlib import closing, suppress
from typing import Final, NamedTuple

import msgspec

from quorate.base.env import Env, File
from quorate.kernel import MILLISECOND, seconds
from quorate.kernel.errors import Corrupt, DiskError, QuorateError

log = logging.getLogger("quorate.access")

FILE_BYTES_MAX: Final = 8 << 20
FILE_COUNT_MAX: Final = 32
FREQUENT_COUNT_MAX: Final = 30
"""Different frequent events of one kind per minute. Others are counted, so that a flood does not displace history."""
_WAITING_COUNT_MAX: Final = 1_000
_DETAIL_CHARACTERS_MAX: Final = 16_384
_PREFIX: Final = "trail/"


class _Event(NamedTuple):
    time_ms: int
    name: str
    user: str
    address: str
    detail: str


class _Record(msgspec.Struct):
    number: int
    time_ms: int
    node: int
    event: str
    user: str
    address: str
    detail: str
    # Events that could not be written since the start of the node.
    lost_count: int
    # The number of the first record that is kept, which is also the name of its file.
    first: int
    previous: str


def _mac(key: bytes, body: bytes) -> bytes:
    return hmac.new(key, body, "sha256").hexdigest().encode()


def _read(key: bytes, line: bytes) -> tuple[str, _Record] | None:
    mac, _, body = line.partition(b" ")
    is_intact = hmac.compare_digest(mac, _mac(key, body))
    return (mac.decode(), msgspec.json.decode(body, type=_Record)) if is_intact else None


class Trail:
    """Appends to the trail of a node. It never stops the node: events that cannot be written are counted."""

    def __init__(self, env: Env, key: bytes) -> None:
        self._env, self._key = env, key
        self.lost_count = 0
        self._number, self._mac, self._first, self._offset = 0, "", 1, 0
        self._seen: dict[str, set[tuple[str, str, str]]] = {}
        self._omitted: Counter[str] = Counter()
        # Frequent events that wait for the disk, with their times; and the task that writes them.
        self._waiting: deque[_Event] = deque()
        self._writer: asyncio.Task[None] | None = None
        self._unsynced: File | None = None
        stems = (name.removeprefix(_PREFIX) for name in env.disk.names(_PREFIX))
        self._files = [int(stem) for stem in stems if stem.isdigit() and len(stem) == 12]
        try:
            self._recover()
        except DiskError as cause:
            log.error("the trail continues in a new file: %s", cause)
            self._number, self._offset = max(self._files, default=0) + FILE_BYTES_MAX, FILE_BYTES_MAX

    def _recover(self) -> None:
        while self._files and not self._offset:
            with closing(self._env.disk.open(_name(self._files[-1]))) as file:
                data = file.read(0, file.size_bytes())
            self._offset = data.rfind(b"\n") + 1  # a crash may have torn the last line
            if not self._offset:
                self._env.disk.remove(_name(self._files.pop()))
            elif last := _read(self._key, data[: self._offset - 1].rpartition(b"\n")[2]):
                self._mac, self._number, self._first = last[0], last[1].number, last[1].first
            else:
                log.error("the last line of the trail is damaged, or was written with another trail_key")
                self._number = self._files[-1] + data.count(b"\n") - 1

    @property
    def head(self) -> str:
        """The number and MAC of the newest record, which is on disk."""
        self._write_waiting()
        return f"{self._number}:{self._mac}"

    def append(self, event: str, user: str, address: str, detail: str = "", *, is_frequent: bool = False) -> None:
        """Write and sync a record.

        Events that any client can cause are frequent. They are limited (see FREQUENT_COUNT_MAX), and synced in the
        background, so that logins do not block a node with a slow disk.
        """
        if is_frequent:
            if not self._seen:
                self._timer = self._env.clock.call_after(seconds(60), self._end_minute)
            seen = self._seen.setdefault(event, set())
            if (user, address, detail) in seen or len(seen) >= FREQUENT_COUNT_MAX:
                self._omitted[event] += 1
                return
            seen.add((user, address, detail))
        self._add(event, user, address, detail[:_DETAIL_CHARACTERS_MAX])
        self._start_writer() if is_frequent else self._write_waiting()

    def flush(self) -> None:
        """Write all events, and how many frequent ones were omitted."""
        self._add_omitted()
        self._write_waiting()

    async def close(self) -> None:
        """Flush, and wait for the sync in progress."""
        self.flush()
        if self._writer is not None:
            await asyncio.wait([self._writer])

    def _add(self, name: str, user: str, address: str, detail: str) -> None:
        self._waiting.append(_Event(self._env.clock.wall_ns() // MILLISECOND, name, user, address, detail))
        if len(self._waiting) > _WAITING_COUNT_MAX:
            self._lose(self._waiting.popleft(), "the disk is too slow")

    def _add_omitted(self) -> None:
        if self._seen:
            self._timer.cancel()
        for event, count in self._omitted.items():
            self._add("omitted", "", "", f"{event}: {count}")
        self._seen.clear()
        self._omitted.clear()

    def _end_minute(self) -> None:
        self._add_omitted()
        self._start_writer()

    def _start_writer(self) -> None:
        if self._writer is None or self._writer.done():
            self._writer = self._env.background.spawn(self._write_in_background(), "write the trail")

    async def _write_in_background(self) -> None:
        while self._waiting:
            event = self._waiting.popleft()
            try:
                self._write(event, is_synced=False)
                with closing(self._env.disk.open(_name(self._files[-1]))) as self._unsynced:
                    await self._unsynced.sync()
            except (QuorateError, OSError) as cause:
                self._lose(event, cause)
            finally:
                self._unsynced = None

    def _write_waiting(self) -> None:
        # A crash may tear only the last line, so each one is durable before the next is written.
        if self._unsynced is not None:
            with suppress(QuorateError):
                self._unsynced.sync_now()
        while self._waiting:
            event = self._waiting.popleft()
            try:
                self._write(event)
            except (QuorateError, OSError) as cause:
                self._lose(event, cause)

    def _lose(self, event: _Event, cause: object) -> None:
        self.lost_count += 1
        log.warning("cannot write to the trail (%s): %s by %r from %s", cause, event.name, event.user, event.address)

    def _write(self, event: _Event, *, is_synced: bool = True) -> None:
        env, number = self._env, self._number + 1
        if not self._files or self._offset >= FILE_BYTES_MAX:
            self._files.append(number)
            self._offset = 0
        first = self._files[-FILE_COUNT_MAX] if len(self._files) > FILE_COUNT_MAX else self._first
        record = _Record(number, event.time_ms, env.node, *event[1:], self.lost_count, first, self._mac)
        body = msgspec.json.encode(record)
        mac = _mac(self._key, body)
        with closing(env.disk.open(_name(self._files[-1]), create=True)) as file:
            offset = min(self._offset, file.size_bytes())
            file.truncate(offset)
            file.write(offset, b"%b %b\n" % (mac, body))
            if is_synced or not offset:
                file.sync_now()
            if not offset:
                env.disk.sync_names()
            self._number, self._mac, self._first, self._offset = number, mac.decode(), first, file.size_bytes()
        while len(self._files) > FILE_COUNT_MAX:
            env.disk.remove(_name(self._files.pop(0)))


def _name(first: int) -> str:
    return f"{_PREFIX}{first:012d}"


def verify_trail(files: Iterable[tuple[str, bytes]], key: bytes, head: str = "") -> tuple[int, str]:
    """Return the number of records and the newest head, given the names and contents of files in order.

    Raises:
        Corrupt: Records were changed, reordered or removed, or `head` is not among them.
    """
    count, mac, last, has_head = 0, "", None, not head
    for name, data in files:
        for place, line in enumerate(data.split(b"\n")[:-1], 1):
            found = _read(key, line)
            if found is None:
                raise Corrupt(f"{name}, line {place}: the record was changed, or the key is wrong")
            if count and found[1].previous != mac:
                raise Corrupt(f"{name}, line {place}: records before this one were removed or reordered")
            count, (mac, last) = count + 1, found
            has_head = has_head or head == f"{last.number}:{mac}"
    if last is None or last.number - count >= last.first:
        raise Corrupt("the oldest records are missing")
    if not has_head:
        raise Corrupt(f"the head is not among records {last.number - count + 1} to {last.number} of node {last.node}")
    return count, f"{last.number}:{mac}"

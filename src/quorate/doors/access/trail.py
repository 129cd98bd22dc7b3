"""The trail: the security events of one node, in files whose changes can be detected.

A line is `MAC JSON`. The MAC is HMAC-SHA256 of the JSON, which contains the MAC of the line before and the oldest file
that is kept. So only the removal of the newest lines is not evident from the files; that needs an exported head.

Source: Schneier & Kelsey 1999, without their evolving key.
"""

import hmac
import logging
from collections import Counter
from collections.abc import Iterable
from contextlib import closing
from typing import Final

import msgspec

from quorate.env import Env
from quorate.kernel import MILLISECOND, seconds
from quorate.kernel.errors import Corrupt, QuorateError

log = logging.getLogger("quorate.access")

FILE_BYTES_MAX: Final = 8 << 20
FILE_COUNT_MAX: Final = 32
FREQUENT_COUNT_MAX: Final = 30
"""Different frequent events of one kind per minute. Others are counted, so that a flood does not displace history."""
_DETAIL_CHARACTERS_MAX: Final = 16_384
_PREFIX: Final = "trail/"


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
        stems = (name.removeprefix(_PREFIX) for name in env.disk.names(_PREFIX))
        self._files = [int(stem) for stem in stems if stem.isdigit() and len(stem) == 12]
        self._recover()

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
        return f"{self._number}:{self._mac}"

    def append(self, event: str, user: str, address: str, detail: str = "", *, is_frequent: bool = False) -> None:
        """Write and sync a record. Events that any client can cause are frequent; see FREQUENT_COUNT_MAX."""
        if is_frequent:
            if not self._seen:
                self._timer = self._env.clock.call_after(seconds(60), self.flush)
            seen = self._seen.setdefault(event, set())
            if (user, address, detail) in seen or len(seen) >= FREQUENT_COUNT_MAX:
                self._omitted[event] += 1
                return
            seen.add((user, address, detail))
        try:
            self._write(event, user, address, detail[:_DETAIL_CHARACTERS_MAX])
        except (QuorateError, OSError) as cause:
            self.lost_count += 1
            log.warning("cannot write to the trail (%s): %s by %r from %s", cause, event, user, address)

    def flush(self) -> None:
        """Record how many frequent events were omitted."""
        if self._seen:
            self._timer.cancel()
        for event, count in self._omitted.items():
            self.append("omitted", "", "", f"{event}: {count}")
        self._seen.clear()
        self._omitted.clear()

    def _write(self, event: str, user: str, address: str, detail: str) -> None:
        env, number = self._env, self._number + 1
        if not self._files or self._offset >= FILE_BYTES_MAX:
            self._files.append(number)
            self._offset = 0
        first = self._files[-FILE_COUNT_MAX] if len(self._files) > FILE_COUNT_MAX else self._first
        time_ms = env.clock.wall_ns() // MILLISECOND
        record = _Record(number, time_ms, env.node, event, user, address, detail, self.lost_count, first, self._mac)
        body = msgspec.json.encode(record)
        mac = _mac(self._key, body)
        with closing(env.disk.open(_name(self._files[-1]), create=True)) as file:
            offset = min(self._offset, file.size_bytes())
            file.truncate(offset)
            file.write(offset, b"%b %b\n" % (mac, body))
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

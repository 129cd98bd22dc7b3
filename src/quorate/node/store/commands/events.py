"""The event streams of the Python API (`services/streams`).

A log is a series of segments, and each segment is a Redis stream under a key of its own. So a checkpoint writes only
the newest segment, old ones need no memory, and retention is the expiry of keys. After the prefix of a stream:

    layout              the number of partitions, and whether events are kept forever; set by the first command
    end:PARTITION:      the position of the partition's last event; positions are 1, 2, 3 …
    log:PARTITION:open  the newest segment; in older ones, their last position takes the place of `open`
    key:LENGTH:KEY:…    if events are kept forever: a second log with the events of one key
    id:ID               the reply to the append with this id

`event_holds.py` keeps the events that a group has not handled.
"""

from itertools import islice
from typing import Final
from zlib import crc32

from quorate.base.common.keys import prefix_end
from quorate.base.common.numbers import integer
from quorate.base.common.reply import CommandError, Reply
from quorate.base.datatypes.streams import Stream, encode_fields
from quorate.base.datatypes.values import Entry
from quorate.node.store.command import family
from quorate.node.store.commands.arguments import ONE, check_key, check_size
from quorate.node.store.commands.event_holds import HOLDS_FORMAT, OPEN, Holds, time_of
from quorate.node.store.commands.stream_arguments import SEARCHED, rows
from quorate.node.store.state.ordered_keys import keys_in_order
from quorate.node.store.state.space import Space, Store

command = family("service")

_SEGMENT_BYTES: Final = 256 * 1024
# A segment accepts events for this fraction of the retention, so an event is removed at most this much too late.
_SEGMENTS_PER_RETENTION: Final = 8
_PAGE_COUNT: Final = 256
_SPAN_MS_MAX: Final = 1 << 50


def _span_ms(text: bytes) -> int:
    return min(integer(text, minimum=0), _SPAN_MS_MAX)


def _layout(space: Space, prefix: bytes, default: bytes) -> tuple[int, bool]:
    count, _, retention = (space.value(prefix + b"layout", bytes) or default).partition(b" ")
    return integer(count, minimum=1), retention == b"forever"


def _end(space: Space, prefix: bytes, partition: int) -> int:
    return integer(space.value(prefix + b"end:%d:" % partition, bytes) or b"0", minimum=0)


def _key_log(prefix: bytes, key: bytes) -> bytes:
    return prefix + b"key:%d:%b:" % (len(key), key)


def _is_finished(entry: Entry[Stream], keep_ms: int, store: Store, holds: Holds | None) -> bool:
    """Return whether the open segment is full, or does not fit the retention of new events."""
    if entry.value.size_bytes >= _SEGMENT_BYTES:
        return True
    if entry.expires_ms:
        return bool(holds) or entry.expires_ms < store.time_ms + keep_ms
    if holds is None:
        return False
    return not holds or time_of(entry.value, 0) < store.date_ms - keep_ms // _SEGMENTS_PER_RETENTION


def _extend(space: Space, log: bytes, first: int, events: list[bytes], keep_ms: int, holds: Holds | None) -> None:
    """Append to the open segment, or to a new one."""
    entry = space.find_as(log + OPEN, Stream)
    if entry is not None and _is_finished(entry, keep_ms, space.store, holds):
        space.remove(log + OPEN)
        space.put(log + b"%020d" % entry.value.last_id[0], entry.value, entry.expires_ms)
        if holds is not None:
            holds.on_closed(entry.value.size_bytes)
        entry = None
    if entry is None:
        expires_ms = space.store.time_ms + keep_ms + keep_ms // _SEGMENTS_PER_RETENTION
        space.put(log + OPEN, Stream(), expires_ms if keep_ms and not holds else 0)
    segment = space.mutable(log + OPEN, Stream)
    for position, data in enumerate(events, first):
        segment.add((position, 0), data)
    space.save(log + OPEN, segment, may_page=False)


@command(
    "QUORATE.EAPPEND prefix layout keep-ms keep-id-ms key id expected trace payload …: returns the last position",
    -10,
    "write denyoom",
    ONE,
)
def _append(space: Space, args: list[bytes]) -> Reply:
    """An empty key, id or expected position means that there is none."""
    _, prefix, layout, keep, keep_id, key, name, expected, trace, *payloads = args
    store, keep_ms, keep_id_ms = space.store, _span_ms(keep), _span_ms(keep_id)
    check_key(space, _key_log(prefix, key + name) + bytes(40))
    check_size(space, sum(map(len, payloads)) + len(payloads) * len(key + name + trace))
    store.spend(SEARCHED * (len(payloads) - 1))
    if name and (earlier := space.value(prefix + b"id:" + name, bytes)):
        return integer(earlier)
    partition_count, is_forever = _layout(space, prefix, layout)
    partition = crc32(key) % partition_count if key else store.stream().below(partition_count)
    logs = [prefix + b"log:%d:" % partition, *([_key_log(prefix, key)] if key and is_forever else [])]
    lasts = [space.value(log + OPEN, Stream).last_id[0] for log in logs]
    if expected and integer(expected) != lasts[-1]:
        raise CommandError("CONFLICT", f"the key is at position {lasts[-1]}, not {int(expected)}; nothing was appended")
    holds = None
    if keep_ms and not is_forever and store.format >= HOLDS_FORMAT:
        holds = Holds(space, prefix, partition, keep_ms)
        holds.check_room(partition_count)
    end = max(_end(space, prefix, partition), *lasts)
    last = integer(b"%d" % (end + len(payloads)))
    about = [b"time", b"%d" % store.date_ms, b"key", key, b"id", name, b"trace", trace]
    events = [encode_fields([*about, b"payload", payload]) for payload in payloads]
    for log in logs:
        _extend(space, log, end + 1, events, 0 if is_forever else keep_ms, holds)
    if space.find(prefix + b"layout") is None:
        space.put(prefix + b"layout", layout)
    if name:
        space.put(prefix + b"id:" + name, b"%d" % last, store.time_ms + keep_id_ms)
    space.put(prefix + b"end:%d:" % partition, b"%d" % last)
    return last


@command(
    "QUORATE.EREAD prefix partition key position: returns the partition, its end, and some events after the position",
    5,
    "readonly",
    ONE,
)
def _read(space: Space, args: list[bytes]) -> Reply:
    """A key that is not empty selects its own log if it has one, else its partition."""
    prefix, key, first = args[1], args[3], integer(args[4], minimum=0) + 1
    check_key(space, _key_log(prefix, key) + bytes(40))
    partition_count, is_forever = _layout(space, prefix, b"1")
    partition = crc32(key) % partition_count if key else integer(args[2])
    log = _key_log(prefix, key) if key and is_forever else prefix + b"log:%d:" % partition
    segment = space.value(log + OPEN, Stream)
    end = segment.last_id[0] or _end(space, prefix, partition)
    if not 0 < segment.first_id[0] <= first:
        names = keys_in_order(space, log + b"%020d" % first, prefix_end(log))
        segment = space.value(next(names, log + OPEN), Stream)
    return [partition, end, rows(space, islice(segment.between((first, 0)), _PAGE_COUNT))]

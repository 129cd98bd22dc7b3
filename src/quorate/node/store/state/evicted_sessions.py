"""The clients whose sessions were evicted, so that a session can begin with request 1 without being opened.

Some clients do not open their sessions. Request 1 of an unknown client is then either new, or the retry of a request
that was applied before its session was evicted. From format 3 on, the store tells them apart: it records evicted
clients in buckets of a fixed size in the system database, about a million in all. A full bucket drops its oldest
client. If that may have happened within the last hour, the request is refused, because it may be a retry. So request 1
could be applied twice only if it is retried both an hour and about a million sessions later.
"""

import struct
from typing import Final
from zlib import crc32

from quorate.node.store.state.space import Store

BUCKET_COUNT: Final = 8_192
BUCKET_CLIENT_COUNT: Final = 128
RETRY_SPAN_S: Final = 3_600
# A client, and the log time of its eviction in seconds. A bucket is a sequence of these, oldest first.
_RECORD: Final = struct.Struct(">QI")


def _key_of(client: int) -> bytes:
    return b"evicted:%d" % (crc32(b"%d" % client) % BUCKET_COUNT)


def _now_s(store: Store) -> int:
    return min(store.time_ms // 1_000, (1 << 32) - 1)


def note_evicted(store: Store, client: int) -> None:
    """Record that the session of a client was evicted."""
    if store.format < 3:
        return
    table, key = store.system_space, _key_of(client)
    bucket = table.value(key, bytes) + _RECORD.pack(client % (1 << 64), _now_s(store))
    table.put(key, bucket[-BUCKET_CLIENT_COUNT * _RECORD.size :])
    store.is_changed = False
    store.revision += 1


def may_begin(store: Store, client: int) -> bool:
    """Return whether request 1 of a client without a session is new."""
    if store.format < 3:
        return False
    records = list(_RECORD.iter_unpack(store.system_space.value(_key_of(client), bytes)))
    if len(records) == BUCKET_CLIENT_COUNT and 0 <= _now_s(store) - records[0][1] < RETRY_SPAN_S:
        return False
    return all(evicted != client % (1 << 64) for evicted, _ in records)

"""Values in the encodings of RDB that the installed Redis does not write, built from the description of the format."""

import struct

from quorate.node.store.rdb import ConsumerRecord, EntryRecord, GroupRecord, IdsRecord, PendingRecord
from quorate.node.store.rdb import encode_string as string
from quorate.node.store.rdb.packed import write_listpack


def ziplist(*items):
    body = b"".join(b"\0" + item for item in items)
    return string(struct.pack("<IIH", len(body) + 11, 0, len(items)) + body + b"\xff")


def listpack(*items):
    return string(write_listpack(items))


ID, TIME = struct.pack(">QQ", 5, 1), struct.pack("<q", 900)
ENTRIES = b"\1" + string(ID) + listpack(1, 1, 1, b"f", 0, 2, 0, 0, b"v", 4, 3, 0, 1, b"deleted", 4) + b"\1\5\2"
COUNTERS, PENDING = b"\5\1\5\2\2", b"\1" + ID + TIME + b"\3\1\1c" + TIME
GROUP = [ConsumerRecord(b"g", b"c", 900), PendingRecord(b"g", b"c", (5, 1), 900, 3)]
ENTRY = EntryRecord((5, 1), [b"f", b"v"])
STREAM = [ENTRY, IdsRecord((5, 2), (5, 2), 2), GroupRecord(b"g", (5, 1), 1), *GROUP]
STREAM_3 = ENTRIES + COUNTERS + b"\1\1g\5\1\1" + PENDING + TIME + b"\1" + ID
NO_PRODUCERS = b"\x09\x09\0\0\0"

# Name → the type and value, and its elements.
VALUES = {
    "compressed": (b"\0\xc3\5\x0a\0a\xe0\0\0", [b"a" * 10]),
    "counter": (b"\0" + string(b"HYLL\1" + bytes(11) + b"\x80\x7f\xfe"), [b"HYLL\1" + bytes(11) + b"\x80\x7f\xfe"]),
    "scores as text": (b"\3\2\1a\x031.5\1b\xff", [(b"a", 1.5), (b"b", float("-inf"))]),
    "zipmap": (b"\x09" + string(b"\1\1f\1\2v??\xff"), [(b"f", b"v")]),
    "ziplist": (
        b"\x0a" + ziplist(b"\1a", b"\x40\2bc", b"\x80\0\0\0\1d", b"\xf3", b"\xfe\xff", b"\xf0\0\0\x80", b"\xc0\0\1"),
        [b"a", b"bc", b"d", b"2", b"-1", b"-8388608", b"256"],
    ),
    "intset": (b"\x0b" + string(struct.pack("<IIq", 8, 1, -5)), [b"-5"]),
    "sorted ziplist": (b"\x0c" + ziplist(b"\1a", b"\xf2"), [(b"a", 1.0)]),
    "hash ziplist": (b"\x0d" + ziplist(b"\1f", b"\1v"), [(b"f", b"v")]),
    "ziplists": (b"\x0e\2" + ziplist(b"\1a") + ziplist(b"\1b"), [b"a", b"b"]),
    "plain node": (b"\x12\2\1\1a\2" + listpack(b"b"), [b"a", b"b"]),
    "set listpack": (b"\x14" + listpack(b"a", -7), [b"a", b"-7"]),
    "fields that do not expire": (b"\x19" + TIME + listpack(b"f", b"v", 0), [(b"f", b"v")]),
    "stream of Redis 5": (
        b"\x0f" + ENTRIES + b"\1\1g\5\1" + PENDING + b"\1" + ID,
        [ENTRY, IdsRecord((5, 2), (0, 0), 1), GroupRecord(b"g", (5, 1), None), *GROUP],
    ),
    "stream of Redis 7.2": (b"\x15" + STREAM_3, STREAM),
    "stream of Redis 8.6": (b"\x1a" + STREAM_3 + NO_PRODUCERS, STREAM),
    "stream of Redis 8.8": (b"\x1b" + STREAM_3 + b"\0" + NO_PRODUCERS, STREAM),
}
# A word of the reason → the type and value.
REFUSED = {
    "module": b"\7\x81" + bytes(8) + b"\2\1\5\1x\4" + bytes(8) + b"\0",
    "HPERSIST": b"\x18" + TIME + b"\2\0\1f\1v\1\1g\1v",
    "expire": b"\x19" + TIME + listpack(b"f", b"v", 900),
    "array": b"\x1c\2\1\0\0\3\1x\1\1" + bytes(8),
    "IDMP": b"\x1a" + STREAM_3 + b"\x09\x09\1\1p\1\1i\5\1\0\0",
    "XNACK": b"\x1b" + ENTRIES + COUNTERS + b"\1\1g\5\1\1\1" + ID + TIME + b"\1\0\1" + ID + NO_PRODUCERS,
}
_ALL = REFUSED | {name: data for name, (data, _) in VALUES.items()}
RDB_FILE = b"".join(
    [
        b"REDIS0014\xfa\1a\1b\xf5\1f\xf4\1\1\1\xfe\2\xfb\1\1\xfd\xff\xff\xff\x7f\xf8\1\xf9\1",
        *(data[:1] + string(name.encode()) + data[1:] for name, data in _ALL.items()),
        b"\xff" + bytes(8),
    ]
)
JSON_LINES = b"""{"type":"export","version":1}
{"type":"string","db":1,"key":{"base64":"/w=="},"expires_ms":5,"value":"v"}
{"type":"zset","keyspace":"k","key":"z","value":[["a",1.5]],"more":true}
{"type":"zset","keyspace":"k","key":"z","value":{"b":"inf"}}
{"type":"stream","key":"s","value":[{"record":"entry","id":"1-0","fields":["f","v"]},{"record":"group","name":"g","last_id":"0-0","read_count":null}]}
{"type":"etcd","key":"e","lease":"1f","lease_ttl_s":5,"value":""}
{"type":"end"}
"""

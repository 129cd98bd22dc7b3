"""DUMP and RESTORE. A payload is a value in RDB format, then the version of that format and a checksum."""

from io import BytesIO
from typing import Any, Final

from quorate.base.common.limits import ARGUMENT_BYTES_MAX, BYTES_PER_ELEMENT, ORDERED
from quorate.base.common.numbers import INT_MAX, integer, syntax_error
from quorate.base.common.reply import OK, CommandError, Reply
from quorate.node.store import rdb
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE
from quorate.node.store.commands.pieces import build, cost_of, element_count, elements_of, kind_of, put_built
from quorate.node.store.rdb.source import Source
from quorate.node.store.rdb.value_reader import VALKEY_VERSION_MIN, read_value
from quorate.node.store.rdb.writer import VERSION
from quorate.node.store.state.space import Space

command = family("keyspace", Where.ORDERED)

_FOOTER_BYTES: Final = 10
# Those of Redis up to 8.8 and Valkey up to 9.1. A log must replay alike, so more of them need a new cluster format.
_VERSIONS: Final = (*range(15), VALKEY_VERSION_MIN)
# The cost of reading one length, string or packed item.
_PARSED: Final = 4


@command("DUMP key: returns the value in the format of Redis 7.0", 2, "readonly", ONE, since=3)
def _dump(space: Space, args: list[bytes]) -> Reply:
    entry = space.find(args[1])
    if entry is None:
        return None
    kind, count, elements, size_bytes = kind_of(entry.value), element_count(entry.value), [], 0
    space.store.spend((4 * ORDERED if kind == "stream" else ORDERED) * count)
    for element in elements_of(space, entry.value, 0, count):
        space.store.spend(_PARSED * cost_of(element))
        if (size_bytes := size_bytes + rdb.element_bytes(element)) > ARGUMENT_BYTES_MAX:
            raise CommandError(
                "TOOLARGE", f"payload would be larger than {ARGUMENT_BYTES_MAX} bytes; use quorate export"
            )
        elements.append(element)
    encoder = rdb.Encoder(kind)
    body = encoder.add(elements) + encoder.finish()
    payload = b"".join([rdb.TYPES[kind], encoder.prefix(), body, VERSION.to_bytes(2, "little")])
    return payload + rdb.crc64(payload).to_bytes(8, "little")


def _options(options: list[bytes]) -> list[bytes]:
    """Return the names of the options of RESTORE. The values of IDLETIME and FREQ are checked and not used."""
    names, words = dict[bytes, None](), iter(options)
    for word in map(bytes.upper, words):
        if word in (b"IDLETIME", b"FREQ") and (b"FREQ" if word == b"IDLETIME" else b"IDLETIME") not in names:
            if (text := next(words, None)) is None:
                raise syntax_error()
            if word == b"IDLETIME" and integer(text) < 0:
                raise CommandError("ERR", "Invalid IDLETIME value, must be >= 0")
            if word == b"FREQ" and not 0 <= integer(text) <= 255:
                raise CommandError("ERR", "Invalid FREQ value, must be >= 0 and <= 255")
        elif word not in (b"REPLACE", b"ABSTTL"):
            raise syntax_error()
        names[word] = None
    return list(names)


def _value_in(space: Space, payload: bytes) -> Any:
    store, version = space.store, int.from_bytes(payload[-_FOOTER_BYTES:-8], "little")
    store.spend(len(payload) // BYTES_PER_ELEMENT)
    checksum = rdb.crc64(memoryview(payload)[:-8]).to_bytes(8, "little")
    if len(payload) < _FOOTER_BYTES or version not in _VERSIONS or payload[-8:] != checksum:
        raise CommandError("ERR", "DUMP payload version or checksum are wrong")

    def spend(size_bytes: int) -> None:
        store.spend(_PARSED + size_bytes // BYTES_PER_ELEMENT)

    body = BytesIO(payload[:-_FOOTER_BYTES])
    source, elements, size_bytes = Source(body.read, spend), [], 0
    try:
        kind, found = read_value(source, source.take(1)[0], version)
        for element in found:
            if isinstance(element, rdb.Unsupported):
                raise CommandError("ERR", f"the value cannot be restored: {element.reason}")
            elements.append(element)
            size_bytes += rdb.element_bytes(element)
        store.spend_created(size_bytes - len(payload))  # by compression, and by fields that entries share
        if body.read(1):
            raise rdb.BadFormat("has bytes after its value")
        return build(space, kind, elements)
    except rdb.BadFormat as cause:
        raise CommandError("ERR", "Bad data format") from cause


@command(
    "RESTORE key ttl-ms payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    -4,
    "write denyoom",
    ONE,
    since=3,
    classes="keyspace dangerous",
)
def _restore(space: Space, args: list[bytes]) -> Reply:
    store, key, options = space.store, args[1], _options(args[4:])
    if b"REPLACE" not in options and space.find(key) is not None:
        raise CommandError("BUSYKEY", "Target key name already exists.")
    if (expires_ms := integer(args[2])) < 0:
        raise CommandError("ERR", "Invalid TTL value, must be >= 0")
    value = _value_in(space, args[3])
    if expires_ms and b"ABSTTL" in options:
        expires_ms = store.log_time.to_expiry(expires_ms, store.time_ms)
    elif expires_ms and (expires_ms := expires_ms + store.horizon_ms) > INT_MAX:
        raise CommandError("ERR", "invalid expire time in 'restore' command")
    if 0 < expires_ms <= store.horizon_ms:
        space.delete(key)
    else:
        put_built(space, key, value, expires_ms)
    return OK

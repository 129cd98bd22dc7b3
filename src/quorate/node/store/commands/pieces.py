"""Reading and writing a value of any type as elements (`rdb/elements.py`), for `quorate import` and `export`.

A piece is a run of elements that is small enough for one request. A position counts the elements before it.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from math import isnan
from typing import Any, Final, cast

import msgspec

from quorate.base.common.limits import BYTES_PER_ELEMENT, LOOKED_UP, ORDERED
from quorate.base.common.numbers import integer, syntax_error
from quorate.base.common.reply import CommandError, Reply
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.names import PagedHash, PagedSet
from quorate.base.datatypes.pages.sorted_sets import PagedSortedSet
from quorate.base.datatypes.pages.streams import PagedGroup, PagedStream
from quorate.base.datatypes.pages.unranked import UnrankedSet
from quorate.base.datatypes.streams import ID_MIN, Delivery, EntryId, Group, Stream, decode_fields, encode_fields
from quorate.base.datatypes.values import KINDS, Hash, List, Set, SortedSet, Value, copy_value, value_bytes
from quorate.node.store import rdb
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE, bytes_of, check_elements, check_growth, check_key, check_size
from quorate.node.store.commands.stream_arguments import SEARCHED, check_room
from quorate.node.store.state.space import Space
from quorate.node.store.state.undo import Undo

command = family("keyspace", Where.ORDERED)

# A reply of QUORATE.PIECES ends with the element that exceeds one of them.
_READ_COUNT_MAX, _READ_BYTES_MAX = 4_000, 2 << 20
_MODES: Final = (b"NEW", b"REPLACE", b"APPEND")
_RANKED_MODES: Final = (b"BEGIN", b"MEMBERS", b"RANKS")
_COLLECTIONS: Final[dict[str, Any]] = {"list": List, "set": Set, "hash": Hash, "zset": SortedSet, "stream": Stream}


def kind_of(value: Value) -> rdb.Kind:
    """Return the name of the type of a value."""
    return cast("rdb.Kind", KINDS[type(value)].name)


def element_count(value: Any) -> int:
    """Return the number of elements of a value."""
    if isinstance(value, Stream | PagedStream):
        return len(value) + 1 + value.record_count
    return 1 if isinstance(value, bytes) else len(value)


def elements_of(space: Space, value: Any, first: int, stop: int) -> Iterator[Any]:
    """Return the elements at positions [first, stop). The order is the same until the value changes."""
    match kind_of(value):
        case "string":
            return islice([value], first, stop)
        case "list":
            return cast("Iterator[Any]", iter(value.span(first, stop)))
        case "zset":
            return ((member, score) for score, member in value.order.islice(first, stop))
        case "set":
            return (name for name, _ in value.pairs(first, stop)) if value.is_paged else islice(value, first, stop)
        case "hash":
            return iter(value.pairs(first, stop)) if value.is_paged else islice(value.items(), first, stop)
        case _:
            return islice(_records(value, first, stop, space.store.log_time.offset_ms), stop - first)


def _records(stream: Stream | PagedStream, first: int, stop: int, offset_ms: int) -> Iterator[Any]:
    if first < len(stream):
        is_paged = isinstance(stream, PagedStream)
        entries = cast("PagedStream", stream).span(first, stop) if is_paged else islice(stream.between(), first, stop)
        yield from (rdb.EntryRecord(entry_id, decode_fields(data)) for entry_id, data in entries)
    if first <= len(stream):
        yield rdb.IdsRecord(stream.last_id, stream.deleted_id, stream.added_count)
    position = len(stream) + 1
    for name in sorted(stream.groups):
        group = stream.groups[name]
        count = 1 + len(group.consumers) + len(group.owners)
        if first < position + count:
            yield from _group_records(name, group, max(0, first - position), offset_ms)
        position += count


def _group_records(name: bytes, group: Group | PagedGroup, first: int, offset_ms: int) -> Iterator[Any]:
    if first == 0:
        yield rdb.GroupRecord(name, group.last_id, group.read_count)
    consumer_start, pending_start = max(0, first - 1), max(0, first - 1 - len(group.consumers))
    if isinstance(group, PagedGroup):
        consumers, pending = group.seen_from(consumer_start), group.deliveries_from(pending_start)
    else:
        consumers = islice(sorted((one, state.seen_ms) for one, state in group.consumers.items()), consumer_start, None)
        pending = ((one, group.owners[one], group.delivery(one)) for one in group.owners.islice(pending_start))
    for consumer, seen_ms in consumers:
        yield rdb.ConsumerRecord(name, consumer, max(0, seen_ms - offset_ms))
    for entry_id, consumer, (time_ms, attempt_count) in pending:
        yield rdb.PendingRecord(name, consumer, entry_id, max(0, time_ms - offset_ms), attempt_count)


def cost_of(element: Any) -> int:
    """Return what an element costs in `KeyValueStore.spend` for its strings."""
    field_count = len(element.fields) if type(element) is rdb.EntryRecord else 0
    return field_count + rdb.element_bytes(element) // BYTES_PER_ELEMENT


@command(
    "QUORATE.PIECES position key …: returns the time, and a piece of each of the first keys, up to a total size",
    -3,
    "readonly",
    (2, -1, 1),
    since=3,
)
def _pieces(space: Space, args: list[bytes]) -> Reply:
    """The pieces are a MessagePack list of: type, version, expiry, the next position or 0, elements; or of null."""
    store, first = space.store, integer(args[1], "position must not be negative", minimum=0)
    left_count, left_bytes = _READ_COUNT_MAX, _READ_BYTES_MAX
    found: list[tuple[rdb.Kind, int, int, int, list[Any]] | None] = []
    for key in args[2:]:
        store.spend(LOOKED_UP)
        if (entry := space.find_in_passing(key)) is None:
            found.append(None)
            continue
        count, elements = element_count(entry.value), []
        wanted_count = min(max(0, count - first), left_count)
        store.spend(LOOKED_UP * wanted_count)
        for element in elements_of(space, entry.value, first, first + wanted_count) if wanted_count else ():
            elements.append(element)
            store.spend(cost := cost_of(element))
            if (left_bytes := left_bytes - 64 * cost - rdb.element_bytes(element)) <= 0:
                break
        following = first + len(elements) if first + len(elements) < count else 0
        if following and found:  # it may fit into the next reply as a whole
            break
        expires_ms = entry.expires_ms and store.log_time.to_date(entry.expires_ms)
        found.append((kind_of(entry.value), entry.version, expires_ms, following, elements))
        if (left_count := left_count - len(elements)) <= 0 or left_bytes <= 0:
            break
    return [store.log_time.to_date(store.horizon_ms), msgspec.msgpack.encode(found)]


def _require(is_valid: object, problem: str) -> None:
    if not is_valid:
        raise rdb.BadFormat(problem)


def _check_scores(scores: Iterable[float]) -> None:
    _require(not any(map(isnan, scores)), "has a score that is not a number")


def _add_entries(space: Space, stream: Stream | PagedStream, records: Iterable[rdb.EntryRecord]) -> None:
    entries: list[tuple[EntryId, bytes]] = []
    for record in records:
        _require(record.id > (entries[-1][0] if entries else stream.last_id), "has stream IDs that do not grow")
        _require(record.fields and len(record.fields) % 2 == 0, "has a stream entry without fields and values")
        check_size(space, len(data := encode_fields(record.fields)))
        entries.append((record.id, data))
    if isinstance(stream, PagedStream):
        stream.extend(entries)
    else:
        for entry in entries:
            stream.add(*entry)


def _add_record(space: Space, stream: Any, record: Any) -> None:
    """Add any other record to a whole or paged stream."""
    store = space.store
    group: Any = stream.groups.get(getattr(record, "group", None))
    match record:
        case rdb.IdsRecord():
            newest_id = stream.newest_id if len(stream) else ID_MIN
            _require(record.last_id >= newest_id and record.added_count >= len(stream), "has invalid stream counters")
            stream.last_id, stream.deleted_id, stream.added_count = msgspec.structs.astuple(record)
        case rdb.GroupRecord():
            _require(record.name not in stream.groups, "has a group twice")
            check_room(space, stream, record.name, 1)
            stream.create_group(record.name, record.last_id, record.read_count)
        case rdb.ConsumerRecord():
            _require(group is not None, "has a consumer without a group")
            check_room(space, stream, record.name, 1)
            group.touch(record.name, max(0, min(record.seen_ms + store.log_time.offset_ms, store.time_ms)))
        case rdb.PendingRecord():
            _require(group is not None and record.consumer in group.consumers, "has a pending entry without a consumer")
            store.spend(SEARCHED)
            time_ms = max(0, min(record.time_ms + store.log_time.offset_ms, store.time_ms))
            group.assign(record.id, record.consumer, Delivery(time_ms, record.attempt_count))


def _extend(space: Space, value: Any, elements: list[Any]) -> None:
    """Add elements to a collection. If it raises, it may have some of them."""
    kind, count = kind_of(value), len(value) + len(elements)
    if kind == "stream":
        for record_type, records in groupby(elements, type):
            if record_type is rdb.EntryRecord:
                _add_entries(space, value, records)
            else:
                for record in records:
                    _add_record(space, value, record)
        return
    strings = (part for pair in elements for part in pair if type(part) is bytes)
    check_elements(space, strings if kind in ("hash", "zset") else elements, count)
    if kind == "list":
        value.extend(elements)
    elif isinstance(value, Hash | PagedHash):
        value.update(dict(elements))
    elif isinstance(value, PagedSet):
        value.update(dict.fromkeys(elements))
    elif isinstance(value, Set):
        for member in elements:
            value.add(member)
    else:
        scores = dict(elements)
        _check_scores(scores.values())
        if isinstance(value, PagedSortedSet):
            value.update(scores, dict.fromkeys(scores))
        else:
            value.extend((score, member) for member, score in scores.items())
    _require(len(value) == count, "has a field or member twice")


def _pay_for(space: Space, elements: list[Any]) -> None:
    space.store.spend(ORDERED * len(elements))
    space.store.spend(sum(map(cost_of, elements)))


def build(space: Space, kind: str, elements: list[Any]) -> Any:
    """Return a string or whole collection, for `put_built`. Raise BadFormat or CommandError."""
    _require(elements and (kind != "string" or len(elements) == 1), "has the wrong number of elements")
    if kind == "string":
        check_size(space, len(elements[0]))
        return elements[0]
    _pay_for(space, elements)
    _extend(space, value := _COLLECTIONS[kind](), elements)
    return value


def put_built(space: Space, key: bytes, value: Any, expires_ms: int) -> None:
    """Store the result of `build`."""
    check_key(space, key)
    is_string = isinstance(value, bytes)
    space.put(key, value if is_string else space.store.pages.fitted(value, value_bytes(value)), expires_ms)


def _append(space: Space, key: bytes, kind: str, elements: list[Any], expires_ms: int) -> None:
    _require(kind != "string", "is a string, to which nothing can be added")
    _pay_for(space, elements)
    with Undo(space.store):
        value = space.mutable(key, _COLLECTIONS[kind])
        check_growth(space, key, sum(map(rdb.element_bytes, elements)))
        if isinstance(value, Head):
            _extend(space, value, elements)
            space.save(key, cast("Any", value))
            space.set_expiry(key, expires_ms)
        else:  # a copy, so that there is nothing to undo
            space.store.spend(LOOKED_UP * element_count(value))
            _extend(space, copy := copy_value(value), elements)
            put_built(space, key, copy, expires_ms)


def _build_ranked(space: Space, key: bytes, mode: bytes, elements: list[tuple[bytes, float]], expires_ms: int) -> None:
    """Do one step of building a sorted set; see `pages/unranked.py`."""
    store, members = space.store, [member for member, _ in elements]
    _require(elements, "has the wrong number of elements")
    _require(store.is_paging, "needs pages, which this store does not have")
    store.spend(ORDERED * len(elements) + (size_bytes := bytes_of(members)) // BYTES_PER_ELEMENT)
    _check_scores(score for _, score in elements)
    with Undo(store):
        if mode == b"BEGIN":
            space.put(key, UnrankedSet(store.pages.new_file()).bind(store.pages.for_heads))
        value = space.mutable(key, UnrankedSet)
        if mode != b"RANKS":
            check_elements(space, members, len(value) + len(members))
            check_growth(space, key, size_bytes)
            value.add_members(elements)
        elif (finished := value.add_ranks(elements)) is not None:
            space.put(key, finished, expires_ms)
            return
        space.save(key, cast("Any", value))
        space.set_expiry(key, expires_ms)


def _date_ms(text: bytes) -> int:
    return integer(text, "invalid expire time in 'quorate.load' command", minimum=0)


@command(
    "QUORATE.LOAD key NEW | REPLACE | APPEND | BEGIN | MEMBERS | RANKS type expiry-ms elements: 1 if it has written",
    6,
    "write denyoom",
    ONE,
    since=3,
    classes="keyspace dangerous",
)
def _load(space: Space, args: list[bytes]) -> Reply:
    """Write a piece. A large sorted set begins with BEGIN, which replaces the key, and goes on with MEMBERS and RANKS.

    Nothing is written if the expiry has passed, for NEW if the key exists, and for a later piece if it does not.
    """
    store, key, mode, kind = space.store, args[1], args[2].upper(), args[3].decode("latin-1")
    if mode not in _MODES and (mode not in _RANKED_MODES or kind != "zset"):
        raise syntax_error()
    date_ms = _date_ms(args[4])
    expires_ms = date_ms and store.log_time.to_expiry(date_ms, store.time_ms)
    exists = space.find(key) is not None
    if 0 < expires_ms <= store.horizon_ms or mode in ((b"NEW",) if exists else (b"APPEND", b"MEMBERS", b"RANKS")):
        return 0
    if args[5][:1] == b"\xdd":  # an array of more than 65,535 elements is refused before it is decoded
        store.spend(ORDERED * int.from_bytes(args[5][1:5]))
    try:
        elements = rdb.decode_elements(kind, args[5])
        if mode in _RANKED_MODES:
            _build_ranked(space, key, mode, elements, expires_ms)
        elif mode == b"APPEND":
            _append(space, key, kind, elements, expires_ms)
        else:
            put_built(space, key, build(space, kind, elements), expires_ms)
    except rdb.BadFormat as cause:
        raise CommandError("ERR", f"the value {cause}") from cause
    return 1


@command(
    "QUORATE.LOADSTRINGS NEW | REPLACE key expiry-ms value …: returns a byte for each key, 1 if it has written it",
    -5,
    "write denyoom",
    (2, -1, 3),
    since=3,
    classes="keyspace dangerous",
)
def _load_strings(space: Space, args: list[bytes]) -> Reply:
    """Do what QUORATE.LOAD does for each string, at half of the cost. After an error, none is written."""
    store, mode, keys, values = space.store, args[1].upper(), args[2::3], args[4::3]
    if mode not in (b"NEW", b"REPLACE") or len(keys) != len(values):
        raise syntax_error()
    dates_ms = [0 if text == b"0" else _date_ms(text) for text in args[3::3]]
    check_key(space, max(keys, key=len))
    check_elements(space, values, 0)
    store.spend(LOOKED_UP * len(keys) + bytes_of(values) // BYTES_PER_ELEMENT)
    written = bytearray()
    for key, date_ms, value in zip(keys, dates_ms, values, strict=True):
        expires_ms = date_ms and store.log_time.to_expiry(date_ms, store.time_ms)
        is_written = (space.find(key) is None or mode == b"REPLACE") and not 0 < expires_ms <= store.horizon_ms
        if is_written:
            space.note_absent(key)  # unless `find` has found it; the base is then searched only once
            space.put(key, value, expires_ms)
        written.append(is_written)
    return bytes(written)

"""Streams: adding, reading and removing entries. New IDs use log time."""

from itertools import islice, zip_longest

from quorate.base.common.numbers import arity_error, integer, syntax_error
from quorate.base.common.reply import NIL_ARRAY, OK, CommandError, KeyedRows, Reply
from quorate.base.common.stream_reads import StreamRead, read_keys
from quorate.base.datatypes.streams import ID_MAX, ID_MIN, PART_MAX, EntryId, Stream, after, encode_fields
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE, check_key, check_size, is_lifted
from quorate.node.store.commands.stream_arguments import SEARCHED, existing, parse_id, parse_range, rows, show
from quorate.node.store.state.space import Space

command = family("stream", Where.ORDERED)

_APPROXIMATE_LIMIT = 10_000


def _not_negative(text: bytes, error: str) -> int:
    if (number := integer(text)) < 0:
        raise CommandError("ERR", error)
    return number


class _Trim:
    """The options of XADD and XTRIM."""

    def __init__(self, args: list[bytes]) -> None:
        # The number of entries to keep, or the first ID to keep.
        self._bound: int | EntryId | None = None
        self._is_approximate = False
        self._limit: int | None = None
        self.may_create = True
        position = 2
        while position < len(args):
            word, rest = args[position].upper(), args[position + 1 : position + 3]
            if word in (b"MAXLEN", b"MINID") and rest:
                position += self._parse_bound(word, rest)
            elif word == b"LIMIT" and rest:
                self._limit = _not_negative(rest[0], "The LIMIT argument must be >= 0.")
                position += 1
            elif word == b"NOMKSTREAM" and args[0] == b"XADD":
                self.may_create = False
            else:
                break
            position += 1
        # The arguments after the options.
        self.rest = args[position:]

    def _parse_bound(self, word: bytes, rest: list[bytes]) -> int:
        """Return the number of arguments used."""
        if self._bound is not None:
            raise CommandError("ERR", "syntax error, MAXLEN and MINID options at the same time are not compatible")
        *sign, text = rest if rest[0] in (b"~", b"=") else rest[:1]
        self._is_approximate = sign == [b"~"]
        self._bound = parse_id(text) if word == b"MINID" else _not_negative(text, "The MAXLEN argument must be >= 0.")
        return len(sign) + 1

    def check(self, *, needs_bound: bool) -> None:
        """Raise CommandError if the options do not fit together."""
        if self._limit and self._bound is None:
            raise CommandError("ERR", "syntax error, LIMIT cannot be used without specifying a trimming strategy")
        if needs_bound and self._bound is None:
            raise CommandError("ERR", "syntax error, XTRIM must be called with a trimming strategy")
        if self._limit is not None and not self._is_approximate:
            raise CommandError("ERR", "syntax error, LIMIT cannot be used without the special ~ option")

    @property
    def _count_max(self) -> int | None:
        return _APPROXIMATE_LIMIT if self._is_approximate and self._limit is None else self._limit

    def freed_bytes(self, stream: Stream) -> int:
        """Return the size of the blocks that `apply` would remove; 0 for a paged stream."""
        if self._bound is None or stream.is_paged:
            return 0
        block_count, _ = stream.excess(self._bound, self._count_max, is_approximate=self._is_approximate)
        return sum(block.size_bytes for block in stream.blocks[:block_count])

    def apply(self, stream: Stream) -> int:
        """Trim a stream; return the number of removed entries."""
        old_count = len(stream)
        if self._bound is not None:
            stream.trim(self._bound, self._count_max, is_approximate=self._is_approximate)
        return old_count - len(stream)


@command(
    "XADD key [NOMKSTREAM] [MAXLEN | MINID [= | ~] threshold [LIMIT count]] id field value …",
    -5,
    "write denyoom fast",
    ONE,
)
def _xadd(space: Space, args: list[bytes]) -> Reply:
    trim = _Trim(args)
    text, *fields = trim.rest or [b"*"]
    # The new ID is the lowest unused one in this range.
    if text == b"*":
        low, high = (space.store.date_ms, 0), ID_MAX
    elif text.endswith(b"-*"):
        low = parse_id(text[:-1] + b"0")
        high = (low[0], PART_MAX)
    else:
        low = high = parse_id(text)
    trim.check(needs_bound=False)
    if not fields or len(fields) % 2:
        raise arity_error(args)
    if high == ID_MIN:
        raise CommandError("ERR", "The ID specified in XADD must be greater than 0-0")
    if not trim.may_create and space.find(args[1]) is None:
        return None
    stream = space.mutable(args[1], Stream)
    if stream.last_id == ID_MAX:
        raise CommandError("ERR", "The stream has exhausted the last possible ID, unable to add more items")
    if high <= stream.last_id:
        raise CommandError("ERR", "The ID specified in XADD is equal or smaller than the target stream top item")
    data = encode_fields(fields)
    check_key(space, args[1])
    check_size(space, len(data))
    bytes_max = space.store.limits.stream_bytes_max
    missing_bytes = stream.size_bytes + len(data) - bytes_max
    if missing_bytes > 0 and not is_lifted(space, "stream_bytes_max") and missing_bytes > trim.freed_bytes(stream):
        raise CommandError("TOOLARGE", f"stream would be larger than {bytes_max} bytes; use XTRIM or MAXLEN")
    stream.add(max(low, after(stream.last_id)), data)
    trim.apply(stream)
    space.save(args[1], stream)
    return show(stream.last_id)


@command("XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count]", -4, "write", ONE)
def _xtrim(space: Space, args: list[bytes]) -> Reply:
    trim = _Trim(args)
    if trim.rest:
        raise syntax_error()
    trim.check(needs_bound=True)
    stream = space.mutable(args[1], Stream)
    if count := trim.apply(stream):
        space.save(args[1], stream)
    return count


@command("XDEL key id …", -3, "write fast", ONE)
def _xdel(space: Space, args: list[bytes]) -> Reply:
    if space.find(args[1]) is None:
        return 0
    stream = space.mutable(args[1], Stream)
    space.store.spend(SEARCHED * len(args[2:]))
    ids = [parse_id(text) for text in args[2:]]
    if count := sum(map(stream.delete, ids)):
        space.save(args[1], stream)
    return count


@command("XLEN key", 2, "readonly fast", ONE)
def _xlen(space: Space, args: list[bytes]) -> Reply:
    return len(space.value(args[1], Stream))


@command("XRANGE key start end [COUNT count]", -4, "readonly", ONE, step=1)
@command("XREVRANGE key end start [COUNT count]", -4, "readonly", ONE, step=-1)
def _xrange(space: Space, args: list[bytes], *, step: int) -> Reply:
    first, last = parse_range(*args[2:4][::step])
    count = None
    for word, text in zip_longest(args[4::2], args[5::2]):
        if word.upper() != b"COUNT" or text is None:
            raise syntax_error()
        count = max(0, integer(text))
    entry = space.find_as(args[1], Stream)
    if entry is None:
        return []
    return NIL_ARRAY if count == 0 else rows(space, islice(entry.value.between(first, last, step), count))


@command("XREAD [COUNT count] [BLOCK ms] STREAMS key … id …", -4, "readonly blocking movablekeys", more_keys=read_keys)
@command(
    "QUORATE.XREAD …: like XREAD, but never waits; returns its reply, and the IDs with `$` replaced",
    -4,
    "readonly movablekeys",
    more_keys=read_keys,
    returns_ids=True,
)
def _xread(space: Space, args: list[bytes], *, returns_ids: bool = False) -> Reply:
    read = StreamRead(args)
    space.store.spend(SEARCHED * len(read.keys))
    found = KeyedRows()
    ids: list[Reply] = []
    for key, text in zip(read.keys, read.ids, strict=True):
        stream = space.value(key, Stream)
        if text == b">":
            raise CommandError(
                "ERR",
                "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )
        last_id = stream.last_id if text == b"$" else parse_id(text)
        ids.append(show(last_id))
        if last_id < stream.newest_id:
            found.append([key, rows(space, islice(stream.between(after(last_id)), read.count or None))])
    return [found or NIL_ARRAY, ids] if returns_ids else found or NIL_ARRAY


@command("XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]", -3, "write denyoom fast", ONE)
def _xsetid(space: Space, args: list[bytes]) -> Reply:
    last_id, added_count = parse_id(args[2]), None
    deleted_id: EntryId = ID_MIN
    too_small = "The ID specified in XSETID is smaller than"
    for word, text in zip_longest(args[3::2], args[4::2]):
        if word.upper() == b"ENTRIESADDED" and text is not None:
            added_count = _not_negative(text, "entries_added must be positive")
        elif word.upper() == b"MAXDELETEDID" and text is not None:
            if last_id < (deleted_id := parse_id(text)):
                raise CommandError("ERR", f"{too_small} the provided max_deleted_entry_id")
        else:
            raise syntax_error()
    stream = existing(space, args[1])
    if last_id < stream.newest_id:
        raise CommandError("ERR", f"{too_small} the target stream top item")
    if added_count is not None:
        if added_count < len(stream):
            raise CommandError("ERR", "The entries_added specified in XSETID is smaller than the target stream length")
        stream.added_count = added_count
    if deleted_id != ID_MIN:
        stream.deleted_id = deleted_id
    stream.last_id = last_id
    space.save(args[1], stream)
    return OK

"""Consumer groups of streams. Each command builds its reply first, because a refused command must change nothing."""

from itertools import islice
from typing import Final, cast

from quorate.base.common.limits import LOOKED_UP
from quorate.base.common.numbers import integer, syntax_error
from quorate.base.common.reply import NIL_ARRAY, OK, CommandError, KeyedRows, Reply, printable
from quorate.base.common.stream_reads import StreamRead, read_keys
from quorate.base.datatypes.pages.streams import PagedGroup, PagedStream
from quorate.base.datatypes.streams import ID_MIN, Delivery, EntryId, Group, Stream, after
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE
from quorate.node.store.commands.stream_arguments import (
    SEARCHED,
    check_room,
    container,
    existing,
    group_of,
    idle_time_ms,
    is_id,
    named_group,
    parse_bound,
    parse_id,
    parse_range,
    rows,
    show,
    subcommand_error,
)
from quorate.node.store.state.space import Space

command = family("stream", Where.ORDERED)

# Entries that one XREADGROUP delivers. Without this, a group with a long backlog would be refused again and again.
_DELIVERED_COUNT_MAX: Final = 2_000
_NO_KEY: Final = (
    "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to "
    "create an empty stream automatically."
)
_NO_LAST_ID: Final = (
    "The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying "
    "a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
)


def _group_options(args: list[bytes]) -> tuple[bool, int | None]:
    """Parse MKSTREAM and ENTRIESREAD."""
    may_create, read_count = False, -1
    words = iter(args[5:])
    for word in words:
        if word.upper() == b"MKSTREAM" and args[1].upper() == b"CREATE":
            may_create = True
        elif word.upper() == b"ENTRIESREAD" and (text := next(words, None)) is not None:
            if (read_count := integer(text)) < -1:
                raise CommandError("ERR", "value for ENTRIESREAD must be positive or -1")
        else:
            raise subcommand_error(args)
    return may_create, None if read_count < 0 else read_count


def _create(space: Space, args: list[bytes]) -> Reply:
    may_create, read_count = _group_options(args)
    stream = space.mutable(args[2], Stream) if may_create else existing(space, args[2], _NO_KEY)
    last_id = stream.last_id if args[4] == b"$" else parse_id(args[4])
    if args[3] in stream.groups:
        raise CommandError("BUSYGROUP", "Consumer Group name already exists")
    check_room(space, stream, args[3], 1)
    stream.create_group(args[3], last_id, read_count)
    space.save(args[2], stream)
    return OK


def _set_id(space: Space, args: list[bytes]) -> Reply:
    _, read_count = _group_options(args)
    stream = existing(space, args[2], _NO_KEY)
    group = named_group(stream, args)
    group.last_id = stream.last_id if args[4] == b"$" else parse_bound(args[4])
    group.read_count = read_count
    space.save(args[2], stream)
    return OK


def _destroy(space: Space, args: list[bytes]) -> Reply:
    stream = existing(space, args[2], _NO_KEY)
    if args[3] not in stream.groups:
        return 0
    stream.destroy_group(args[3])
    space.save(args[2], stream)
    return 1


def _create_consumer(space: Space, args: list[bytes]) -> Reply:
    stream = existing(space, args[2], _NO_KEY)
    group = named_group(stream, args)
    if args[4] in group.consumers:
        return 0
    check_room(space, stream, args[4], 1)
    group.touch(args[4], space.store.time_ms)
    space.save(args[2], stream)
    return 1


def _delete_consumer(space: Space, args: list[bytes]) -> Reply:
    stream = existing(space, args[2], _NO_KEY)
    group = named_group(stream, args)
    if args[4] not in group.consumers:
        return 0
    if isinstance(paged := cast("object", group), PagedGroup):
        count = paged.pending_count(args[4])
        space.store.spend(0 if count == len(paged.owners) else LOOKED_UP * count)
        paged.remove_consumer(args[4])
        space.save(args[2], stream)
        return count
    pending = group.consumers[args[4]].pending
    space.store.spend(LOOKED_UP * len(pending))
    for entry_id in pending:
        space.on_undo(group.owners.__setitem__, entry_id, group.owners.pop(entry_id))
    space.on_undo(group.consumers.__setitem__, args[4], group.consumers.pop(args[4]))
    space.save(args[2], stream)
    return len(pending)


container(
    "XGROUP",
    "write",
    {
        b"CREATE": (-5, "<key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]", _create),
        b"SETID": (-5, "<key> <group> <id|$> [ENTRIESREAD <count>]", _set_id),
        b"DESTROY": (4, "<key> <group>", _destroy),
        b"CREATECONSUMER": (5, "<key> <group> <consumer>", _create_consumer),
        b"DELCONSUMER": (5, "<key> <group> <consumer>", _delete_consumer),
    },
)


def _row(space: Space, stream: Stream, entry_id: EntryId) -> Reply:
    """Return a pending entry; it has no fields if it was deleted."""
    space.store.spend(SEARCHED)
    found = rows(space, stream.between(entry_id, entry_id))
    return found[0] if found else [show(entry_id), NIL_ARRAY]


@command(
    "XREADGROUP GROUP group consumer [COUNT count] [BLOCK ms] [NOACK] STREAMS key … id …",
    -7,
    "write blocking movablekeys",
    more_keys=read_keys,
)
def _xreadgroup(space: Space, args: list[bytes]) -> Reply:
    read = StreamRead(args)
    assert read.group is not None, "the parser requires a group"
    count = min(read.count or _DELIVERED_COUNT_MAX, max(1, _DELIVERED_COUNT_MAX // len(read.keys)))
    space.store.spend(SEARCHED * len(read.keys))
    found, plans = KeyedRows(), []
    for key, text in dict(zip(read.keys, read.ids, strict=True)).items():
        stream, group = group_of(space, key, read.group, " in XREADGROUP with GROUP option")
        if text == b"$":
            raise CommandError("ERR", _NO_LAST_ID)
        new_count = int(read.consumer not in group.consumers)
        if text == b">":
            entries = list(islice(stream.between(after(group.last_id)), count))
            ids = [entry_id for entry_id, _ in entries]
            new_count += len(ids) * read.needs_ack
            if not entries:
                continue
            found.append([key, rows(space, entries)])
        else:
            ids = list(islice(group.pending(after(parse_id(text)), name=read.consumer), count))
            found.append([key, [_row(space, stream, entry_id) for entry_id in ids]])
        space.store.spend(SEARCHED * len(ids))
        check_room(space, stream, read.consumer, new_count)
        plans.append((key, stream, group, ids, text == b">"))
    now_ms = space.store.time_ms
    for key, stream, group, ids, is_new in plans:
        space.keep(group, ids)
        group.touch(read.consumer, now_ms)
        for entry_id in ids:
            if is_new:
                _advance(stream, group, entry_id)
                if read.needs_ack:
                    group.assign(entry_id, read.consumer, Delivery(now_ms, 1))
            elif entry_id in stream:
                group.assign(entry_id, read.consumer, Delivery(now_ms, group.delivery(entry_id).attempt_count + 1))
        space.save(key, stream)
    return found or NIL_ARRAY


def _advance(stream: Stream, group: Group, entry_id: EntryId) -> None:
    if group.read_count is None or stream.has_gap_from(entry_id):
        group.read_count = stream.count_up_to(entry_id)
    else:
        group.read_count += 1
    group.last_id = entry_id


@command("QUORATE.XREADY key id group: returns 1 if a read after this ID, or `>`, need not wait", 4, "readonly", ONE)
def _xready(space: Space, args: list[bytes]) -> Reply:
    entry = space.find(args[1])
    stream = entry.value if entry is not None and isinstance(entry.value, Stream | PagedStream) else Stream()
    if args[2] != b">":
        return int(parse_id(args[2]) < stream.newest_id)
    return int(args[3] not in stream.groups or stream.groups[args[3]].last_id < stream.newest_id)


@command("XACK key group id …", -4, "write fast", ONE)
def _xack(space: Space, args: list[bytes]) -> Reply:
    stream = space.mutable(args[1], Stream)
    if args[2] not in stream.groups:
        return 0
    space.store.spend(SEARCHED * len(args[3:]))
    ids = [parse_id(text) for text in args[3:]]
    space.keep(stream.groups[args[2]], ids)
    if count := sum(map(stream.groups[args[2]].acknowledge, ids)):
        space.save(args[1], stream)
    return count


class _Claim:
    """XCLAIM or XAUTOCLAIM: selects pending entries, then gives them to a consumer."""

    def __init__(self, space: Space, args: list[bytes]) -> None:
        self._space, self._key, self._consumer = space, args[1], args[3]
        self.stream, self.group = group_of(space, args[1], args[2])
        self._idle_ms = _min_idle_ms(args)
        self.time_ms, self._offset_ms = space.store.time_ms, space.store.log_time.offset_ms
        self.attempt_count = -1
        self.last_id: EntryId = ID_MIN
        self.is_forced = self.is_ids_only = False
        # The entries to hand over / the pending ones that are no longer in the stream.
        self.claimed: list[EntryId] = []
        self.deleted: list[EntryId] = []

    def parse(self, options: list[bytes]) -> None:
        """Parse the options of XCLAIM."""
        now_ms, words = self.time_ms, iter(options)
        for given in words:
            word = given.upper()
            text = next(words, None) if word in (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID") else None
            invalid = f"Invalid {printable(word)} option argument for XCLAIM"
            if word == b"FORCE":
                self.is_forced = True
            elif word == b"JUSTID":
                self.is_ids_only = True
            elif text is None:
                raise CommandError("ERR", f"Unrecognized XCLAIM option '{printable(given)}'")
            elif word == b"LASTID":
                self.last_id = parse_id(text)
            elif word == b"RETRYCOUNT":
                self.attempt_count = integer(text, invalid)
            else:
                given_ms = integer(text, invalid)
                time_ms = given_ms + self._offset_ms if word == b"TIME" else now_ms - given_ms
                self.time_ms = time_ms if 0 <= time_ms <= now_ms else now_ms

    def consider(self, entry_id: EntryId) -> None:
        """Select an entry if it qualifies."""
        store = self._space.store
        store.spend(SEARCHED)
        if entry_id not in self.stream:
            self.deleted.append(entry_id)
        elif entry_id not in self.group.owners:
            if self.is_forced:
                self.claimed.append(entry_id)
        elif idle_time_ms(self._space, store.time_ms, self.group.delivery(entry_id).time_ms) >= self._idle_ms:
            self.claimed.append(entry_id)

    def apply(self) -> list[Reply]:
        """Hand over the selected entries and return them."""
        space, group = self._space, self.group
        found = [show(one) if self.is_ids_only else _row(space, self.stream, one) for one in self.claimed]
        if self.claimed:
            new_count = sum(one not in group.owners for one in self.claimed) + (self._consumer not in group.consumers)
            check_room(space, self.stream, self._consumer, new_count)
            group.touch(self._consumer, space.store.time_ms)
        space.keep(group, [*self.claimed, *self.deleted])
        for entry_id in self.claimed:
            old_count = group.delivery(entry_id).attempt_count if entry_id in group.owners else 1
            count = self.attempt_count if self.attempt_count >= 0 else old_count + (not self.is_ids_only)
            group.assign(entry_id, self._consumer, Delivery(self.time_ms, count))
        if sum(map(group.acknowledge, self.deleted)) or self.claimed or self.last_id > group.last_id:
            group.last_id = max(group.last_id, self.last_id)
            space.save(self._key, self.stream)
        return found


def _min_idle_ms(args: list[bytes]) -> int:
    return integer(args[4], f"Invalid min-idle-time argument for {args[0].decode()}")


@command(
    "XCLAIM key group consumer min-idle-ms id … [IDLE ms] [TIME ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]",
    -6,
    "write fast",
    ONE,
)
def _xclaim(space: Space, args: list[bytes]) -> Reply:
    claim = _Claim(space, args)
    end = next((position for position in range(5, len(args)) if not is_id(args[position])), len(args))
    claim.parse(args[end:])
    for text in args[5:end]:
        claim.consider(parse_id(text))
    return claim.apply()


@command("XAUTOCLAIM key group consumer min-idle-ms start [COUNT count] [JUSTID]", -6, "write fast", ONE)
def _xautoclaim(space: Space, args: list[bytes]) -> Reply:
    _min_idle_ms(args)  # Redis checks all arguments before it accesses the key
    first, _ = parse_range(args[5], b"+")
    count, is_ids_only, words = 100, False, iter(args[6:])
    for word in words:
        if word.upper() == b"JUSTID":
            is_ids_only = True
        elif word.upper() == b"COUNT" and (text := next(words, None)) is not None:
            if (count := integer(text, "COUNT must be > 0", minimum=1)) >= 1 << 59:
                raise CommandError("ERR", "COUNT must be > 0")
        else:
            raise syntax_error()
    claim = _Claim(space, args)
    claim.is_ids_only = is_ids_only
    pending = claim.group.pending(first)
    for entry_id in islice(pending, min(10 * count, _DELIVERED_COUNT_MAX)):
        claim.consider(entry_id)
        if len(claim.claimed) + len(claim.deleted) == count:
            break
    cursor = next(pending, ID_MIN)
    return [show(cursor), claim.apply(), [show(entry_id) for entry_id in claim.deleted]]

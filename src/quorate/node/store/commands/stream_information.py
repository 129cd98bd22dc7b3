"""XINFO and XPENDING: reports about streams, their groups and pending entries."""

from itertools import islice

from quorate.base.common.limits import LOOKED_UP, ORDERED
from quorate.base.common.numbers import integer, syntax_error
from quorate.base.common.reply import NIL_ARRAY, Reply
from quorate.base.datatypes.streams import Consumer, Group, Stream
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE
from quorate.node.store.commands.stream_arguments import (
    SEARCHED,
    container,
    existing,
    group_of,
    idle_time_ms,
    named_group,
    parse_range,
    rows,
    show,
    subcommand_error,
)
from quorate.node.store.state.space import Space

command = family("stream", Where.ORDERED)


def _consumers(space: Space, group: Group) -> list[tuple[bytes, Consumer]]:
    space.store.spend(ORDERED * len(group.consumers))
    return sorted(group.consumers.items())


def _groups(space: Space, stream: Stream) -> list[tuple[bytes, Group]]:
    space.store.spend(SEARCHED * len(stream.groups))
    return sorted(stream.groups.items())


def _summary(space: Space, group: Group) -> Reply:
    if not group.owners:
        return [0, None, None, NIL_ARRAY]
    counts: list[Reply] = [[name, b"%d" % len(one.pending)] for name, one in _consumers(space, group) if one.pending]
    return [len(group.owners), show(group.owners.peekitem(0)[0]), show(group.owners.peekitem(-1)[0]), counts]


@command("XPENDING key group [[IDLE ms] start end count [consumer]]", -3, "readonly", ONE)
def _xpending(space: Space, args: list[bytes]) -> Reply:
    if len(args) == 3:
        return _summary(space, group_of(space, args[1], args[2])[1])
    if not 6 <= len(args) <= 9:
        raise syntax_error()
    idle_ms_min, rest = (integer(args[4]), args[5:]) if args[3].upper() == b"IDLE" else (0, args[3:])
    if len(rest) < 3:
        raise syntax_error()
    count = integer(rest[2])
    first, last = parse_range(rest[0], rest[1])
    _, group = group_of(space, args[1], args[2])
    found: list[Reply] = []
    for entry_id in group.pending(first, last, rest[3] if len(rest) > 3 else None):
        if len(found) >= count:
            break
        space.store.spend(LOOKED_UP)
        time_ms, attempt_count = group.delivery(entry_id)
        if (idle_ms := idle_time_ms(space, space.store.horizon_ms, time_ms)) >= idle_ms_min:
            space.store.spend(ORDERED)
            found.append([show(entry_id), group.owners[entry_id], idle_ms, attempt_count])
    return found


def _progress(stream: Stream, group: Group) -> dict[Reply, Reply]:
    read_count = group.read_count
    if read_count is None or not stream.added_count or stream.has_gap_from(group.last_id):
        read_count = stream.count_up_to(group.last_id)
    lag = None if read_count is None else stream.added_count - read_count
    return {b"last-delivered-id": show(group.last_id), b"entries-read": group.read_count, b"lag": lag}


def _full_group(space: Space, group: Group, count: int | None) -> dict[Reply, Reply]:
    def pending(name: bytes | None) -> Reply:
        ids = list(islice(group.pending(name=name), count))
        space.store.spend(ORDERED * len(ids))
        return [[show(one), *([group.owners[one]] if name is None else []), *group.delivery(one)] for one in ids]

    return {
        b"pel-count": len(group.owners),
        b"pending": pending(None),
        b"consumers": [
            {b"name": name, b"seen-time": one.seen_ms, b"pel-count": len(one.pending), b"pending": pending(name)}
            for name, one in _consumers(space, group)
        ],
    }


def _about_stream(space: Space, args: list[bytes]) -> Reply:
    stream = existing(space, args[2])
    about: dict[Reply, Reply] = {
        b"length": len(stream),
        b"radix-tree-keys": stream.block_count,
        b"radix-tree-nodes": stream.block_count + 1,
        b"last-generated-id": show(stream.last_id),
        b"max-deleted-entry-id": show(stream.deleted_id),
        b"entries-added": stream.added_count,
        b"recorded-first-entry-id": show(stream.first_id),
    }
    match [word.upper() for word in args[3:]]:
        case []:
            ends = rows(space, (entry for step in (1, -1) for entry in islice(stream.between(step=step), 1)))
            first, last = ends or (None, None)
            return {**about, b"groups": len(stream.groups), b"first-entry": first, b"last-entry": last}
        case [b"FULL"]:
            count = 10
        case [b"FULL", b"COUNT", text]:
            count = integer(text) if integer(text) >= 0 else 10
        case _:
            raise subcommand_error(args)
    about[b"entries"] = rows(space, islice(stream.between(), count or None))
    about[b"groups"] = [
        {b"name": name, **_progress(stream, group), **_full_group(space, group, count or None)}
        for name, group in _groups(space, stream)
    ]
    return about


def _about_groups(space: Space, args: list[bytes]) -> Reply:
    stream = existing(space, args[2])
    return [
        {b"name": name, b"consumers": len(group.consumers), b"pending": len(group.owners), **_progress(stream, group)}
        for name, group in _groups(space, stream)
    ]


def _about_consumers(space: Space, args: list[bytes]) -> Reply:
    return [
        {b"name": name, b"pending": len(one.pending), b"idle": space.store.horizon_ms - one.seen_ms}
        for name, one in _consumers(space, named_group(existing(space, args[2]), args))
    ]


container(
    "XINFO",
    "readonly",
    {
        b"STREAM": (-3, "<key> [FULL [COUNT <count>]]", _about_stream),
        b"GROUPS": (3, "<key>", _about_groups),
        b"CONSUMERS": (4, "<key> <group>", _about_consumers),
    },
)

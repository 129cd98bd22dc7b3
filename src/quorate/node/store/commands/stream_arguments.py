"""Shared by the stream commands: IDs, entries in replies, groups, subcommands, and the arguments of reads."""

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final, TypeAlias

from quorate.base.common.limits import BYTES_PER_ELEMENT, ORDERED
from quorate.base.common.reply import CommandError, Reply, ReplyError, SimpleString, printable, wrong_arity
from quorate.base.datatypes.streams import ID_MAX, ID_MIN, PART_MAX, EntryId, Group, Stream, after, decode_fields
from quorate.node.store.command import Where, command
from quorate.node.store.commands.arguments import is_lifted
from quorate.node.store.state.space import Space

SEARCHED: Final = 2 * ORDERED
"""What it costs to find an entry by its ID, or to change a pending entry."""
_ID: Final = re.compile(rb"\+?(\d{1,60})(?:-\+?(\d{1,60}))?")

Subcommand: TypeAlias = tuple[int, str, Callable[[Space, list[bytes]], Reply]]
"""Arity, arguments for HELP, and handler."""


def parse_id(text: bytes, sequence: int = 0) -> EntryId:
    """Parse an ID; `sequence` is used if it has only the first part."""
    match = _ID.fullmatch(text)
    if match is None or max(found := (int(match[1]), int(match[2] or sequence))) > PART_MAX:
        raise CommandError("ERR", "Invalid stream ID specified as stream command argument")
    return found


def is_id(text: bytes) -> bool:
    """Return whether text has the form of an ID."""
    return _ID.fullmatch(text) is not None


def parse_bound(text: bytes, sequence: int = 0) -> EntryId:
    """Parse an ID, `-` or `+`."""
    return {b"-": ID_MIN, b"+": ID_MAX}.get(text) or parse_id(text, sequence)


def parse_range(start: bytes, end: bytes) -> tuple[EntryId, EntryId]:
    """Return the first and last ID of a range whose bounds may be exclusive."""
    first = after(parse_id(start[1:])) if start.startswith(b"(") else parse_bound(start)
    if first > ID_MAX:
        raise CommandError("ERR", "invalid start ID for the interval")
    if not end.startswith(b"("):
        return first, parse_bound(end, PART_MAX)
    time_ms, sequence = parse_id(end[1:], PART_MAX)
    if not time_ms and not sequence:
        raise CommandError("ERR", "invalid end ID for the interval")
    return first, (time_ms, sequence - 1) if sequence else (time_ms - 1, PART_MAX)


def show(entry_id: EntryId) -> bytes:
    """Return an ID as text."""
    return b"%d-%d" % entry_id


def rows(space: Space, entries: Iterable[tuple[EntryId, bytes]]) -> list[Reply]:
    """Return entries as a reply, and add their cost."""
    found: list[Reply] = []
    for entry_id, data in entries:
        fields: list[Reply] = [*decode_fields(data)]
        space.store.spend(ORDERED + len(fields) + len(data) // BYTES_PER_ELEMENT)
        found.append([show(entry_id), fields])
    return found


def existing(space: Space, key: bytes, error: str = "no such key") -> Stream:
    """Return a stream that the caller may modify; raise CommandError if it does not exist."""
    if space.find(key) is None:
        raise CommandError("ERR", error)
    return space.mutable(key, Stream)


def group_of(space: Space, key: bytes, name: bytes, context: str = "") -> tuple[Stream, Group]:
    """Return a stream and one of its groups, which the caller may modify."""
    stream = space.mutable(key, Stream)
    if name not in stream.groups:
        raise CommandError("NOGROUP", f"No such key '{printable(key)}' or consumer group '{printable(name)}'{context}")
    return stream, stream.groups[name]


def named_group(stream: Stream, args: list[bytes]) -> Group:
    """Return the group of a subcommand with the arguments `key group`."""
    if args[3] not in stream.groups:
        raise CommandError(
            "NOGROUP", f"No such consumer group '{printable(args[3])}' for key name '{printable(args[2])}'"
        )
    return stream.groups[args[3]]


def check_room(space: Space, stream: Stream, name: bytes, count: int) -> None:
    """Raise CommandError unless a group or consumer with this name may add records to a stream."""
    limits = space.store.limits
    if len(name) > limits.key_bytes_max:
        raise CommandError("TOOLARGE", f"name is longer than {limits.key_bytes_max} bytes")
    space.store.spend(len(stream.groups))
    # Groups are in the head of a paged stream, so their number stays limited.
    record_count = len(stream.groups) if is_lifted(space, "stream_record_count_max") else stream.record_count
    if count and record_count + count > limits.stream_record_count_max:
        raise CommandError(
            "TOOLARGE",
            f"stream would have more than {limits.stream_record_count_max} pending entries, consumers and groups; "
            "use XACK or XGROUP DELCONSUMER",
        )


def subcommand_error(args: list[bytes]) -> CommandError:
    """Return the error for invalid options of a subcommand."""
    name, word = printable(args[0]), printable(args[1])
    return CommandError("ERR", f"unknown subcommand or wrong number of arguments for '{word}'. Try {name} HELP.")


def container(name: str, flags: str, table: dict[bytes, Subcommand]) -> None:
    """Register a command whose subcommands have a key as their first argument."""
    lines = [f"{name} <subcommand> [<arg> ...]. Subcommands are:"]
    lines += [f"{word.decode()} {usage}" for word, (_, usage, _) in table.items()]
    table = {**table, b"HELP": (2, "", lambda _space, _args: [SimpleString(line) for line in lines])}

    def check(args: Sequence[bytes]) -> ReplyError | None:
        if args[1].upper() not in table:
            return ReplyError("ERR", f"unknown subcommand '{printable(args[1])}'. Try {name} HELP.")
        arity = table[args[1].upper()][0]
        return None if len(args) == arity or 0 < -arity <= len(args) else wrong_arity(b"|".join(args[:2]))

    usage = f"{name} {b' | '.join(table).decode()} key …"

    @command(usage, -2, flags, (2, 2, 1), check=check, works_in=Where.ORDERED, classes="stream")
    def _run(space: Space, args: list[bytes]) -> Reply:
        return check(args) or table[args[1].upper()][2](space, args)


def idle_time_ms(space: Space, now_ms: int, delivered_ms: int) -> int:
    """Return the time since a delivery. After a restore from a clock that was ahead, that may be in the future."""
    return max(0, now_ms - delivered_ms) if space.store.format >= 4 else now_ms - delivered_ms

"""Commands on a span of keys that reaches into keyspaces with a prefix. Each keyspace answers for its own keys.

The result is consistent within each keyspace, but not as a whole.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeAlias

from quorate.node.server.routing.keyspace_map import Chosen, Segment
from quorate.node.store import OK, CommandError, Glob, Reply, ScanOptions, prefix_end
from quorate.node.store import commands as store_commands

Ask: TypeAlias = Callable[[Chosen | None, list[bytes]], Awaitable[Any]]
"""Runs a command in a keyspace, whose keys then have no prefix; None is the default one. Raises CommandError."""

SPANNING: Final = frozenset({b"QUORATE.SCAN", b"SCAN", b"KEYS", b"DBSIZE", b"RANDOMKEY", b"FLUSHDB"})
"""The commands that use a span of keys instead of naming them."""


def span_of(args: list[bytes]) -> tuple[bytes, bytes]:
    """Return the bounds of the keys that one of `SPANNING` may use; an empty end is no bound."""
    if args[0] == b"QUORATE.SCAN":
        return args[1], args[2]
    prefix = Glob(_pattern_of(args)).prefix
    return prefix, prefix_end(prefix) or b""


def _pattern_of(args: list[bytes]) -> bytes:
    if args[0] == b"KEYS":
        return args[1]
    options = dict(zip(map(bytes.upper, args[2::2]), args[3::2], strict=False))  # the last MATCH counts
    return options.get(b"MATCH", b"*") if args[0] == b"SCAN" else b"*"


async def run_listing(args: list[bytes], segments: list[Segment], ask: Ask) -> Reply:
    """Run a command whose span has these segments. Raise CommandError."""
    owners = list(dict.fromkeys(segment.owner for segment in segments))
    match args[0]:
        case b"QUORATE.SCAN":
            return await _items(segments, store_commands.integer(args[3]), ask)
        case b"SCAN":
            return await _page(args, owners, ask)
        case b"KEYS":
            found = [_keys_of(one, owners, args, await ask(one, [b"KEYS", _inner(one, args)])) for one in owners]
            return [*sorted(key for keys in found for key in keys)]
        case b"DBSIZE":
            return sum([int(await ask(one, args)) for one in owners])
    return await _flush(args, owners, ask)


async def _items(segments: list[Segment], limit: int, ask: Ask) -> list[Reply]:
    items: list[Reply] = []
    for segment in segments:
        prefix = segment.owner.prefix if segment.owner else b""
        page = await ask(segment.owner, [b"QUORATE.SCAN", *segment.without_prefix(), b"%d" % (limit - len(items))])
        items += [[prefix + key, *state] for key, *state in page]
        if len(items) == limit:
            break
    return items


async def _page(args: list[bytes], owners: list[Chosen | None], ask: Ask) -> Reply:
    """Scan one keyspace after another. The cursor encodes the keyspace."""
    inner, place = divmod(ScanOptions(args, 1, takes_type=True).cursor, len(owners))
    cursor, keys = await ask(owners[place], [b"SCAN", b"%d" % inner, *args[2:], b"MATCH", _inner(owners[place], args)])
    following = int(cursor) * len(owners) + place if int(cursor) else (place + 1) % len(owners)
    return [b"%d" % following, [*_keys_of(owners[place], owners, args, keys)]]


def _inner(owner: Chosen | None, args: list[bytes]) -> bytes:
    """Return a pattern that selects at least the matching keys of a keyspace, which have no prefix there."""
    pattern, prefix = _pattern_of(args), owner.prefix if owner else b""
    return pattern[len(prefix) :] if pattern.startswith(prefix) and Glob(prefix).prefix == prefix else b"*"


def _keys_of(owner: Chosen | None, owners: list[Chosen | None], args: list[bytes], keys: list[bytes]) -> list[bytes]:
    if owner is not None:
        return Glob(_pattern_of(args)).select([owner.prefix + key for key in keys])
    hiding = tuple(one.prefix for one in owners if one is not None)
    return [key for key in keys if not key.startswith(hiding)]


async def _flush(args: list[bytes], owners: list[Chosen | None], ask: Ask) -> Reply:
    await ask(None, args)  # first, because it checks the arguments
    for owner in filter(None, owners):
        try:
            await ask(owner, args)
        except CommandError as cause:
            text = f"keyspace {owner.name} may still have keys, so repeat the command: {cause.reply.text}"
            raise CommandError("UNKNOWN", text) from cause
    return OK

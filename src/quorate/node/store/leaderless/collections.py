"""Sets and hashes of leaderless keyspaces.

Replies that count changed elements are relative to a read at level ONE just before the write.
"""

from collections.abc import Iterator
from typing import Final

from quorate.base.common.reply import OK, CommandError, ReplySet, wrong_arity
from quorate.node.store.commands.arguments import ScanOptions, bytes_of
from quorate.node.store.leaderless.steps import Call, Outcome, Step, Work, check_kind, honoured, read_one
from quorate.protocols.leaderless import Add, Remove, RemoveFields, Seen, SetFields

ELEMENT_COUNT_MAX: Final = 10_000
BYTES_MAX: Final = 2 << 20


def _members(call: Call, outcome: Outcome) -> dict[bytes, None]:
    seen = call.seen(outcome)
    check_kind(seen, call.args[1], "set")
    return dict.fromkeys(seen.values)


def _fields(call: Call, outcome: Outcome) -> dict[bytes, bytes]:
    seen = call.seen(outcome)
    check_kind(seen, call.args[1], "hash")
    return dict(pairs(seen))


def pairs(seen: Seen) -> Iterator[tuple[bytes, bytes]]:
    """Yield the fields of a hash with their values."""
    return zip(seen.values[::2], seen.values[1::2], strict=True)


def _look(call: Call) -> Step:
    return Step(call.args[1], level="ONE", is_optional=True)


def _check_size(count: int, size_bytes: int) -> None:
    """Raise CommandError if a set or hash may get too large: every command decodes and sends all of it."""
    if count > ELEMENT_COUNT_MAX or size_bytes > BYTES_MAX:
        raise CommandError(
            "TOOLARGE",
            f"sets and hashes of leaderless keyspaces have at most {ELEMENT_COUNT_MAX} elements and {BYTES_MAX} bytes, "
            f"this one could have {count} and {size_bytes}; use several keys, or a keyspace on Raft",
        )


# -- sets --------


@honoured("SADD", write=True)
def sadd(call: Call) -> Work:
    """Add members; return how many are new."""
    members = tuple(dict.fromkeys(call.args[2:]))
    (look,) = yield (_look(call),)
    held = _members(call, look)
    _check_size(len(held) + len(members), bytes_of(held | dict.fromkeys(members)))
    yield (Step(call.args[1], Add(members)),)
    return sum(member not in held for member in members)


@honoured("SREM", write=True)
def srem(call: Call) -> Work:
    """Remove members; return how many existed."""
    members = tuple(dict.fromkeys(call.args[2:]))
    (look,) = yield (_look(call),)
    held = _members(call, look)
    yield (Step(call.args[1], Remove(members)),)
    return sum(member in held for member in members)


read_one("SMEMBERS", _members, lambda members, _: ReplySet(list(members)))
read_one("SCARD", _members, lambda members, _: len(members))
read_one("SISMEMBER", _members, lambda members, args: int(args[0] in members))
read_one("SMISMEMBER", _members, lambda members, args: [int(member in members) for member in args])


@honoured("SSCAN")
def sscan(call: Call) -> Work:
    """Return the next members from a cursor; every call is a new read."""
    options = ScanOptions(call.args, 2)
    (outcome,) = yield (Step(call.args[1]),)
    members = _members(call, outcome)
    cursor, found = options.select(members, len(members))
    return [cursor, list(found)]


# -- hashes --------


def _set_fields(call: Call) -> Work:
    name = call.args[0].decode().lower()
    if len(call.args) % 2:
        raise CommandError(wrong_arity(name.encode()).code, wrong_arity(name.encode()).text)
    wanted = dict(zip(call.args[2::2], call.args[3::2], strict=True))
    (look,) = yield (_look(call),)
    held = _fields(call, look)
    merged = held | wanted
    _check_size(len(held) + len(wanted), bytes_of(merged) + bytes_of(merged.values()))
    yield (Step(call.args[1], SetFields(tuple(wanted.items()))),)
    return sum(field not in held for field in wanted)


honoured("HSET", write=True)(_set_fields)


@honoured("HMSET", write=True)
def hmset(call: Call) -> Work:
    """Set fields; return OK."""
    yield from _set_fields(call)
    return OK


@honoured("HDEL", write=True)
def hdel(call: Call) -> Work:
    """Remove fields; return how many existed."""
    fields = tuple(dict.fromkeys(call.args[2:]))
    (look,) = yield (_look(call),)
    held = _fields(call, look)
    yield (Step(call.args[1], RemoveFields(fields)),)
    return sum(field in held for field in fields)


read_one("HGET", _fields, lambda fields, args: fields.get(args[0]))
read_one("HMGET", _fields, lambda fields, args: [fields.get(field) for field in args])
read_one("HGETALL", _fields, lambda fields, _: dict(fields.items()))
read_one("HLEN", _fields, lambda fields, _: len(fields))
read_one("HEXISTS", _fields, lambda fields, args: int(args[0] in fields))
read_one("HSTRLEN", _fields, lambda fields, args: len(fields.get(args[0], b"")))
read_one("HKEYS", _fields, lambda fields, _: list(fields))
read_one("HVALS", _fields, lambda fields, _: list(fields.values()))


@honoured("HSCAN")
def hscan(call: Call) -> Work:
    """Return the next fields and values from a cursor; every call is a new read."""
    options = ScanOptions(call.args, 2)
    (outcome,) = yield (Step(call.args[1]),)
    fields = _fields(call, outcome)
    cursor, found = options.select(fields, len(fields))
    return [cursor, [part for field in found for part in (field, fields[field])]]

"""PFADD, PFCOUNT, PFMERGE.

A counter is a string in the format of Redis. Before format 3 it was one of `quorate.sketches`, with another hash
function. A union of both kinds would count common elements twice, so an upgraded cluster still creates the old kind.
"""

from functools import reduce
from typing import Final

from quorate.base.common.numbers import INT_MAX
from quorate.base.common.reply import OK, CommandError, Reply
from quorate.kernel import Undecodable
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ALL, ONE
from quorate.node.store.rdb import BadFormat, hyperloglog
from quorate.node.store.state.machine import UPGRADED
from quorate.node.store.state.space import Space
from quorate.node.store.state.undo import limited_loads
from quorate.sketches import HyperLogLog

command = family("hyperloglog", Where.ORDERED)

_PRECISION: Final = 14
# Cost of decoding a counter / of merging or estimating it.
_LOADED: Final = 1_000
_COMBINED: Final = 4_000
# This many bytes of elements cost 1 for the hash function of Redis.
_HASHED_BYTES: Final = 4
_INVALID: Final = "Key is not a valid HyperLogLog string value."


def _has_redis_format(space: Space, keys: list[bytes]) -> bool:
    """Return whether the counters of a command, including a new one, have the format of Redis."""
    store = space.store
    if store.format < 3:
        return False
    values = [entry.value for key in keys if (entry := space.find_as(key, bytes)) is not None]
    if not any(value.startswith(hyperloglog.MAGIC) for value in values):
        return not values and store.system_space.peek(UPGRADED) is None
    other = next((value for value in values if not value.startswith(hyperloglog.MAGIC)), b"")
    if hyperloglog.old_registers(other):
        raise CommandError("ERR", "a HyperLogLog of Redis and one of an earlier release cannot be combined")
    return True


def _counter(space: Space, key: bytes, *, is_redis: bool) -> HyperLogLog:
    space.store.spend(_LOADED)
    entry = space.find_as(key, bytes)
    if is_redis:
        return HyperLogLog.from_registers(_registers(space, key))
    try:
        counter = HyperLogLog(precision=_PRECISION) if entry is None else HyperLogLog.from_bytes(entry.value)
    except Undecodable:
        counter = None
    if counter is None or counter.precision != _PRECISION:
        raise CommandError("WRONGTYPE", _INVALID)
    return counter


def _registers(space: Space, key: bytes) -> bytearray:
    entry = space.find_as(key, bytes)
    if entry is not None and entry.value[4:5] == b"\1":  # a sparse one is decoded byte by byte
        space.store.spend(max(0, min(len(entry.value), 1 << _PRECISION + 1) - _LOADED))
    try:
        return bytearray(1 << _PRECISION) if entry is None else hyperloglog.decode(entry.value)
    except BadFormat as cause:
        if entry is not None and entry.value.startswith(hyperloglog.MAGIC + b"\1"):
            raise CommandError("INVALIDOBJ", "Corrupted HLL object detected") from cause
        raise CommandError("WRONGTYPE", _INVALID) from cause


def _union(space: Space, keys: list[bytes], *, is_redis: bool) -> HyperLogLog:
    space.store.spend(_COMBINED * len(keys))
    return reduce(HyperLogLog.merge, [_counter(space, key, is_redis=is_redis) for key in keys])


@command("PFADD key [element …]: returns 1 if the counter changed", -2, "write denyoom", ONE)
def _pfadd(space: Space, args: list[bytes]) -> Reply:
    if _has_redis_format(space, args[1:2]):
        space.store.spend(_LOADED + sum(map(len, args[2:])) // _HASHED_BYTES)
        registers = _registers(space, args[1])
        if not hyperloglog.add(registers, args[2:]) and space.find(args[1]) is not None:
            return 0
        space.put(args[1], hyperloglog.encode(registers), None)
        return 1
    counter = _counter(space, args[1], is_redis=False)
    for element in args[2:]:
        counter.add(element)
    data = counter.to_bytes()
    if data == space.value(args[1], bytes):
        return 0
    space.put(args[1], data, None)
    return 1


@command("PFCOUNT key …: estimates the number of different elements", -2, "readonly", ALL)
def _pfcount(space: Space, args: list[bytes]) -> Reply:
    return round(min(_union(space, args[1:], is_redis=_has_redis_format(space, args[1:])).estimate(), INT_MAX))


@command("PFMERGE destination [source …]", -2, "write denyoom", ALL)
def _pfmerge(space: Space, args: list[bytes]) -> Reply:
    with limited_loads(space.store):
        is_redis = _has_redis_format(space, args[1:])
        union = _union(space, args[1:], is_redis=is_redis)
    space.put(args[1], hyperloglog.encode(union.registers) if is_redis else union.to_bytes(), None)
    return OK

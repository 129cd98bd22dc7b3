"""PFADD, PFCOUNT, PFMERGE. A counter is a string of 16 KiB in the format of `quorate.sketches`, not that of Redis."""

from functools import reduce
from typing import Final

from quorate.kernel import Undecodable
from quorate.sketches import HyperLogLog
from quorate.store.command import Where, family
from quorate.store.commands.arguments import ALL, ONE
from quorate.store.commands.numbers import INT_MAX
from quorate.store.reply import OK, CommandError, Reply
from quorate.store.state.space import Space

command = family("hyperloglog", Where.ORDERED)

_PRECISION: Final = 14
# Cost of decoding a counter / of merging or estimating it.
_LOADED: Final = 1_000
_COMBINED: Final = 4_000


def _counter(space: Space, key: bytes) -> HyperLogLog:
    space.store.spend(_LOADED)
    entry = space.find_as(key, bytes)
    try:
        counter = HyperLogLog(precision=_PRECISION) if entry is None else HyperLogLog.from_bytes(entry.value)
    except Undecodable:
        counter = None
    if counter is None or counter.precision != _PRECISION:
        raise CommandError("WRONGTYPE", "Key is not a valid HyperLogLog string value.")
    return counter


def _union(space: Space, keys: list[bytes]) -> HyperLogLog:
    space.store.spend(_COMBINED * len(keys))
    return reduce(HyperLogLog.merge, [_counter(space, key) for key in keys])


@command("PFADD key [element …]: returns 1 if the counter changed", -2, "write denyoom", ONE)
def _pfadd(space: Space, args: list[bytes]) -> Reply:
    counter = _counter(space, args[1])
    for element in args[2:]:
        counter.add(element)
    data = counter.to_bytes()
    if data == space.value(args[1], bytes):
        return 0
    space.put(args[1], data, None)
    return 1


@command("PFCOUNT key …: estimates the number of different elements", -2, "readonly", ALL)
def _pfcount(space: Space, args: list[bytes]) -> Reply:
    return round(min(_union(space, args[1:]).estimate(), INT_MAX))


@command("PFMERGE destination [source …]", -2, "write denyoom", ALL)
def _pfmerge(space: Space, args: list[bytes]) -> Reply:
    space.put(args[1], _union(space, args[1:]).to_bytes(), None)
    return OK

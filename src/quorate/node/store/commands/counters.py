"""INCR, DECR and their variants: strings that contain numbers."""

from quorate.base.common.numbers import INT_MAX, INT_MIN, integer
from quorate.base.common.reply import CommandError, Reply
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE
from quorate.node.store.commands.long_double import add, extended, printed
from quorate.node.store.state.space import Space

command = family("string", Where.ORDERED)


@command("INCR key", 2, "write denyoom fast", ONE, sign=1, works_in=Where.ANYWHERE)
@command("DECR key", 2, "write denyoom fast", ONE, sign=-1, works_in=Where.ANYWHERE)
@command("INCRBY key increment", 3, "write denyoom fast", ONE, sign=1, works_in=Where.ANYWHERE)
@command("DECRBY key decrement", 3, "write denyoom fast", ONE, sign=-1, works_in=Where.ANYWHERE)
def _add(space: Space, args: list[bytes], *, sign: int) -> Reply:
    delta = sign * integer(args[2]) if len(args) == 3 else sign
    if delta > INT_MAX:
        raise CommandError("ERR", "decrement would overflow")
    entry = space.find_as(args[1], bytes)
    value = delta if entry is None else integer(entry.value) + delta
    if not INT_MIN <= value <= INT_MAX:
        raise CommandError("ERR", "increment or decrement would overflow")
    space.rewrite(args[1], entry, b"%d" % value)
    return value


@command("INCRBYFLOAT key increment: returns the new value as a string", 3, "write denyoom fast", ONE)
def _incrbyfloat(space: Space, args: list[bytes]) -> Reply:
    entry = space.find_as(args[1], bytes)
    old = extended(b"0" if entry is None else entry.value)
    value = printed(add(old, extended(args[2])))
    space.rewrite(args[1], entry, value)
    return value

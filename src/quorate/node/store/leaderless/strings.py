"""Strings, counters and keys of leaderless keyspaces."""

from functools import partial

from quorate.base.common.numbers import INT_MAX, INT_MIN, integer, syntax_error
from quorate.base.common.reply import OK, CommandError, SimpleString, wrong_arity
from quorate.node.store.commands.arguments import ALL, PAIRS, clamp
from quorate.node.store.leaderless.steps import Call, Outcome, Step, Work, check_kind, honoured, one_value, read_one
from quorate.protocols.leaderless import AnyChange, Count, Delete, Put

_COUNT_AT_ONCE_MAX = 10_000
"""Maximum number of keys of one command."""


def _value(call: Call, outcome: Outcome) -> bytes | None:
    return one_value(call.seen(outcome), call.args[1])


read_one("GET", _value, lambda value, _: value)
read_one("STRLEN", _value, lambda value, _: len(value or b""))


def _range(call: Call) -> Work:
    start, end = integer(call.args[2]), integer(call.args[3])
    (outcome,) = yield (Step(call.args[1]),)
    value = _value(call, outcome) or b""
    first, stop = clamp(start, end, len(value))
    return value[first:stop]


honoured("GETRANGE")(_range)
honoured("SUBSTR")(_range)


@honoured("MGET", ALL)
def mget(call: Call) -> Work:
    """Return the values of several keys, read independently; None for a key that is absent or not a string."""
    keys = _keys(call)
    outcomes = yield [Step(key) for key in keys]
    found: list[bytes | None] = []
    for key, outcome in zip(keys, outcomes, strict=True):
        seen = call.seen(outcome)
        found.append(one_value(seen, key) if seen.kind in ("string", "counter") else None)
    return list(found)


@honoured("SET", write=True)
def set_(call: Call) -> Work:
    """Set a string; options that depend on the old value or set an expiry are refused."""
    for word in call.args[3:]:
        name = word.upper()
        if name in (b"NX", b"XX", b"GET"):
            raise CommandError(
                "ERR", f"SET {name.decode()} needs one order of all writes, which a leaderless keyspace does not have"
            )
        if name != b"KEEPTTL":
            raise CommandError("ERR", "keys of a leaderless keyspace do not expire: use SET without an expiry")
    yield (Step(call.args[1], Put(call.args[2], call.note)),)
    return OK


@honoured("MSET", PAIRS, write=True)
def mset(call: Call) -> Work:
    """Set several strings independently: not atomic."""
    if len(call.args) % 2 == 0:
        raise CommandError(wrong_arity(b"mset").code, wrong_arity(b"mset").text)
    pairs = dict(zip(call.args[1::2], call.args[2::2], strict=True))
    if len(pairs) > _COUNT_AT_ONCE_MAX:
        raise CommandError("TOOLARGE", f"at most {_COUNT_AT_ONCE_MAX} keys at once")
    yield [Step(key, Put(value, call.note)) for key, value in pairs.items()]
    return OK


def _count(call: Call, amount: int) -> Work:
    if not INT_MIN <= amount <= INT_MAX:
        raise CommandError("ERR", "value is not an integer or out of range")
    (outcome,) = yield (Step(call.args[1], Count(amount)),)
    seen = call.seen(outcome)
    # At level NONE the answer has no cell.
    return int(seen.values[0]) if seen.kind == "counter" and seen.values else 0


def _add(call: Call, sign: int) -> Work:
    return _count(call, sign * (integer(call.args[2]) if len(call.args) > 2 else 1))


for _name, _sign in (("INCR", 1), ("INCRBY", 1), ("DECR", -1), ("DECRBY", -1)):
    honoured(_name, write=True)(partial(_add, sign=_sign))


def _delete(call: Call) -> Work:
    keys = list(dict.fromkeys(_keys(call)))
    looks = yield [Step(key, level="ONE", is_optional=True) for key in keys]
    there = [call.seen(look).kind != "none" for look in looks]
    yield [Step(key, Delete(call.note), context=call.token(look)) for key, look in zip(keys, looks, strict=True)]
    return sum(there)


honoured("DEL", ALL, write=True)(_delete)
honoured("UNLINK", ALL, write=True)(_delete)


def _exists(call: Call) -> Work:
    outcomes = yield [Step(key) for key in _keys(call)]
    return sum(call.seen(outcome).kind != "none" for outcome in outcomes)


honoured("EXISTS", ALL)(_exists)
honoured("TOUCH", ALL)(_exists)


@honoured("TYPE")
def type_(call: Call) -> Work:
    """Return the type of a key; a counter is a string, as in Redis."""
    (outcome,) = yield (Step(call.args[1]),)
    kind = call.seen(outcome).kind
    return SimpleString("string" if kind == "counter" else kind)


def _ttl(call: Call) -> Work:
    (outcome,) = yield (Step(call.args[1]),)
    return -2 if call.seen(outcome).kind == "none" else -1


for _name in ("TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"):
    honoured(_name)(_ttl)


@honoured("QUORATE.SIBLINGS")
def siblings(call: Call) -> Work:
    """Return [token, values]: all concurrent values of a string, and the token to resolve them with."""
    (outcome,) = yield (Step(call.args[1]),)
    seen = call.seen(outcome)
    check_kind(seen, call.args[1], "string", "counter")
    return [call.token(outcome), list(seen.values)]


@honoured("QUORATE.RESOLVE", write=True)
def resolve(call: Call) -> Work:
    """Replace the values of a token by one value, or delete them; return how many values remain."""
    _, key, token, *rest = call.args
    if len(rest) > 1:
        raise syntax_error()
    change: AnyChange = Put(rest[0], call.note) if rest else Delete(call.note)
    (outcome,) = yield (Step(key, change, context=token),)
    return len(call.seen(outcome).values)


def _keys(call: Call) -> list[bytes]:
    keys = call.args[1:]
    if len(keys) > _COUNT_AT_ONCE_MAX:
        raise CommandError("TOOLARGE", f"at most {_COUNT_AT_ONCE_MAX} keys at once")
    return keys

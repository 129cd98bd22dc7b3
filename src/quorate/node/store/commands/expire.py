"""EXPIRE, TTL, PERSIST and their variants."""

from quorate.base.common.numbers import INT_MAX, INT_MIN, integer
from quorate.base.common.reply import CommandError, Reply
from quorate.node.store.command import Where, family
from quorate.node.store.commands.arguments import ONE
from quorate.node.store.state.space import Space

command = family("keyspace", Where.ORDERED)


@command("EXPIRE key seconds [NX | XX | GT | LT]", -3, "write fast", ONE, unit_ms=1000)
@command("PEXPIRE key milliseconds [NX | XX | GT | LT]", -3, "write fast", ONE, unit_ms=1)
@command("EXPIREAT key unix-time-seconds [NX | XX | GT | LT]", -3, "write fast", ONE, unit_ms=1000, is_absolute=True)
@command("PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]", -3, "write fast", ONE, unit_ms=1, is_absolute=True)
def _expire(space: Space, args: list[bytes], *, unit_ms: int, is_absolute: bool = False) -> Reply:
    words = _options(args[3:])
    number = integer(args[2]) * unit_ms
    base_ms = 0 if is_absolute else space.store.horizon_ms
    if not INT_MIN <= number <= INT_MAX - base_ms:
        name = args[0].decode("ascii").lower()
        raise CommandError("ERR", f"invalid expire time in '{name}' command")
    number = space.store.log_time.to_expiry(number, space.store.time_ms) if is_absolute else number + base_ms
    entry = space.find(args[1])
    if entry is None:
        return 0
    old = entry.expires_ms
    if (
        ("NX" in words and old)
        or ("XX" in words and not old)
        or ("GT" in words and (not old or number <= old))
        or ("LT" in words and old and number >= old)
    ):
        return 0
    if number <= space.store.horizon_ms:
        space.remove(args[1])
    else:
        space.set_expiry(args[1], number)
    return 1


def _options(texts: list[bytes]) -> set[str]:
    words: set[str] = set()
    for text in texts:
        word = text.decode("latin-1").upper()
        if word not in ("NX", "XX", "GT", "LT"):
            raise CommandError("ERR", f"Unsupported option {text[:128].decode('utf-8', 'replace')}")
        words.add(word)
    if "NX" in words and len(words) > 1:
        raise CommandError("ERR", "NX and XX, GT or LT options at the same time are not compatible")
    if {"GT", "LT"} <= words:
        raise CommandError("ERR", "GT and LT options at the same time are not compatible")
    return words


@command("TTL key", 2, "readonly fast", ONE, in_seconds=True, works_in=Where.ANYWHERE)
@command("PTTL key", 2, "readonly fast", ONE, works_in=Where.ANYWHERE)
@command("EXPIRETIME key", 2, "readonly fast", ONE, in_seconds=True, is_absolute=True, works_in=Where.ANYWHERE)
@command("PEXPIRETIME key", 2, "readonly fast", ONE, is_absolute=True, works_in=Where.ANYWHERE)
def _ttl(space: Space, args: list[bytes], *, in_seconds: bool = False, is_absolute: bool = False) -> Reply:
    entry = space.find(args[1])
    if entry is None:
        return -2
    if not entry.expires_ms:
        return -1
    store = space.store
    span_ms = store.log_time.to_date(entry.expires_ms) if is_absolute else entry.expires_ms - store.horizon_ms
    return (span_ms + 500) // 1000 if in_seconds else span_ms


@command("PERSIST key", 2, "write fast", ONE)
def _persist(space: Space, args: list[bytes]) -> Reply:
    entry = space.find(args[1])
    if entry is None or not entry.expires_ms:
        return 0
    space.set_expiry(args[1], 0)
    return 1

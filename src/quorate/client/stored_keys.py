"""Keeps the plain keys of a project's tests apart from its real ones: they are stored below a prefix.

So are the keys in keyspaces, and those of settings, flags, rate limits, cached results and wide rows. The other
services choose their own names for tests, so their keys stay as they are.
"""

import re
from typing import Any, Final

from quorate.base.common.key_positions import POSITIONS, keys_at, routing_keys
from quorate.base.common.keys import prefix_end
from quorate.client.values import Key, to_bytes
from quorate.kernel.errors import UsageError

# Perhaps after the name of a keyspace.
_OF_A_SERVICE: Final = re.compile(rb"(?:[\w-]+:)?(?:quorate:(?!(?:cache|config|flags|rate|rows):)|django:\{)")
# These reach keys that they do not name, or name keys in their options or replies.
_UNBOUNDED: Final = frozenset(b"DBSIZE FLUSHALL FLUSHDB KEYS LMPOP RANDOMKEY SCAN XREAD XREADGROUP ZMPOP".split())
_WITH_OPTIONS: Final = (b"SORT", b"GEORADIUS")
WRITTEN_KEYS: Final = b"quorate-written-in:"
"""Between the prefix and the name of a keyspace: the set of the keys that tests have written through `Keyspace`."""
_KEY_OPTIONS: Final = frozenset([b"BY", b"GET", b"STORE", b"STOREDIST"])


def prefix_for(project: Any, key: bytes) -> bytes:
    """Return what precedes a key; nothing for a stored one. `project` is None for a client that no project owns."""
    if project is None or _OF_A_SERVICE.match(key):
        return b""
    prefix: bytes = project.prefix_of_keys()
    return b"" if key.startswith(prefix) else prefix


def stored_key(project: Any, key: Key) -> bytes:
    """Return the name in the store."""
    name = to_bytes(key)
    return name if project is None else prefix_for(project, name) + name


def given_key(project: Any, stored: bytes) -> bytes:
    """Return the name that a program uses for a key of the store."""
    return stored if project is None else stored.removeprefix(project.prefix_of_keys())


def stored_command(project: Any, args: list[bytes]) -> list[bytes]:
    """Return a command with stored keys. In tests, raise UsageError for one that could reach real keys."""
    if not prefix_for(project, b"") or (name := args[0]) not in POSITIONS:
        return args
    has_key_option = name.startswith(_WITH_OPTIONS) and any(word.upper() in _KEY_OPTIONS for word in args[2:])
    if name in _UNBOUNDED or has_key_option:
        if any(map(_OF_A_SERVICE.match, routing_keys(args) or args)):
            return args
        raise UsageError(
            f"tests have their own keys, which this {name.decode()} would leave. Use scan() and commands that name "
            "their keys, or a client of quorate.connect() for the real keys"
        )
    first, last, step, count_at, _names_tenure = POSITIONS[name]
    places = [word if place == count_at else b"%d" % place for place, word in enumerate(args)]
    keys = {int(place) for place in keys_at(places, first, last, step, count_at)}
    return [stored_key(project, word) if place in keys else word for place, word in enumerate(args)]


def stored_bounds(project: Any, first: bytes, last: bytes) -> tuple[bytes, bytes, int]:
    """Return the bounds of a scan in the store, and the length of the prefix that its results have there."""
    if not (prefix := prefix_for(project, first)):
        return first, last, 0
    return prefix + first, prefix + last if last else prefix_end(prefix) or b"", len(prefix)

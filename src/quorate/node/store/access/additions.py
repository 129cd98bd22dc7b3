"""What a request would store, for quotas."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from quorate.base.common.commands import Command, transaction_parts
from quorate.base.common.options import unwrap
from quorate.base.common.reply import ReplyError
from quorate.kernel import Malformed
from quorate.node.store import cleanups
from quorate.node.store.access.needs import LEVELS, Area
from quorate.node.store.command import find, keys_of
from quorate.node.store.state.eviction_settings import KEY_BYTES
from quorate.protocols import transactions as ranges


class Addition(NamedTuple):
    """A write to one key that may need space."""

    key: bytes
    size_bytes: int
    # Only if it sets a string.
    value: bytes
    is_cleanup: bool = False


def additions(areas: Sequence[Area], db: int, args: list[bytes], outer: int = 0) -> Iterator[Addition]:
    """Yield those of a request and of the calls inside it. `outer` is the level of the call around it."""
    name = args[0].lower().decode("latin-1") if args else ""
    if (level := LEVELS.get(name, outer + 1)) <= outer:
        return
    if name in ("quorate.once", "quorate.atend"):
        yield from additions(areas, db, args[3:], level)
    elif name == "quorate.do" and not isinstance(inner := unwrap(args), ReplyError):
        area = next((one for one in areas if one.name == inner[0].keyspace), None)
        for one in additions(areas, db, inner[1], level):
            yield one._replace(key=area.prefix + one.key) if area else one
    elif name == "quorate.exec" and len(args) == 2:
        parts = transaction_parts(Command(db, args))
        found = [one for part in parts for one in additions(areas, part.db, part.args, level)]
        deleted = [key for part in parts if part.args[0] == b"DEL" for key in part.args[1:]]
        is_cleanup = bool(deleted) and cleanups.is_declared(deleted, (one.key for one in found))
        yield from (one._replace(is_cleanup=True) for one in found) if is_cleanup else found
    elif name == "quorate.ranges" and len(args) == 3:
        with suppress(Malformed):
            yield from _in_ranges(ranges.REQUESTS.decode(args[2])[1])
    elif args and (spec := find(args[0])) and "denyoom" in spec.flags and spec.accepts(len(args)):
        values = dict(zip(args[1::2], args[2::2], strict=False)) if name in ("mset", "set") else {}
        keys = keys_of(spec, args) or [b""]
        size_bytes = KEY_BYTES + sum(map(len, args)) // len(keys)
        yield from (Addition(key, size_bytes, values.get(key, b"")) for key in keys)


def _in_ranges(request: ranges.Request) -> Iterator[Addition]:
    for commit in request.commits if isinstance(request, ranges.Commits) else [request]:
        if isinstance(commit, ranges.Commit):
            written = {key: stored[1:] for key, stored in commit.writes.items() if stored}
            is_cleanup = cleanups.is_declared((key for key in commit.writes if key not in written), written)
            yield from (
                Addition(key, KEY_BYTES + len(key) + len(value), value, is_cleanup) for key, value in written.items()
            )

"""Checks a call, and all calls inside it, against the permissions of a user.

The defaults are strict, so that a new command is safe: a write needs its keys for reading too, and a command on data
that names no key needs all keys.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from hashlib import sha1
from itertools import islice, pairwise
from typing import Final, NamedTuple, assert_never

from quorate.base.common.commands import Command, transaction_body, transaction_parts
from quorate.base.common.keys import GRANTED_PREFIX, prefix_end
from quorate.base.common.options import unwrap
from quorate.base.common.reply import CommandError, ReplyError, printable
from quorate.base.datatypes.rows import key_for_pages
from quorate.kernel import Malformed
from quorate.node.store.access.classes import name_of
from quorate.node.store.access.user import User
from quorate.node.store.command import CommandSpec, find, keys_of
from quorate.node.store.glob import fixed_prefix
from quorate.protocols import transactions as ranges

WRAPPERS: Final = ("quorate.once", "quorate.read", "quorate.do", "quorate.ask")
"""They need only the permissions of the command at their end."""
LEVELS: Final = {
    **dict.fromkeys(("eval.as", "eval.as_ro"), 0),  # only a node may choose the permissions of a script
    **dict.fromkeys(("quorate.once", "quorate.read"), 1),
    **dict.fromkeys(("quorate.do", "quorate.ask"), 2),
    "quorate.exec": 3,
    **dict.fromkeys(("quorate.atend", "quorate.ranges"), 4),
}
"""The commands that contain others. Each may contain only those of a higher level; a client has level 0."""
# Checking more would block the node.
_ARG_COUNT_MAX: Final = 32_000


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


_FOR_ALL: Final = _names(
    "acl|whoami client|maint_notifications quorate.keyspaces quorate.level quorate.probe quorate.status quorate.trace "
    "quorate.unwatch"
)
# Writes that reveal no value, with the classification of Redis.
_BLIND: Final = _names(
    "append del expire expireat flushall flushdb hdel hmset hset hsetnx linsert lpush lpushx lrem lset ltrim mset "
    "msetnx persist pexpire pexpireat pfadd psetex rpush rpushx sadd set setex setnx setrange srem unlink xack xadd "
    "xdel xgroup xsetid xtrim zadd zrem zremrangebylex zremrangebyrank zremrangebyscore quorate.absorb quorate.append "
    "quorate.delete quorate.put quorate.qgroupput quorate.qput geoadd restore"
)
# The modes of the first key and of the others.
_MODES: Final = {
    **dict.fromkeys(_BLIND, ("W", "W")),
    **dict.fromkeys(_names("blmove brpoplpush lmove rename renamenx rpoplpush smove"), ("RW", "W")),
    **dict.fromkeys(_names("bitop sdiffstore sinterstore sunionstore"), ("W", "R")),
    **dict.fromkeys(_names("geosearchstore zdiffstore zinterstore zrangestore zunionstore"), ("W", "R")),
    "copy": ("R", "W"),
    **dict.fromkeys(_names("georadius georadiusbymember sort"), ("R", "W")),
    "pfmerge": ("RW", "R"),
}


class Area(NamedTuple):
    """Where the keys of a declared keyspace are."""

    name: str
    # -1 if it is selected only by name.
    db: int
    prefix: bytes
    # Whether its keys are in the store that runs scripts.
    is_raft: bool


def keyspace_of(areas: Sequence[Area], db: int, key: bytes, end: bytes | None = None) -> str | None:
    """Return the keyspace of a key or span, in the terms of `User.may`."""
    for area in areas:
        if area.db == db and key.startswith(area.prefix):
            limit = prefix_end(area.prefix)
            return area.name if end is None or limit is None or b"" < end <= limit else None
        if area.db == db and end is not None and key < area.prefix and not b"" < end <= area.prefix:
            return None
    return ""


class DeniedError(CommandError):
    """A call is not allowed. The reason is "command", "key" or "channel"."""

    def __init__(self, reason: str, what: str) -> None:
        verb = "run" if reason == "command" else "access"
        super().__init__("NOPERM", f"this user has no permissions to {verb} the '{what}' {reason}")
        self.reason, self.what = reason, what


class _Need(NamedTuple):
    modes: str
    key: bytes
    # As in `User.may`.
    end: bytes | None = None
    # None: the database of the call; -1: all.
    db: int | None = None


class Guard(NamedTuple):
    """Decides what one user may do in a cluster with these keyspaces."""

    user: User
    areas: Sequence[Area]
    is_script: bool = False
    # Whether a script is also refused a span that is only partly in a keyspace which it cannot access; format 3.
    checks_spans: bool = False

    def check(self, db: int, args: list[bytes], spec: CommandSpec, named: Area | None = None, outer: int = 0) -> None:
        """Raise DeniedError unless a call is allowed.

        `named` is the keyspace that a wrapper has selected, and `outer` is the level of the call around this one.
        """
        name = name_of(spec, args)
        level = LEVELS.get(spec.name, outer + 1)
        if level <= outer:
            raise DeniedError("command", name)
        if name in _FOR_ALL or "no_auth" in spec.flags:
            return
        if name == "quorate.keep":
            return  # the port checks each of its renewals as a QUORATE.TAKE
        if name == "quorate.sqlinfo" and self.user.may_run("quorate.sqlkill"):
            return  # a user who may end all transactions needs their ids, and the list has no values
        if name in WRAPPERS:
            self._check_wrapper(db, name, args, level)
        elif spec.name == "quorate.ranges":
            self._check_ranges(args)
        else:
            self.check_use(name, args)
            if self.is_script or not self.user.has_all_keys:
                _limit(len(args))
                for need in _needs(spec, args):
                    self._check_need(need, db, named)
        if name == "quorate.exec":
            parts = transaction_parts(Command(db, args))
            if not parts and transaction_body(args) is None:  # a replica of format 2 with more stack might decode it
                raise CommandError("ERR", "the transaction cannot be decoded")
            _limit(len(parts) if self.user.has_all_keys else sum(len(part.args) for part in parts))
            for part in parts:
                self._check_inner(part.db, part.args, named, level)
        elif name in ("quorate.sql", "quorate.sqlinfo") and not self.user.has_all_keys:
            self.check_database("RW" if spec.is_write else "R", args[1])
        elif name == "quorate.atend" and len(args) > 3:
            self._check_inner(db, args[3:], named, level)

    def check_database(self, modes: str, turn: bytes) -> None:
        """Check all keys of the SQL database that the name of a turn stands for."""
        prefix, _, keyspace = turn.rpartition(b"turn:")
        area = self._area(keyspace.decode(errors="replace")) if keyspace else None
        self._check_need(_span(modes, prefix), 0, area)

    def check_use(self, name: str, args: list[bytes]) -> None:
        """Check the command, its channels and its script, but not its keys."""
        user = self.user
        if not user.may_run(name):
            raise DeniedError("command", name)
        if name in ("publish", "spublish", "subscribe", "ssubscribe", "psubscribe"):
            for channel in args[1:2] if name.endswith("publish") else args[1:]:
                if not user.may_use_channel(channel, is_pattern=name == "psubscribe"):
                    raise DeniedError("channel", printable(channel))
        elif user.scripts and name.startswith(("eval", "script|load")):
            script = b"".join(args[2:3] if name == "script|load" else args[1:2])
            digest = printable(script).lower() if "sha" in name else sha1(script, usedforsecurity=False).hexdigest()
            if f"script={digest}" not in user.scripts:
                raise DeniedError("command", f"{name} {digest}")

    def _check_need(self, need: _Need, db: int, named: Area | None) -> None:
        db = db if need.db is None else need.db
        if named is not None:
            end = need.end and named.prefix + need.end
            need = _Need(need.modes, named.prefix + need.key, _span("", named.prefix).end if end == b"" else end)
        keyspace = named.name if named else keyspace_of(self.areas, db, need.key, need.end)
        if not self.user.may(need.modes, need.key, need.end, None if need.db == -1 else keyspace):
            raise DeniedError("key", printable(need.key) + ("" if need.end is None else "*"))
        if self.is_script and any(area.name == keyspace and not area.is_raft for area in self.areas):
            raise CommandError("CROSSKEYSPACE", f"scripts cannot access keyspace {keyspace}; use plain commands")
        for area in self.areas if self.checks_spans and need.end is not None else ():
            is_before, limit = need.end and need.end <= area.prefix, prefix_end(area.prefix)
            if (
                not area.is_raft
                and area.db >= 0
                and db in (area.db, -1)
                and not (is_before or (limit and limit <= need.key))
            ):
                raise CommandError("CROSSKEYSPACE", f"scripts cannot access keyspace {area.name}; use plain commands")

    def _check_inner(self, db: int, args: list[bytes], named: Area | None, level: int) -> None:
        if spec := find(args[0]):  # no wrapper executes anything but store commands
            self.check(db, args, spec, named, level)

    def _area(self, name: str) -> Area:
        return next((area for area in self.areas if area.name == name), Area(name, -1, b"", is_raft=False))

    def _check_wrapper(self, db: int, name: str, args: list[bytes], level: int) -> None:
        match name, args:
            case ("quorate.once", [_, _, b"0", b"EXISTS", _]) | ("quorate.read", [_, _, b"EXISTS", b"-"]):
                return  # the Python client opens a session, or probes the connection of its watches
            case ("quorate.once", [_, _, _, *inner]) | ("quorate.read", [_, _, *inner]):
                self._check_inner(db, inner, None, level)
                return
        unwrapped = unwrap(args)
        if isinstance(unwrapped, ReplyError):
            raise CommandError(unwrapped.code, unwrapped.text)
        (options, inner), named = unwrapped, None
        if options.keyspace and (spec := find(inner[0])):
            area = self._area(options.keyspace)
            db, named = area.db, None if area.is_raft else area
            if area.is_raft and spec.first_key:  # as in `Chooser`, which does not rename keys in other positions
                places = slice(spec.first_key, spec.last_key + 1 or None, spec.step)
                inner[places] = [area.prefix + key for key in inner[places]]
        self._check_inner(db, inner, named, level)

    def _check_ranges(self, args: list[bytes]) -> None:
        try:
            _, name, body = args
            _, request = ranges.REQUESTS.decode(body)
        except Malformed, ValueError:
            raise DeniedError("command", "quorate.ranges") from None
        area = self._area(name.decode(errors="replace"))
        needs = list(islice(_range_needs(request), _ARG_COUNT_MAX + 1))
        _limit(len(needs))
        for modes, key, end, _ in needs:
            self.check_use("quorate.ranges|read" if modes == "R" else "quorate.ranges|write", args)
            if (modes, key, end) != ("R", ranges.CATALOG, None):
                is_index = max(key, end or b"") >= ranges.RESERVED  # the entries of global indexes reveal any key
                self._check_need(_span(modes, b"") if is_index else _Need(modes, key, end), area.db, area)


def _limit(count: int) -> None:
    if count > _ARG_COUNT_MAX:
        raise CommandError("TOOLARGE", f"a request of this user may have {_ARG_COUNT_MAX:,} words or keys; split it")


def _span(modes: str, prefix: bytes) -> _Need:
    return _Need(modes, prefix, prefix_end(prefix) or b"")


def _range_needs(request: ranges.Request) -> Iterator[_Need]:
    match request:
        case ranges.Get(keys=read) if (owner := key_for_pages(read)) is not None:
            yield _Need("R", owner)
        case ranges.Get() | ranges.Claim():
            yield from (_Need("R" if isinstance(request, ranges.Get) else "W", key) for key in request.keys)
        case ranges.Scan(start, end):
            yield _Need("R", start, end)
        case ranges.Check(keys):
            yield from (_Need("R", key) for key in keys.points)
            yield from (_Need("R", start, end) for start, end in keys.spans)
        case ranges.Commit():
            yield from _range_needs(ranges.Check(request.compared, 0))
            yield from (_Need("W", key) for key in request.writes)
        case ranges.Commits(commits):
            yield from (need for commit in commits for need in _range_needs(commit))
        case ranges.Describe(with_ranges):
            yield from [_Need("R", b"", ranges.END)] * with_ranges  # the bounds of ranges are keys
        case _:
            assert_never(request)


def _needs(spec: CommandSpec, args: list[bytes]) -> Iterator[_Need]:
    """Yield the keys and spans that a call may access."""
    first, rest = _MODES.get(spec.name, ("RW", "RW") if spec.is_write else ("R", "R"))
    match spec.name, args:
        case "quorate.exec" | "script" | "lolwut", _:
            pass
        case "quorate.take" | "quorate.release" | "quorate.holders" | "quorate.atend", [_, name, *_]:
            yield _Need(first, name, db=0)  # all databases share the names of locks
        case "quorate.takemany" | "quorate.releasemany", _:
            yield from (_Need(first, name, db=0) for name in keys_of(spec, args))
        case "quorate.watch", [_, prefix, *_]:
            if not (prefix.startswith(GRANTED_PREFIX) and len(prefix) == len(GRANTED_PREFIX) + 16):  # a random name
                yield _span("R", prefix)
        case "quorate.eappend" | "quorate.eread", [_, prefix, *_]:
            yield _span(first, prefix)
        case "quorate.scan" | "quorate.only", [_, start, end, *_]:
            yield _Need("R", start, end)
        case "keys", [_, pattern]:
            yield _span("R", fixed_prefix(pattern))
        case "scan", _:
            options = dict(zip(map(bytes.upper, args[2::2]), args[3::2], strict=False))  # the last MATCH counts
            yield _span("R", fixed_prefix(options.get(b"MATCH", b"")))
        case "dbsize" | "randomkey" | "flushdb", _:
            yield _span(first, b"")
        case _:
            keys = keys_of(spec, args)
            yield from (_Need(rest if place else first, key) for place, key in enumerate(keys))
            if keys:
                yield from _option_needs(spec.name, args)
            elif (spec.is_write or spec.is_readonly) and not spec.name.startswith("eval"):
                yield _Need(first, b"", b"", db=-1)


def _option_needs(name: str, args: list[bytes]) -> Iterator[_Need]:
    """Yield what the options of a call add. Any word that may be an option counts as one."""
    if name in ("set", "zadd") and any(word.upper() in (b"GET", b"INCR") for word in args[2 + (name == "set") :]):
        yield _Need("RW", args[1])
    elif name in ("sort", "sort_ro"):
        for word, pattern in pairwise(args[2:]):
            if word.upper() in (b"BY", b"GET") and b"*" in pattern:
                yield _span("R", pattern.partition(b"*")[0])
    elif name in ("move", "copy"):
        for word in args[2 + (name == "copy") :]:
            with suppress(ValueError):
                yield _Need("W", args[1 + (name == "copy")], db=int(word))

"""Keyspace notifications: publishes the changes that this node applies to its own subscribers."""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from quorate.base.env import Background
from quorate.node.doors.resp.pubsub import PubSub
from quorate.node.doors.resp.range_changes import RangeChanges
from quorate.node.store import Backend, Change, Limits, ReplyError, access, maxmemory

_ALL: Final = "g$lshzxetd"
LETTERS: Final = _ALL + "AKE"
"""The valid letters of `notify-keyspace-events`."""
_CHANNEL: Final = re.compile(rb"__key(space|event)@(\d{1,2})__:(.*)", re.DOTALL)

# Class → its events. An event has the name of its command; further commands follow after slashes.
_TABLE: Final = {
    "g": "del/unlink/getdel/quorate.delete expire/pexpire/expireat/pexpireat/getex persist rename_from rename_to "
    "move_from move_to copy_to/copy",
    "$": "set/setnx/setex/psetex/getset/mset/msetnx/bitop/quorate.put setrange append incrby/incr/decr/decrby "
    "incrbyfloat setbit/bitfield pfadd/pfmerge",
    "l": "lpush/lpushx rpush/rpushx lpop rpop linsert lset lrem ltrim sortstore/sort",
    "s": "sadd srem spop sinterstore sunionstore sdiffstore",
    "h": "hset/hsetnx/hmset hincrby hincrbyfloat hdel",
    "z": "zadd/geoadd zincr/zincrby zrem zremrangebyscore zremrangebyrank zremrangebylex zpopmin zpopmax zinterstore "
    "zunionstore zdiffstore zrangestore geosearchstore georadiusstore/georadius/georadiusbymember",
    "t": "xadd xdel xtrim xsetid xgroup-create xgroup-destroy xgroup-setid xgroup-createconsumer xgroup-delconsumer",
    "x": "expired",
    "e": "evicted",
}
_EVENTS: Final = {
    name: (letter, names.partition(b"/")[0])
    for letter, events in _TABLE.items()
    for names in events.encode().split()
    for name in names.split(b"/")
}


def _steps(change: Change) -> list[bytes]:
    """Return what a command did to one of its keys, as names in `_EVENTS`."""
    args = change.command
    name = args[0].lower()
    match name:
        case b"rename" | b"renamenx" | b"move":
            return [name.removesuffix(b"nx") + (b"_from" if change.kind == "delete" else b"_to")]
        case b"smove" | b"rpoplpush" | b"lmove":
            source, target = (b"r", b"l") if name != b"lmove" else (args[3][:1].lower(), args[4][:1].lower())
            steps = (b"sadd", b"srem") if name == b"smove" else (target + b"push", source + b"pop")
            return [step for step, key in zip(steps, (args[2], args[1]), strict=True) if key == change.key]
        case b"lmpop" | b"zmpop":
            side = (args[-3] if args[-1].isdigit() else args[-1]).lower()
            return [side[:1] + b"pop" if name == b"lmpop" else b"zpop" + side]
        case b"set" if any(word.upper() in (b"EX", b"PX", b"EXAT", b"PXAT") for word in args[3:]):
            return [name, b"expire"]
        case b"setex" | b"psetex":
            return [name, b"expire"]
        case b"getex" if args[-1].upper() == b"PERSIST":
            return [b"persist"]
        case b"xgroup":
            return [b"xgroup-" + args[1].lower()]
    return [name]


def _events(change: Change) -> list[tuple[str, bytes]]:
    """Return class and name of the events of a change."""
    if change.kind == "expire":
        return [_EVENTS[b"expired"]]
    if change.command == [maxmemory.EVICT]:
        return [_EVENTS[b"evicted"]]
    events = [_EVENTS[step] for step in _steps(change) if step in _EVENTS]
    if change.kind == "put" or not events or events[0][1].endswith(b"_from"):
        return events
    removals = [(letter, name) for letter, name in events if letter in "lshz" and not name.endswith(b"store")]
    return [*removals, _EVENTS[b"del"]]


class Notifications:
    """Subscribes to the backend only while notifications are enabled."""

    def __init__(self, backend: Backend, pubsub: PubSub, background: Background) -> None:
        self.ranges = RangeChanges(backend, background, self._on_range_change)
        self._backend = backend
        self._pubsub = pubsub
        self._database_count = Limits().database_count
        self._letters = ""
        self._last: Change | None = None

    def configure(self, letters: str) -> str:
        """Choose the events; return the letters in the order of CONFIG GET."""
        self._letters = "".join(letter for letter in LETTERS if letter in letters.replace("A", _ALL))
        if "K" in letters or "E" in letters:
            self._backend.watch(self._on_change)
        else:
            self._backend.unwatch(self._on_change)
        if "x" in self._letters and ("K" in letters or "E" in letters):
            for db, prefix in self.ranges.keyspaces:
                self.ranges.follow(db, prefix)
        else:
            self.ranges.end()
        return self._letters.replace(_ALL, "A")

    def silent_channel_error(self, names: Iterable[bytes], areas: Sequence[access.Area]) -> ReplyError | None:
        """Return an error if a channel or pattern covers only keys that lack the notifications which it asks for."""
        for found in filter(None, map(_CHANNEL.match, names)):
            db, start = int(found[2]), found[3] if found[1] == b"space" else b""
            if not any(not area.is_raft and area.db == db and start.startswith(area.prefix) for area in areas):
                continue
            if not self.ranges.covers(db, start):
                return ReplyError("UNSUPPORTED", "a leaderless keyspace sends no keyspace notifications")
            if (found[1], found[3]) != (b"event", b"expired") and self._letters.strip("KEe") != "x":
                text = "keys in ranges send only `expired`; set notify-keyspace-events to KEx, or use QUORATE.WATCH"
                return ReplyError("UNSUPPORTED", text)
        return None

    def _on_range_change(self, change: Change) -> None:
        if change.kind == "expire":  # other events are named after commands, which ranges do not store
            self._on_change(change)

    def _on_change(self, change: Change) -> None:
        if change.kind == "flush":  # as in Redis, it has no event
            return
        if change.db >= self._database_count or change.is_signal or change == self._last:
            return
        self._last = change  # a command may change a key in several steps
        for letter, event in _events(change):
            if letter in self._letters and "K" in self._letters:
                self._pubsub.deliver(b"__keyspace@%d__:%b" % (change.db, change.key), event, change)
            if letter in self._letters and "E" in self._letters:
                self._pubsub.deliver(b"__keyevent@%d__:%b" % (change.db, event), change.key, change)

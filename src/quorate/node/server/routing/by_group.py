"""Router: sends each command to the Raft group of its keys, if the cluster has several groups.

A key belongs to the group of its hash slot (CRC16 of the key, or of the text in its first braces, modulo 16,384, as in
Redis Cluster). Each group has an equal range of slots. A command with keys from several groups is refused with
CROSSSLOT, because no single log orders it. A command without keys goes to every group, and the replies are combined;
the result is linearizable per group, but not as a whole.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec.structs import replace

from quorate.node.server.part import Lanes, Send
from quorate.node.server.routing.sequencer import Sequencers, Slot
from quorate.node.store import (
    Caller,
    Command,
    CommandError,
    ReplyError,
    ScanOptions,
    maxmemory,
    named_keys,
    place_of,
    transaction,
)
from quorate.node.store import (
    commands as store_commands,
)

_CROSS_SLOT: Final = ReplyError("CROSSSLOT", "Keys in request don't hash to the same slot")


class _Share:
    """Receives the reply of one group. The last share answers with the first error, or with the combined reply."""

    defers_reads = False

    def __init__(
        self, slot: Slot, combine: Callable[[list[Any]], Any], replies: dict[int, Any], place: int = 0, count: int = 1
    ) -> None:
        self._slot, self._combine, self._replies, self._place, self._count = slot, combine, replies, place, count

    @property
    def forwards_to(self) -> Caller:
        """The caller whose requests must keep their order."""
        return self._slot

    def complete(self, reply: Any) -> None:
        self._replies[self._place] = reply
        if len(self._replies) == self._count:
            replies = [self._replies[place] for place in range(self._count)]
            errors = [one for one in replies if isinstance(one, ReplyError)]
            self._slot.complete(errors[0] if errors else self._combine(replies))

    def flush(self) -> None:
        if self._slot.is_done:
            self._slot.flush()


class Router:
    """Sends commands to groups.

    Args:
        sends: Each sends a command to one of the groups.
    """

    def __init__(self, sends: Sequence[Send]) -> None:
        self.group_count = len(sends)
        self._sends = sends
        self._sequencers = Sequencers()
        self._draw_count = 0

    def place_of(self, key: bytes) -> int:
        """Return the position of a key's group."""
        return place_of(key, self.group_count)

    def route(self, command: Command, caller: Caller) -> None:
        """Send a command to the group of its keys, or to all."""
        slot = self._sequencers.slot(command, caller)
        places = self.places(command)
        if command.args[0] == b"QUORATE.EXEC" and b"SCAN" in command.args[-1] and self._exec_scans(command, slot):
            return
        if len(places) == 1:
            self._sends[places[0]](command, slot)
        elif places:
            slot.complete(_CROSS_SLOT)
            slot.flush()
        else:
            self._ask_all(command, slot)

    def places(self, command: Command) -> list[int]:
        """Return the positions of the groups of a command's keys; empty if it has no keys and goes to all groups."""
        keys = named_keys(command)
        if not keys and command.args[0] not in _ASK_ALL:
            return [0]
        return sorted({self.place_of(key) for key in keys})

    def _ask_all(self, command: Command, slot: Slot) -> None:
        opens_session = command.key is not None and command.key.sequence == 0  # not executed: all groups reply OK
        if command.args[0] == b"SCAN" and not opens_session:
            self._scan(command, slot)
            return
        combine = _first_present if opens_session else _combiner(command.args)
        replies: dict[int, Any] = {}
        self._draw_count += command.args[0] == b"RANDOMKEY"
        first = self._draw_count if command.args[0] == b"RANDOMKEY" else 0  # the groups take turns to be the first
        for place, send in enumerate(self._sends):
            send(command, _Share(slot, combine, replies, (place + first) % self.group_count, self.group_count))

    def _scan(self, command: Command, slot: Slot) -> None:
        """Scan one group after another. The cursor encodes the group."""
        place, inner = self._inner_scan(command)
        self._sends[place](inner, _Share(slot, lambda replies: self._next_cursor(replies[0], place), {}))

    def _inner_scan(self, command: Command) -> tuple[int, Command]:
        """Return the group that a SCAN has reached, and the command for it. The first group refuses a bad cursor."""
        try:
            inner, place = divmod(ScanOptions(command.args[1:2] or [b"-"], 0).cursor, self.group_count)
        except CommandError:
            return 0, Command(command.db, command.args)
        return place, Command(command.db, [command.args[0], b"%d" % inner, *command.args[2:]])

    def _exec_scans(self, command: Command, slot: Slot) -> bool:
        """Send a transaction to the group that its scans have reached; return False if it has none."""
        body = store_commands.transaction_body(command.args)
        parts = dict(enumerate(body.commands if body else ()))
        scans = {index: self._inner_scan(part) for index, part in parts.items() if part.args[:1] == [b"SCAN"]}
        if body is None or not scans:
            return False
        place, *others = {*map(self.place_of, named_keys(command)), *(place for place, _inner in scans.values())}
        if others:
            slot.complete(ReplyError("CROSSSLOT", "SCAN has reached another group than the rest of the transaction"))
            slot.flush()
            return True

        def combine(replies: list[Any]) -> Any:
            if type(replies[0]) is not list:
                return replies[0]
            return [self._next_cursor(one, place) if index in scans else one for index, one in enumerate(replies[0])]

        commands = [scans[index][1] if index in scans else part for index, part in parts.items()]
        watches = [(watch.db, watch.key, watch.version) for watch in body.watches]
        inner = transaction(command.db, watches, commands, body.holds, is_atomic=body.is_atomic)
        self._sends[place](replace(inner, key=command.key), _Share(slot, combine, {}))
        return True

    def _next_cursor(self, reply: Any, place: int) -> Any:
        if type(reply) is not list:
            return reply
        cursor, keys = reply
        if cursor != b"0":
            return [str(int(cursor) * self.group_count + place).encode(), keys]
        following = place + 1
        return [str(following).encode() if following < self.group_count else b"0", keys]


def join_lanes(groups: Sequence[Lanes]) -> Lanes:
    """Return the lanes of a cluster with these groups. With a single group there is nothing to route."""
    if len(groups) == 1:
        return groups[0]
    return Lanes(*(Router(sends).route for sends in zip(*groups, strict=True)))


def _first_present(replies: Sequence[Any]) -> Any:
    return next((reply for reply in replies if reply is not None), None)


def _merge_ranges(replies: Sequence[Any], args: list[bytes]) -> Any:
    limit = int(args[3]) if args[3].isdigit() else 0
    return sorted((item for reply in replies for item in reply), key=lambda item: item[0])[:limit]


def _combiner(args: list[bytes]) -> Callable[[list[Any]], Any]:
    match args[0]:
        case b"DBSIZE":
            return sum
        case b"KEYS":
            return lambda replies: [key for reply in replies for key in reply]
        case b"RANDOMKEY":
            return _first_present
        case b"QUORATE.SCAN":
            return lambda replies: _merge_ranges(replies, args)
        case b"SCRIPT" if b"".join(args[1:2]).upper() == b"EXISTS":
            return lambda replies: [min(answers) for answers in zip(*replies, strict=True)]
        case _:  # SCRIPT, FLUSHDB, FLUSHALL, QUORATE.TICK: all groups send the same reply
            return lambda replies: replies[0]


_ASK_ALL: Final = frozenset(
    {b"DBSIZE", b"KEYS", b"RANDOMKEY", b"SCAN", b"QUORATE.SCAN", b"FLUSHDB", b"FLUSHALL", b"QUORATE.TICK", b"SCRIPT"}
) | {maxmemory.MAXMEMORY}

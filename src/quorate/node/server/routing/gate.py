"""Gate: routes the keys of a keyspace with `move_in` to the default keyspace until they have moved, then to the ranges.

The node goes by the state that it has applied, which may be behind. So the groups refuse commands on keys that are
frozen or have moved (`node/store/moves.py`). The gate holds a refused command, and all later ones of its caller, and
routes them again in their order when the groups are open again or have all moved. Clients only notice a pause.

A node without such a keyspace has no gate.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from quorate.base.common import subscriptions
from quorate.node.server.part import KeyspacePart, Lanes, PartContext
from quorate.node.server.routing.agreement import RouteAgreement
from quorate.node.server.routing.by_keyspace import Chooser
from quorate.node.server.routing.fitness import unfit_uses
from quorate.node.server.routing.keyspace_map import KeyspaceMap, Segment
from quorate.node.server.routing.sequencer import Sequencer, Slot
from quorate.node.server.routing.stored_keys import parts_of
from quorate.node.store import (
    Caller,
    Change,
    Command,
    KeyValueStore,
    Reply,
    ReplyError,
    find,
    named_keys,
    place_of,
    prefix_end,
    range_calls,
)

Listener = Callable[[Change | None], None]

# The cursors of SCAN depend on the keyspaces. So the three bits from this one on tell how many of them were waiting.
_CURSOR_BITS: Final = 50


class _Request(NamedTuple):
    # Its position in `Lanes`.
    lane: int
    slot: Slot
    deadline: int
    # `Gate.change_count` when it was sent.
    change_count: int = 0


class Gate:
    """Sends commands to a `Chooser` that knows only the keyspaces which have their keys.

    Args:
        parts: The keyspaces that are stored apart, by name.
        raft: The lanes of the default keyspace.
    """

    def __init__(
        self,
        context: PartContext,
        states: Sequence[KeyValueStore],
        parts: Mapping[str, KeyspacePart],
        raft: Lanes,
        routes: RouteAgreement,
    ) -> None:
        self.context = context
        self._states = states
        self._parts = parts
        self._raft = raft
        self._routes = routes
        self._declared = KeyspaceMap(context.config.keyspaces, parts)
        self._waiting = {name: parts[name] for name in routes.waiting}
        self._subscriptions: dict[_LaterSubscription, None] = {}
        self._choose()
        self.change_count = 0
        # Whether a group refuses keys that this node does not send to the ranges yet; and whether it hides them.
        self.is_closed = self.is_switching = False
        self._lines: dict[tuple[bool, Caller], _Line] = {}
        for part in self._waiting.values():
            part.is_moving_in = True
        for state in states:
            state.on_move = self._on_change
        self._on_change()

    def _choose(self) -> None:
        present = {name: one for name, one in self.context.config.keyspaces.items() if name not in self._waiting}
        self._chooser = Chooser(present, self._parts, self._raft, self._routes.refusal)
        self._chooser.background = self.context.env.background
        self.current = self._chooser.lanes()
        self.cursor_tag = 1 + len(self._waiting) % 7 if self._waiting else 0

    def subscribe(self, db: int, prefix: bytes, listener: Listener) -> list[subscriptions.Subscription] | ReplyError:
        """Like `Chooser.subscribe`. The watch follows the keys when they move."""
        found = self._chooser.subscribe(db, prefix, listener)
        if not isinstance(found, ReplyError):
            for segment in self._declared.segments(db, prefix, prefix_end(prefix) or b""):
                if segment.owner is not None and segment.owner.name in self._waiting:
                    found.append(_LaterSubscription(segment, listener, self._subscriptions))
        return found

    def lanes(self) -> Lanes:
        """Return the lanes to all keyspaces."""
        return Lanes(*(partial(self._route, lane) for lane in range(len(self.current))))

    def _route(self, lane: int, command: Command, caller: Caller) -> None:
        line = self._lines.get((lane == 0, caller)) if self._lines else None
        if line is None:
            if not self._waiting:
                self.current[lane](self.untagged(command), caller)
                return
            line = self._lines[lane == 0, caller] = _Line(self, caller, partial(self._lines.pop, (lane == 0, caller)))
        for use in unfit_uses(command, self._declared, self._waiting):
            self._routes.note_unfit(*use)
        line.add(lane, command)

    def untagged(self, command: Command) -> Command:
        """Return a command for the current lanes. After a switch a SCAN begins again, so it misses no key."""
        args = command.args
        if args[0] != b"SCAN" or len(args) < 2 or not args[1].isdigit() or len(args[1]) > 16:
            return command
        tag, cursor = divmod(int(args[1]), 1 << _CURSOR_BITS)
        return Command(command.db, [args[0], b"%d" % (cursor if tag == self.cursor_tag else 0), *args[2:]], command.key)

    def _records(self, name: str) -> list[range_calls.moves.Move | None]:
        """Return the record of each group. That of a removed keyspace with the same name does not count."""
        keyspace = self._waiting[name].keyspace
        claim = (keyspace.database or 0, keyspace.prefix.encode())
        found = [state.moves.records.get(name) for state in self._states]
        return [move if move and (move.database, move.prefix) == claim else None for move in found]

    def _on_change(self) -> None:
        """Handle new records. The store calls this in the middle of an entry, so nothing is sent yet."""
        self.change_count += 1
        for name in list(self._waiting):
            if all(move and move.has_moved for move in self._records(name)):
                part = self._waiting.pop(name)
                part.is_moving_in = False
                part.observe(time := self._states[0].moves.records[name].time)
                self._routes.end_waiting(name)
                self._choose()
                for subscription in list(self._subscriptions):
                    subscription.follow(part, time)
        phases = [move.phase for name in self._waiting for move in self._records(name) if move]
        self.is_closed = any(phase >= range_calls.moves.Phase.FROZEN for phase in phases)
        self.is_switching = any(phase >= range_calls.moves.Phase.MOVED for phase in phases)
        if self._lines:
            self.context.env.clock.call_soon(self.look)

    def look(self) -> None:
        """Send the commands that can go on, and refuse those that have waited too long; called every 200 ms."""
        for line in list(self._lines.values()):
            line.flush()

    def places(self, command: Command) -> set[int]:
        """Return the groups in which a command uses keys that have not moved yet."""
        records = [move for move in self._states[0].moves.records.values() if not move.has_moved]
        return {
            place_of(key, len(self._states))
            for part in parts_of(command)
            for key in named_keys(part)
            if any(move.covers(part.db, key) for move in records)
        }


class _LaterSubscription:
    """The part of a watch that begins when its keys have moved. Until then the groups report their changes."""

    def __init__(self, segment: Segment, listener: Listener, waiting: "dict[_LaterSubscription, None]") -> None:
        self._segment = segment
        self._listener = listener
        self._waiting = waiting
        self._inner: subscriptions.Subscription | None = None
        waiting[self] = None

    def follow(self, part: KeyspacePart, since: int) -> None:
        if self._segment.owner is not None and self._segment.owner.part is part:
            del self._waiting[self]
            found = part.subscribe(*self._segment.without_prefix(), self._listener, since)
            if isinstance(found, ReplyError):
                part.context.env.clock.call_soon(partial(self._listener, None))
            else:
                self._inner = found

    async def start(self) -> None:
        """Return at once, because no change is missed from the beginning."""

    def end(self) -> None:
        self._waiting.pop(self, None)
        if self._inner is not None:
            self._inner.end()


class _Line:
    """The outstanding writes of one caller, or its reads. It is their caller for the lanes, which answer in order."""

    def __init__(self, gate: Gate, caller: Caller, on_idle: Callable[[], object]) -> None:
        self._gate = gate
        self._sequencer = Sequencer(caller)
        self._on_idle: Callable[[], object] | None = on_idle
        self._lanes = gate.current
        # In the order of the requests: refused ones, sent ones, held ones.
        self._refused: list[_Request] = []
        self._sent: deque[_Request] = deque()
        self._held: deque[_Request] = deque()
        self._is_sending = False

    @property
    def defers_reads(self) -> bool:
        return self._sequencer.caller.defers_reads

    @property
    def forwards_to(self) -> Caller:
        """The caller whose requests must keep their order."""
        return self._sequencer.caller

    def add(self, lane: int, command: Command) -> None:
        context = self._gate.context
        request = _Request(
            lane, self._sequencer.slot(command), context.env.clock.now() + context.config.request_timeout
        )
        if self._refused or self._held or (self._sent and self._lanes is not self._gate.current):
            self._held.append(request)
        else:
            self._send(request)

    def _send(self, request: _Request) -> None:
        self._lanes = self._gate.current
        self._sent.append(request._replace(change_count=self._gate.change_count))
        command = self._gate.untagged(request.slot.command)
        self._lanes[request.lane](Command(command.db, list(command.args), command.key), self)  # routing may rename keys

    def complete(self, reply: Reply | Command) -> None:
        request = self._sent.popleft()
        if self._needs_repeat(request, reply):
            self._refused.append(request)
            return
        if self._refused and not isinstance(reply, ReplyError) and (places := self._gate.places(request.slot.command)):
            # The group has opened again between the two. A repetition would put the earlier command after this one.
            overtaken = [one for one in self._refused if places & self._gate.places(one.slot.command)]
            self._refused = [one for one in self._refused if one not in overtaken]
            for one in overtaken:
                one.slot.complete(range_calls.moves.REFUSAL)
        if request.slot.command.args[0] == b"SCAN" and type(reply) is list and isinstance(cursor := reply[0], bytes):
            reply = [b"%d" % (int(cursor) and int(cursor) + (self._gate.cursor_tag << _CURSOR_BITS)), *reply[1:]]
        request.slot.complete(reply)

    def _needs_repeat(self, request: _Request, reply: Reply | Command) -> bool:
        gate = self._gate
        if range_calls.moves.is_refusal(reply):
            # Otherwise no change will help: a script has used a key that it had not declared, for example.
            return gate.is_closed or request.change_count != gate.change_count
        if isinstance(reply, ReplyError) or not (self._refused or gate.is_switching or self._lanes is not gate.current):
            return False
        # A command without keys is not refused, but it may have missed those that have moved, or a refused write.
        command = request.slot.command
        if command.args[0] in (b"FLUSHDB", b"FLUSHALL"):
            return True
        spec = find(command.args[0])
        return spec is not None and spec.is_readonly and not named_keys(command)

    def flush(self) -> None:
        if not self._is_sending and not self._sent and (self._refused or self._held):
            self._resume()
        self._sequencer.flush()
        if self._sequencer.is_idle and self._on_idle is not None:
            on_idle, self._on_idle = self._on_idle, None
            on_idle()

    def _resume(self) -> None:
        if self._gate.is_closed and self._refused:
            now = self._gate.context.env.clock.now()
            while self._refused and self._refused[0].deadline < now:
                self._refused.pop(0).slot.complete(range_calls.moves.REFUSAL)
            if self._refused:
                return
        self._held.extendleft(reversed(self._refused))
        self._refused, self._is_sending = [], True
        while self._held and not self._refused:
            self._send(self._held.popleft())
        self._is_sending = False

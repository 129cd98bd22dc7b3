"""Blocking commands: BLPOP and its variants, XREAD and XREADGROUP.

Invariant: no client of this node keeps waiting while an element is available on this node.

To take an element, the non-blocking command is sent through the log. Commands in the log never wait. If there was no
element, the client joins the queue of each of its keys. When this node applies a change that leaves n elements in a
key, the first n clients in its queue try to take one. The key is checked again after every attempt, so no element is
forgotten when a client times out, disconnects, or is served from another key in the meantime.

Clients of one node are served first come, first served. There is no order between the clients of different nodes.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Final, cast

from quorate.doors.resp.table import NO_REPLY, NoReply
from quorate.doors.resp.waiters import XREADY, BlockedClient, QueueKey, StreamWaiter, Waiter
from quorate.doors.resp.wire import DoorReply
from quorate.env import Clock
from quorate.kernel import Duration, milliseconds
from quorate.store import COMMANDS, NIL_ARRAY, Answer, Backend, Change, Command, KeyspaceInfo, Reply, ReplyError

log = logging.getLogger("quorate.resp")

_UNBLOCKED: Final = ReplyError("UNBLOCKED", "client unblocked via CLIENT UNBLOCK")
_NO_LEADER: Final = ReplyError(
    "UNBLOCKED", "this node has had no leader for 5 seconds: it was removed, or it cannot reach a majority"
)
_COUNTS: Final = (b"LLEN", b"ZCARD", XREADY)
# Errors after which a command certainly was not applied, and may succeed later. TOOLARGE: the list is full again.
_TEMPORARY_CODES: Final = ("NOTLEADER", "UNREACHABLE", "OVERLOADED", "DISKFULL", "TOOLARGE")
_PUT_BACK_COUNT_MAX: Final = 50
_END_OF_TURN: Final = Duration(0)


@dataclass(slots=True, eq=False)
class _Attempt:
    """Passes the reply to a write on to a waiting client, and sees it even if that client has disconnected."""

    waiter: Waiter
    put_back: Callable[[Command], None]
    defers_reads = False

    def complete(self, reply: Reply | Command) -> None:
        waiter = self.waiter
        if waiter.has_left and waiter.undo is not None and isinstance(reply, list):
            self.put_back(Command(waiter.connection.db, waiter.undo(reply)))
        waiter.connection.complete(reply)

    def flush(self) -> None:
        self.waiter.connection.flush()


class Blocking:
    """All waiting clients of this node."""

    def __init__(self, backend: Backend, clock: Clock) -> None:
        self._backend = backend
        self._clock = clock
        # Called with a keyspace in ranges and a key to wait for: returns whether the default keyspace still has it.
        self.has_yet_to_move: Callable[[str, bytes], bool] = lambda _keyspace, _key: False
        self._by_connection: dict[BlockedClient, Waiter] = {}
        # Clients in order of arrival.
        self._queues: dict[QueueKey, dict[Waiter, None]] = {}
        # Queues to check at the end of this event loop iteration, in the order of their changes.
        self._due: dict[QueueKey, None] = {}

    @property
    def count(self) -> int:
        """The number of waiting clients."""
        return len(self._by_connection)

    @cached_property
    def _in_ranges(self) -> list[KeyspaceInfo]:
        return [one for one in self._backend.info().keyspaces if one.by == "ranges"]

    def begin(self, waiter: Waiter, timeout: Duration) -> None:
        """Take an element for a client, now or as soon as there is one.

        Args:
            waiter: a new waiter.
            timeout: how long to wait; 0: forever.
        """
        if (refusal := self._refusal(waiter)) is not None:
            waiter.connection.reply(refusal)
            return
        is_first = waiter.count == XREADY or not any(queue_key in self._queues for queue_key in waiter.queue_keys)
        # Watch for changes before the first attempt, so that none is missed in between.
        if not self._by_connection:
            self._backend.watch(self._on_change)
        self._by_connection[waiter.connection] = waiter
        for queue_key in waiter.queue_keys:
            self._queues.setdefault(queue_key, {})[waiter] = None
        if timeout > 0:
            waiter.timer = self._clock.call_after(timeout, lambda: self._time_out(waiter))
        waiter.connection.set_waiting(is_waiting=True)
        if is_first or any(isinstance(self._ask(*queue_key), ReplyError) for queue_key in waiter.queue_keys):
            self._try(waiter, waiter.keys, is_first=True)
        else:
            # An unconditional attempt could take an element that an earlier client is about to get.
            for queue_key in waiter.queue_keys:
                self._serve(queue_key)

    def _refusal(self, waiter: Waiter) -> ReplyError | None:
        """Return the error for keys in ranges. Their changes are not reported, so the client would never wake."""
        for one in self._in_ranges:
            keys = [key for key in waiter.keys if key.startswith(one.prefix.encode())]
            if one.database == waiter.connection.db and keys and not self.has_yet_to_move(one.name, keys[0]):
                text = f"commands cannot block in keyspace {one.name}, which is in ranges; poll, or use a queue"
                return ReplyError("ERR", text)
        return None

    def end_moved(self) -> None:
        """End the waiting for keys that have moved to ranges."""
        for waiter in list(self._by_connection.values()):
            if (refusal := self._refusal(waiter)) is not None:
                self._end(waiter, refusal)

    def release(self, connection: BlockedClient, *, is_error: bool) -> bool:
        """Unblock a client, for CLIENT UNBLOCK; return whether it was waiting."""
        waiter = self._by_connection.get(connection)
        if waiter is None:
            return False
        self._end(waiter, _UNBLOCKED if is_error else waiter.nothing)
        return True

    def end_all(self) -> None:
        """End all waiting with an error, because this node cannot take elements any longer."""
        for waiter in list(self._by_connection.values()):
            self._end(waiter, _NO_LEADER)

    def leave(self, connection: BlockedClient) -> None:
        """Remove a disconnected client. An element taken by its attempt in progress is put back."""
        waiter = self._by_connection.get(connection)
        if waiter is not None:
            waiter.has_left = True
            self._remove(waiter)

    def _put_back(self, command: Command, failure_count: int = 0) -> None:
        def check() -> None:
            if not isinstance(answer.reply, ReplyError):
                return
            if answer.reply.code in _TEMPORARY_CODES and failure_count < _PUT_BACK_COUNT_MAX:
                self._put_back(command, failure_count + 1)
            else:
                log.warning("an element of %r for a disconnected client may be lost: %s", command.args[1], answer.reply)

        answer = Answer(check)
        self._clock.call_after(milliseconds(50 * failure_count), lambda: self._backend.write(command, answer))

    def look_at_all(self) -> None:
        """Check all queues again, because changes may have been missed."""
        self._schedule_check(self._queues)

    def _try(self, waiter: Waiter, keys: list[bytes], *, is_first: bool = False) -> None:
        waiter.tried_keys = keys
        waiter.has_tried = True

        def settle(reply: Reply) -> "DoorReply | NoReply":
            if waiter.has_left:
                return NO_REPLY
            waiter.tried_keys = []
            reply = waiter.read(reply)
            if not self._keeps_waiting(waiter, reply, is_first=is_first):
                answer = reply if isinstance(reply, ReplyError) else waiter.reshape(reply)
            elif waiter.last_reply is not None:
                (answer,) = waiter.last_reply
            else:
                self._schedule_check(waiter.queue_keys)
                return NO_REPLY
            self._remove(waiter)
            return answer

        command = Command(waiter.connection.db, waiter.take(keys))
        is_write = COMMANDS[command.args[0]].is_write
        is_begun = waiter.connection.pipeline.begin(is_write, hook=settle)
        assert is_begun, "a waiting client has no other request in progress"
        if is_write:
            self._backend.write(command, _Attempt(waiter, self._put_back))
        else:
            self._backend.read(command, waiter.connection)

    def _keeps_waiting(self, waiter: Waiter, reply: Reply, *, is_first: bool) -> bool:
        """Return whether a client keeps waiting after this reply to an attempt."""
        if reply is None or reply is NIL_ARRAY:
            return True
        if is_first or not isinstance(reply, ReplyError):
            return False
        if reply.code == "WRONGTYPE" and waiter.count != XREADY:
            # It is not an error if a key gets another type while a client waits, but a target of another type is.
            return waiter.target is None or not isinstance(
                self._ask(waiter.connection.db, b"LLEN", waiter.target), ReplyError
            )
        # The leader changed and nothing was executed: retry with the new leader.
        return reply.code == "NOTLEADER"

    def _time_out(self, waiter: Waiter) -> None:
        if waiter.has_tried:
            self._end(waiter, waiter.nothing)
        else:
            # This node may lag behind; only an attempt through the log can prove that there is no element.
            waiter.last_reply = (cast("DoorReply", waiter.nothing),)
            self._try(waiter, waiter.keys)

    def _end(self, waiter: Waiter, reply: DoorReply) -> None:
        if waiter.tried_keys:
            waiter.last_reply = (reply,)
            return
        self._remove(waiter)
        waiter.connection.reply(reply)
        waiter.connection.flush()

    def _remove(self, waiter: Waiter) -> None:
        del self._by_connection[waiter.connection]
        for queue_key in waiter.queue_keys:
            queue = self._queues.get(queue_key, {})
            queue.pop(waiter, None)
            if not queue:
                self._queues.pop(queue_key, None)
        self._schedule_check(waiter.queue_keys)
        if waiter.timer is not None:
            waiter.timer.cancel()
        if not self._by_connection:
            self._backend.unwatch(self._on_change)
        waiter.connection.set_waiting(is_waiting=False)

    def _on_change(self, change: Change) -> None:
        """Record a change. Called while the node applies it, when the store must not be accessed."""
        if change.kind == "flush":
            self._schedule_check(one for one in self._queues if one[:2] == (change.db, XREADY))
            return
        counts = _COUNTS if change.kind == "put" else (XREADY,)
        self._schedule_check((change.db, count, change.key) for count in counts)

    def _schedule_check(self, queue_keys: Iterable[QueueKey]) -> None:
        """Serve the clients in these queues at the end of this event loop iteration."""
        for queue_key in queue_keys:
            if queue_key in self._queues:
                if not self._due:
                    self._clock.call_after(_END_OF_TURN, self._serve_due)
                self._due[queue_key] = None

    def _serve_due(self) -> None:
        due, self._due = self._due, {}
        for queue_key in due:
            (self._serve_readers if queue_key[1] == XREADY else self._serve)(queue_key)

    def _serve_readers(self, queue_key: QueueKey) -> None:
        """Start an attempt for each reader of a stream that has new entries; of a group, only for the first one."""
        key = queue_key[2]
        is_ready: dict[tuple[bytes, bytes], bool] = {}
        for waiter in cast("list[StreamWaiter]", list(self._queues.get(queue_key, ()))):
            position = (waiter.ids[key], waiter.group or b"")
            if not waiter.tried_keys:
                if position not in is_ready:
                    is_ready[position] = self._ask(*queue_key, *position) == 1
                if is_ready[position]:
                    self._try(waiter, waiter.keys)
            if waiter.group is not None:
                is_ready[position] = False

    def _serve(self, queue_key: QueueKey) -> None:
        """Start one attempt per available element, in order of arrival."""
        key = queue_key[2]
        element_count = self._ask(*queue_key)
        left = element_count if isinstance(element_count, int) else 0
        chosen: list[Waiter] = []
        for waiter in self._queues.get(queue_key, ()):
            if left <= 0:
                break
            if not waiter.tried_keys:
                chosen.append(waiter)
                left -= 1
            elif key in waiter.tried_keys:
                left -= 1
        for waiter in chosen:
            self._try(waiter, [key])

    def _ask(self, db: int, count: bytes, key: bytes, *args: bytes) -> Reply:
        """Return the number of elements of a key on this node, or an error if the key has another type."""
        answer = Answer()
        self._backend.read_local(Command(db, [count, key, *args]), answer)
        return cast("Reply", answer.reply)  # a local read is answered before the call returns

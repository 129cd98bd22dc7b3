"""Blocking commands: BLPOP and its variants, XREAD and XREADGROUP.

Invariant: no client of this node keeps waiting while an element is available on this node.

To take an element, the non-blocking command is sent through the log. Commands in the log never wait. If there was no
element, the client joins the queue of each of its keys. When this node applies a change that leaves n elements in a
key, the first n clients in its queue try to take one. The key is checked again after every attempt, so no element is
forgotten when a client times out, disconnects, or is served from another key in the meantime.

A key in ranges may have no copy on this node. Its changes come from a subscription, and a check asks its range.

Clients of one node are served first come, first served. There is no order between the clients of different nodes.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Final, cast

from quorate.base.common.backend import KeyWatcher
from quorate.base.env import Background, Clock
from quorate.kernel import Duration, milliseconds
from quorate.node.doors.resp.range_changes import RangeChanges
from quorate.node.doors.resp.table import NO_REPLY, NoReply
from quorate.node.doors.resp.waiters import XREADY, BlockedClient, QueueKey, StreamWaiter, Waiter
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import COMMANDS, NIL_ARRAY, Answer, Backend, Change, Command, Reply, ReplyError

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
_CHECK_RETRY: Final = milliseconds(100)


@dataclass(slots=True, eq=False)
class _Attempt:
    """Passes the reply to a write on to a waiting client, and sees it even if that client has disconnected."""

    waiter: Waiter
    put_back: Callable[[Command], None]
    defers_reads = False

    @property
    def forwards_to(self) -> BlockedClient:
        """The caller whose requests must keep their order."""
        return self.waiter.connection

    def complete(self, reply: Reply | Command) -> None:
        waiter = self.waiter
        if waiter.has_left and waiter.undo is not None and isinstance(reply, list):
            self.put_back(Command(waiter.connection.db, waiter.undo(reply)))
        waiter.connection.complete(reply)

    def flush(self) -> None:
        self.waiter.connection.flush()


class Blocking:
    """All waiting clients of this node."""

    def __init__(self, backend: Backend, clock: Clock, background: Background) -> None:
        self._backend = backend
        self._clock = clock
        self.ranges = RangeChanges(backend, background, self._on_change, self._look_at)
        self._by_connection: dict[BlockedClient, Waiter] = {}
        # Clients in order of arrival.
        self._queues: dict[QueueKey, dict[Waiter, None]] = {}
        # Queues to check at the end of this event loop iteration, in the order of their changes.
        self._due: dict[QueueKey, None] = {}
        # Checks in progress, by database and command; and whether each must be repeated, because it may be outdated.
        self._checks: dict[tuple[QueueKey, tuple[bytes, ...]], bool] = {}

    @property
    def count(self) -> int:
        """The number of waiting clients."""
        return len(self._by_connection)

    def begin(self, waiter: Waiter, timeout: Duration) -> None:
        """Take an element for a client, now or as soon as there is one.

        Args:
            waiter: a new waiter.
            timeout: how long to wait; 0: forever.
        """
        for key in waiter.keys:
            if self.ranges.covers(waiter.connection.db, key):
                self.ranges.follow(waiter.connection.db, key)
        is_first = waiter.count == XREADY or not any(queue_key in self._queues for queue_key in waiter.queue_keys)
        # Watch for changes before the first attempt, so that none is missed in between.
        if not self._by_connection:
            self._backend.watch(KeyWatcher(self._on_change, self._covers))
        self._by_connection[waiter.connection] = waiter
        for queue_key in waiter.queue_keys:
            self._queues.setdefault(queue_key, {})[waiter] = None
        if timeout > 0:
            waiter.timer = self._clock.call_after(timeout, lambda: self._time_out(waiter))
        waiter.connection.set_waiting(is_waiting=True)
        if is_first or not all(self._has_count(queue_key) for queue_key in waiter.queue_keys):
            self._try(waiter, waiter.keys, is_first=True)
        else:
            # An unconditional attempt could take an element that an earlier client is about to get.
            for queue_key in waiter.queue_keys:
                self._check(queue_key)

    def forget_idle(self) -> None:
        """Stop following the keys in ranges that have no clients. Not at once, because a consumer soon waits again."""
        self.ranges.end(self._covers)

    def _look_at(self, db: int, key: bytes) -> None:
        self._schedule_check((db, count, key) for count in _COUNTS)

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
            return waiter.target is None or self._has_count((waiter.connection.db, b"LLEN", waiter.target))
        # Nothing was executed: the leader changed, or in ranges other clients were faster.
        return reply.code in ("NOTLEADER", "CONFLICT")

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
            self._backend.unwatch(KeyWatcher(self._on_change, self._covers))
        waiter.connection.set_waiting(is_waiting=False)

    def _covers(self, db: int, key: bytes) -> bool:
        for count in _COUNTS:  # noqa: SIM110  (a generator would cost as much as the write)
            if (db, count, key) in self._queues:
                return True
        return False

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
            if queue_key[1] != XREADY:
                self._check(queue_key)
                continue
            for position in dict.fromkeys(position for position, _ in self._readers(queue_key)):
                self._check(queue_key, position)

    def _check(self, queue_key: QueueKey, position: tuple[bytes, ...] = ()) -> None:
        """Ask what a key has, and then serve its queue. In the default keyspace, that is usually done on return."""
        if queue_key not in self._queues:
            return
        is_checking = self._checks[queue_key, position] = (queue_key, position) in self._checks
        if is_checking:
            return

        def on_answer() -> None:
            if self._checks.pop((queue_key, position)):
                self._schedule_check([queue_key])
            if isinstance(reply := answer.reply, ReplyError):
                if reply.code != "WRONGTYPE":
                    self._clock.call_after(_CHECK_RETRY, partial(self._schedule_check, [queue_key]))
            elif not position:
                self._serve(queue_key, cast("int", reply))
            elif reply:
                self._serve_readers(queue_key, position)

        (db, count, key), answer = queue_key, Answer(on_answer)
        read = self._backend.read if self.ranges.covers(db, key) else self._backend.read_local
        read(Command(db, [count, key, *position]), answer)

    def _readers(self, queue_key: QueueKey) -> list[tuple[tuple[bytes, ...], StreamWaiter]]:
        """Return the readers of a stream, each with its ID and group. `$` is known only after the first attempt."""
        key, waiters = queue_key[2], cast("Iterable[StreamWaiter]", self._queues.get(queue_key, ()))
        return [((one.ids[key], one.group or b""), one) for one in waiters if one.ids[key] != b"$"]

    def _serve_readers(self, queue_key: QueueKey, position: tuple[bytes, ...]) -> None:
        """Start an attempt for each reader at a position with new entries; of a group, only for the first one."""
        for waiter in [waiter for own, waiter in self._readers(queue_key) if own == position]:
            if not waiter.tried_keys:
                self._try(waiter, waiter.keys)
            if waiter.group is not None:
                break

    def _serve(self, queue_key: QueueKey, left: int) -> None:
        """Start one attempt per available element, in order of arrival."""
        key = queue_key[2]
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

    def _has_count(self, queue_key: QueueKey) -> bool:
        """Return whether this node can tell at once that a key is absent or has the type of a queue."""
        (db, count, key), answer = queue_key, Answer()
        if not self.ranges.covers(db, key):
            self._backend.read_local(Command(db, [count, key]), answer)
        return isinstance(answer.reply, int)

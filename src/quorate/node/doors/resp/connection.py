"""One client of the Redis port: an asyncio Protocol without a task, a future or a lock.

A connection joins four parts: `RequestParser` reads requests, `dispatch` and the backend execute them, `Pipeline` keeps
the order of their replies, and `Output` encodes and writes these.

Backpressure. The server stops reading from a client that has too many requests in flight or waiting, or does not read
its replies. Meanwhile `defers_reads` is set: the backend returns reads without executing them, and they are sent again
later. `ClientMemory` disconnects clients that use too much memory. A client that reads nothing for too long is
disconnected.

Fairness. A connection runs requests for at most `_TURN_NS` before others get their turn, and for less once the
time of all connections together is used up (`overload.py`).

A turn is the processing of one received chunk; all replies of a turn are sent in one write.
"""

import asyncio
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from quorate.kernel import Duration, milliseconds
from quorate.node.doors.resp import once
from quorate.node.doors.resp.output import SHORT_BYTES, Output
from quorate.node.doors.resp.parser import Request, RequestParser
from quorate.node.doors.resp.pipeline import Hook, Pipeline
from quorate.node.doors.resp.session import Session
from quorate.node.doors.resp.shared import SharedState
from quorate.node.doors.resp.wire import BULK_HEADERS, DoorReply, encode
from quorate.node.store import OK, Command, CommandSpec, Reply, ReplyError

if TYPE_CHECKING:
    from quorate.node.doors.access import Login

_OK_BYTES: Final = b"+OK\r\n"
# Memory use below this is not counted.
_COUNTED_BYTES: Final = 16 * 1024
# Deferred reads to resend at a time: if the first replies fill the connection, the rest are deferred again.
_DEFERRED_STEP_COUNT: Final = 16
_TURN_NS: Final = milliseconds(2)
_SHORT_TURN_NS: Final = 100_000
# A chunk of this size takes at most about one short turn.
_SHORT_CHUNK_BYTES: Final = 1024


def _raise(cause: Exception) -> None:
    raise cause


class Connection(asyncio.Protocol):
    """Reads requests, sends them to the backend, and writes the replies in order. Implements `Caller`."""

    __slots__ = (
        "_backend",
        "_backlog",
        "_final",
        "_in_turn",
        "_input_bytes",
        "_is_half_closed",
        "_is_lingering",
        "_is_plain",
        "_is_reading",
        "_is_unread",
        "_pipeline_count_max",
        "_turn_began_ns",
        "account",
        "blocked_since_ns",
        "commands",
        "db",
        "defers_reads",
        "id",
        "is_waiting",
        "last_command",
        "last_received_ns",
        "login",
        "opened_ns",
        "output",
        "parser",
        "pipeline",
        "server",
        "session",
        "transport",
    )

    def __init__(self, server: "SharedState[Connection]", connection_id: int) -> None:
        config = server.config
        self.server = server
        self.id = connection_id
        self.db = 0
        # Set by `Accounts`: who the client is, and the commands that it may run without a further check.
        self.login: Login | None = None
        self.account = server.accounts.strangers
        self.commands = self.account.commands
        # None before the connection is accepted and after it is lost.
        self.transport: asyncio.Transport | None = None
        self.parser = RequestParser(
            bulk_bytes_max=config.bulk_bytes_max,
            count_max=config.argument_count_max,
            request_bytes_max=config.request_bytes_max,
            allows_long=server.allows_long_values,
        )
        self.pipeline = Pipeline(config.pipeline_count_max, server.timings.pace, server.window)
        self.output = Output(server)
        # State that only some connections need, such as transactions and subscriptions; created on first use.
        self.session: Session | None = None
        # Name of the last command, as received.
        self.last_command = b""
        # Monotonic times: when the connection was opened, when it last received bytes, and since when the client has
        # not read its replies (0: it reads them).
        self.opened_ns = self.last_received_ns = server.clock.now()
        self.blocked_since_ns = 0
        # Whether replies to reads cannot be sent now; the backend then does not execute reads.
        self.defers_reads = False
        # Whether a blocking command waits; later requests wait for it.
        self.is_waiting = False
        self._backend = server.backend
        # Requests that wait for those in flight; None or empty if no request waits.
        self._backlog: deque[Request] | None = None
        self._pipeline_count_max = config.pipeline_count_max
        # Whether `_start` may use the fast path, because the connection has no special state.
        self._is_plain = True
        self._in_turn = False
        self._turn_began_ns = 0
        # Whether the server reads from the client / the parser may hold complete requests / the client has closed its
        # sending side / the server has closed its own and waits for the client to read the last bytes.
        self._is_reading = True
        self._is_unread = False
        self._is_half_closed = False
        self._is_lingering = False
        # Bytes received since all requests were answered (reset lazily by `report_memory`).
        self._input_bytes = 0
        # The last bytes to send before closing, after all earlier requests are answered; None while open.
        self._final: bytes | None = None

    # -- called by the transport --------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Accept the connection, or refuse it if there are too many."""
        self.transport = cast("asyncio.Transport", transport)
        refusal = self.server.admit(self)
        if refusal is not None:
            self.close_after(encode(refusal, 2))
            self._end_turn()
            return
        self.output.open(self.transport)
        self.transport.set_write_buffer_limits(high=self.server.config.output_pause_bytes)
        self.server.accounts.log_out(self)
        self.update_plain()

    def connection_lost(self, exc: Exception | None) -> None:
        """Release everything. Reads in flight are not executed; other replies are dropped."""
        del exc
        self.transport = None
        self._is_plain = False
        self.defers_reads = True
        self.output.close()
        self.pipeline.drop()
        self._release()
        self.server.forget(self)

    def _release(self) -> None:
        """Release received data, session state and unsent replies."""
        if self.is_waiting:
            self.server.blocking.leave(self)
        self.parser.close()
        self.output.drop_unsent()
        self._backlog = None
        self._is_unread = False
        self.end_subscriptions()
        self.session = None

    def eof_received(self) -> bool:
        """Answer the requests received so far, then close."""
        if self._is_lingering:
            return False
        self._is_half_closed = True
        self._is_reading = False
        self._end_turn()
        return self.transport is not None and self.transport.can_write_eof()  # TLS cannot stay half open

    def data_received(self, data: bytes) -> None:
        """Process received bytes. Every complete request is in flight, waiting or answered when this returns."""
        server, size_bytes = self.server, len(data)
        server.received_bytes += size_bytes
        if self._final is not None or self.transport is None:
            return
        if self._input_bytes > _COUNTED_BYTES:
            self.report_memory()
        self._input_bytes += size_bytes
        self.last_received_ns = self._turn_began_ns = server.clock.now()
        self._in_turn = True
        requests = None
        if size_bytes <= _SHORT_CHUNK_BYTES or not server.round.is_over():
            requests = self.parser.take_whole(data)
        if requests is None:
            self.parser.append(data)
            self._is_unread = True
        elif requests:
            server.command_count += len(requests)
            self.last_command = name = (request := requests[-1])[0]
            pipeline, spec = self.pipeline, self.commands.get(name)
            is_alone = len(requests) == 1 and self._is_plain and not (pipeline.count or self._backlog)
            if is_alone and spec and spec.arity_min <= len(request) <= spec.arity_max:
                # What `_start`, `issue` and `Pipeline.begin` do for a client without a pipeline.
                request[0], pipeline.count, pipeline.is_write = spec.upper_name, 1, spec.is_write
                pipeline.issued_count += 1
                if spec.is_write:
                    self._backend.write(Command(self.db, request), self)
                else:
                    self._backend.read(Command(self.db, request), self)
            else:
                for request in requests:
                    if self._backlog or not self._start(request):
                        self._enqueue(request)
        if self._backlog or self._is_unread or not self._is_plain or self._input_bytes > _COUNTED_BYTES:
            self._end_turn()
            return
        self._in_turn = False
        if self.output.parts:
            self.output.write()

    def pause_writing(self) -> None:
        """Stop reading from a client that does not read its replies."""
        self.output.is_writable = False
        self.blocked_since_ns = self.server.clock.now()
        self.server.blocked[self.id] = self
        self._congest()
        self.report_memory()

    def resume_writing(self) -> None:
        """Continue after the client has read its replies."""
        self.output.is_writable = True
        self.blocked_since_ns = 0
        self.server.blocked.pop(self.id, None)
        self._end_turn()

    # -- called by the backend --------

    def complete(self, reply: Reply | Command) -> None:
        """Accept the reply to the oldest request in flight. A `Command` is a read that was not executed."""
        pipeline = self.pipeline
        assert pipeline.count > 0, "a reply belongs to a request"
        pipeline.count -= 1
        if pipeline.is_in_window:
            pipeline.is_in_window = self.server.window.give_back(pipeline)
        if pipeline.hooks or self.defers_reads:
            self._complete_in_order(reply)
        elif reply is OK:
            self.output.append(_OK_BYTES)
        elif type(reply) is bytes and len(reply) < SHORT_BYTES:
            self.output.append(BULK_HEADERS[len(reply)] + reply + b"\r\n")
        elif type(reply) is int:
            self.output.append(b":%d\r\n" % reply)
        elif type(reply) is Command:
            self._complete_in_order(reply)
        else:
            self._send(reply)

    def _complete_in_order(self, reply: Reply | Command) -> None:
        if self.transport is not None:
            for sent in self.pipeline.answers(reply):
                self._send(sent)

    def flush(self) -> None:
        """Write completed replies, and continue with waiting requests. An exception closes only this connection."""
        if self._in_turn:
            return
        try:
            if self.output.parts and not self._backlog and self._final is None and self._is_reading:
                self.output.write()
            else:
                self._end_turn()
        except Exception as cause:  # noqa: BLE001 - the event loop handles it after other connections are flushed
            self.abort()
            self.server.clock.call_after(Duration(0), partial(_raise, cause))

    def flush_soon(self) -> None:
        """Flush at the end of this event loop iteration."""
        self.server.flush_soon(self)

    # -- requests --------

    def _start(self, request: Request) -> bool:
        """Start a request; return False if it must wait for earlier ones."""
        spec = self.commands.get(request[0])
        if spec is None or not self._is_plain:
            may_be_fast = request[0] == once.ONCE and self._is_plain and not self.account.confines_scripts
            if not may_be_fast or (command := once.plain_command(request, self.commands, self.db)) is None:
                return self.server.dispatch(self, request, spec)
            if is_started := self.pipeline.begin(is_write=True):
                self._backend.write(command, self)
            return is_started
        if not spec.arity_min <= len(request) <= spec.arity_max:
            self.reply(spec.arity_error())
            return True
        return self.issue(Command(self.db, request), spec)

    def issue(self, command: Command, spec: CommandSpec, hook: Hook | None = None) -> bool:
        """Send a store command to the backend; return False if it must wait for earlier requests.

        With a hook, its result is sent instead of the reply.
        """
        pipeline = self.pipeline
        if not pipeline.begin(spec.is_write, hook):
            return False
        command.args[0] = spec.upper_name
        if pipeline.is_write:
            self._backend.write(command, self)
        else:
            self._backend.read(command, self)
        return True

    def reply(self, reply: DoorReply) -> None:
        """Send a reply that does not come from the backend, after the replies to all requests in flight."""
        if self.pipeline.count == 0:
            self._send(reply)
        else:
            self.pipeline.add_reply(reply)

    def _send(self, reply: DoorReply) -> None:
        self.output.send(reply)
        if self.output.unsent:
            self._congest()

    def _enqueue(self, request: Request) -> None:
        if self._backlog is None:
            self._backlog = deque()
        self._backlog.append(request)

    # -- turns --------

    @property
    def is_closing(self) -> bool:
        """Whether the connection accepts no more requests."""
        return self._final is not None or self.transport is None

    @property
    def is_congested(self) -> bool:
        """Whether replies or deferred reads wait for the client to read its output."""
        return self.defers_reads or bool(self.pipeline.deferred)

    @property
    def backlog_count(self) -> int:
        """The number of requests that wait for those in flight."""
        return len(self._backlog) if self._backlog else 0

    @property
    def _may_parse(self) -> bool:
        """Whether there is room for another request. Those after a pending login need the limits that it brings."""
        return self.backlog_count <= (self._pipeline_count_max if self.parser.is_authenticated else 0)

    def has_used_turn(self) -> bool:
        """Return whether this connection has used up its turn; it then continues in the next event loop iteration."""
        used_ns = self.server.clock.now() - self._turn_began_ns
        if used_ns < _SHORT_TURN_NS or (not self.server.round.is_over() and used_ns < _TURN_NS):
            return False
        self.server.flush_soon(self)
        return True

    def _end_turn(self) -> None:
        """Continue waiting requests, write replies, and decide whether to keep reading or to close."""
        if self.transport is None:
            return
        self._in_turn = True
        if not self._is_plain and self.is_congested:
            self._catch_up()
        if self._backlog:
            self._turn_began_ns = self.server.clock.now()
            self._drain_backlog()
        if self._is_unread and self._may_parse:
            self._turn_began_ns = self.server.clock.now()
            self._continue_reading()
        self._in_turn = False
        if self.output.parts:
            self.output.write()
        if not self.output.is_writable:
            self.report_memory()
        if (self._final is not None or self._is_half_closed) and self._is_idle:
            final, self._final = self._final, b""
            self._close(final or b"")
        else:
            self._set_reading()

    def _drain_backlog(self) -> None:
        """Start waiting requests until one must wait again."""
        backlog = self._backlog
        while backlog and self._start(backlog[0]):
            # The request may have closed the connection and dropped the backlog.
            if self._backlog is not backlog:
                return
            backlog.popleft()

    def _continue_reading(self) -> None:
        """Start the requests that the parser holds, until too many wait or the turn is used up."""
        server = self.server
        parser = self.parser
        for request in parser.requests():
            if request:
                server.command_count += 1
                self.last_command = request[0]
                if self._backlog or not self._start(request):
                    self._enqueue(request)
            if self.has_used_turn() or not self._may_parse:
                return
        self._is_unread = False
        if parser.error is not None and self._final is None:
            server.error_count += 1
            self._final = encode(ReplyError("ERR", parser.error), self.output.protocol)

    def _congest(self) -> None:
        """Accept no more requests, and defer reads in flight, until `_catch_up`."""
        self.defers_reads = True
        self._is_plain = False
        self._set_reading()
        if self.output.is_writable:
            self.server.flush_soon(self)

    def _catch_up(self) -> None:
        """Send waiting replies, then resend deferred reads, then accept requests again."""
        output, pipeline = self.output, self.pipeline
        output.continue_sending()
        if output.unsent and output.is_writable:
            self.server.flush_soon(self)
        while self.is_congested and output.is_writable and not output.unsent:
            commands = pipeline.take_deferred(_DEFERRED_STEP_COUNT)
            if pipeline.deferred and not commands:
                break  # until the backend has returned all, to keep the order of replies
            self.defers_reads = False
            for command in commands:
                self._backend.read(command, self)
        self.update_plain()

    @property
    def _is_idle(self) -> bool:
        """Whether all requests are answered, or only a blocking command is left, which may wait forever."""
        if self.is_waiting:
            return self.pipeline.count == 0 or self._is_half_closed
        return not (self.pipeline.count or self._backlog or self._is_unread or self.output.unsent)

    def _set_reading(self) -> None:
        """Pause or resume reading from the client, depending on the room for further requests."""
        transport = self.transport
        if transport is None or transport.is_closing() or self._is_half_closed:
            return
        waiting_count = self.pipeline.count + self.backlog_count
        limit = self._pipeline_count_max if self._is_reading else self._pipeline_count_max // 2
        wants_reading = (
            waiting_count <= limit
            and self._final is None
            and not self.is_congested
            and not self._is_unread
            and (waiting_count == 0 or self._input_bytes <= self.server.memory.unanswered_bytes_max)
        )
        if wants_reading == self._is_reading:
            return
        self._is_reading = wants_reading
        if wants_reading:
            transport.resume_reading()
        else:
            transport.pause_reading()

    # -- state changed by commands --------

    def get_session(self) -> Session:
        """Return the session state; create it on first use."""
        if self.session is None:
            self.session = Session(self.output)
        return self.session

    def end_subscriptions(self) -> None:
        """End all subscriptions, watches of prefixes, and tracking."""
        if self.session is not None:
            self.server.pubsub.leave(self)
            self.server.watches.leave(self)
            self.server.tracking.leave(self)

    def update_plain(self) -> None:
        """Recompute whether requests may take the fast path."""
        session = self.session
        self._is_plain = (
            self.transport is not None
            and self._final is None
            and not self.is_waiting
            and self.parser.is_authenticated
            and self.server.pause_until_ns == 0
            and not self.is_congested
            and (session is None or session.is_plain)
        )

    def set_waiting(self, *, is_waiting: bool) -> None:
        """Hold or resume all further requests of this connection."""
        self.is_waiting = is_waiting
        self.update_plain()

    def close_after(self, last: bytes) -> None:
        """Accept no more requests; close after earlier replies and these last bytes are sent."""
        if self._is_lingering:
            self.abort()
        self._final = last
        self._backlog = None
        self._is_plain = False

    def _close(self, last: bytes) -> None:
        """Release everything, write the last bytes and close.

        Closing while the client still sends would reset the connection before the client reads the error. So its input
        is discarded until it closes the connection, or for `linger_timeout`.
        """
        transport = self.transport
        if transport is None or self._is_lingering:
            return
        transport.write(last)
        # The socket accepts no more output, so the client must not receive messages or take elements any longer.
        self._release()
        self.output.close()
        if not last or self.id not in self.server.connections:
            transport.close()
            return
        self._is_lingering = True
        if transport.can_write_eof():
            transport.write_eof()
        if not self._is_reading:
            transport.resume_reading()
        self.server.clock.call_after(self.server.config.linger_timeout, transport.abort)

    def abort(self) -> None:
        """Close immediately and drop unsent replies."""
        if self.transport is not None:
            self.transport.abort()

    def end(self, error: ReplyError) -> None:
        """Release everything and close with an error, or without one if the client does not read its replies."""
        is_silent = self.is_congested or self._final is not None
        self._release()
        if is_silent:
            self.abort()
        else:
            self.server.error_count += 1
            self.close_after(encode(error, self.output.protocol))
            self.flush()

    def report_memory(self) -> None:
        """Report the memory use of this connection to the server."""
        transport = self.transport
        if transport is None or transport.is_closing() or self._is_lingering:
            return
        if self.pipeline.count == 0 and not self._backlog and not self.is_waiting:
            self._input_bytes = self.parser.held_bytes
        held_bytes = self._input_bytes + self.output.unsent_bytes + transport.get_write_buffer_size()
        if self.session is not None:
            held_bytes += self.session.kept_bytes
        self.server.memory.update(self, held_bytes if held_bytes > _COUNTED_BYTES else 0)

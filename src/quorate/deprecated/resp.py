"""Limits and methods that the Redis port had in release 0.1.0."""

from functools import partial

from quorate.node.doors.resp import RespServer
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.parser import Request
from quorate.node.doors.resp.shared import SharedState
from quorate.node.doors.resp.waiters import Waiter
from quorate.node.server import Limits
from quorate.node.store import Command, ReplyError, find, keys_of, leaderless, transaction_parts

_STORE_VALUES = (b"QUORATE.PUT", leaderless.DO)
"""Of Quorate's own commands, only these existed then. The arguments of the others are records and not values."""


class _LimitedConnection(Connection):
    """A connection with the old limits. They apply before a command enters the log, so replicas cannot differ."""

    __slots__ = ("_limits", "_value_bytes_max")
    _may_skip_start = False

    def __init__(self, server: RespServer, connection_id: int, *, limits: Limits | None) -> None:
        super().__init__(server, connection_id)
        self._limits = limits
        self._value_bytes_max = (limits or Limits()).value_bytes_max

    def _start(self, request: Request) -> bool:
        limit = self._value_bytes_max
        is_long = max(map(len, request)) > limit and self.parser.is_authenticated and _has_long_value(request, limit)
        if not is_long or self.is_closing:
            return super()._start(request)
        if self.is_waiting or self.is_congested:
            return False
        if self.session is not None and self.session.queue is not None:
            self.session.is_dirty = True  # EXEC refuses the whole transaction
        self.reply(ReplyError("TOOLARGE", f"value is larger than {limit} bytes"))
        return True

    def report_memory(self) -> None:
        transport = self.transport
        if transport is not None and not transport.is_closing() and not self.output.is_writable:
            limit = self._limits.client_output_bytes_max if self._limits else output_limit(self.server, self)
            if self.output.unsent_bytes + transport.get_write_buffer_size() > limit:
                self.server.overrun_count += 1
                self.abort()
        super().report_memory()


def _has_long_value(request: Request, limit: int) -> bool:
    """Return whether a request would store an argument that is longer than the limit and is not a key."""
    args = request[3:] if request[0].upper() == b"QUORATE.ONCE" and len(request) > 3 else request
    is_transaction = args[0].upper() == b"QUORATE.EXEC"
    for part in transaction_parts(Command(0, args)) if is_transaction else [Command(0, args)]:
        spec = find(part.args[0])
        if spec is None or spec.name.startswith("eval"):
            continue
        if spec.upper_name in _STORE_VALUES if spec.name.startswith("quorate.") else "denyoom" in spec.flags:
            keys = set(keys_of(spec, part.args))
            if any(len(arg) > limit and arg not in keys for arg in part.args[1:]):
                return True
    return False


def apply_limits(server: RespServer, limits: Limits | None = None) -> None:
    """Make new connections observe the old keys of a node's [limits], or else those of the server's `RespConfig`."""
    server.new_connection = partial(_LimitedConnection, limits=limits)


def output_limit(self: SharedState[Connection], connection: Connection) -> int:
    """Return how many bytes may wait for a client that does not read them."""
    is_subscriber = connection.session is not None and connection.session.is_subscriber
    return self.config.push_bytes_max if is_subscriber else self.config.output_bytes_max


def needs_password(self: RespServer) -> bool:
    """Return whether a client must log in before anything else."""
    return self.users.anonymous() is None


def wake_soon(self: RespServer, waiter: Waiter) -> None:
    """Check the keys of a blocking command at the end of this event loop iteration."""
    self.blocking._schedule_check(waiter.queue_keys)

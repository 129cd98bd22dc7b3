"""Configuration of the Redis port."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from quorate.kernel import SECOND, Duration
from quorate.kernel.errors import ConfigError
from quorate.node.store import ARGUMENT_BYTES_MAX


@dataclass(frozen=True, slots=True, kw_only=True)
class RespConfig:
    """Limits and passwords of one Redis port. The comment of each limit says what happens when it is exceeded."""

    # Concurrent connections; further ones get the error "max number of clients reached" and are closed.
    # An idle connection uses about 2 KiB, plus the socket in the kernel.
    connection_count_max: int = 10_000
    # Those of them that have not logged in; the oldest one is closed first.
    stranger_count_max: int = 2_000
    # Bytes of one argument: the longest value (20 MiB) and some room for framing.
    # A longer one is a protocol error and closes the connection.
    bulk_bytes_max: int = ARGUMENT_BYTES_MAX
    # Arguments of one request; more are a protocol error.
    argument_count_max: int = 1024 * 1024
    # Total bytes of the arguments of one request; more are a protocol error.
    request_bytes_max: int = 32 * 1024 * 1024
    # Requests in flight per connection. Further ones wait, and the server reads no more until half are answered.
    pipeline_count_max: int = 1024
    # Unread output in bytes. Above it, the server reads, executes and encodes nothing more for the client.
    output_pause_bytes: int = 64 * 1024
    # Memory that one client may use: requests, queued commands, subscriptions, unread replies and messages.
    # Above it, the client gets an error, if it still reads, and is disconnected.
    client_bytes_max: int = 128 * 1024 * 1024
    # The same for all clients together. Above it, the clients that use most are disconnected.
    all_clients_bytes_max: int = 512 * 1024 * 1024
    # Watched keys and subscriptions of one connection, in bytes; more are refused.
    kept_name_bytes_max: int = 32 * 1024 * 1024
    # How long a client may leave its output unread before it is disconnected.
    output_timeout: Duration = Duration(60 * SECOND)
    # How long a connection without subscriptions may be idle before it is closed; 0: forever.
    idle_timeout: Duration = Duration(0)
    # Password of the user "default"; None: clients need no password.
    password: str | None = None
    # Passwords of further users. They do not change whether "default" needs a password.
    users: Mapping[str, str] = field(default_factory=dict)
    # How long a connection that failed stays open for a client that is still sending.
    linger_timeout: Duration = Duration(5 * SECOND)
    # How long `RespServer.stop` waits for requests in flight.
    stop_timeout: Duration = Duration(2 * SECOND)
    # The service names that SENTINEL MASTERS lists.
    sentinel_names: tuple[str, ...] = ("mymaster",)

    def __post_init__(self) -> None:
        minimums = {
            "connection_count_max": 1,
            "bulk_bytes_max": 4096,
            "argument_count_max": 1024,
            "request_bytes_max": self.bulk_bytes_max,
            "pipeline_count_max": 1,
            "output_pause_bytes": 1,
            "client_bytes_max": self.output_pause_bytes,
            "all_clients_bytes_max": self.client_bytes_max,
        }
        for name, minimum in minimums.items():
            value = getattr(self, name)
            if value < minimum:
                raise ConfigError(f"{name} must be at least {minimum}, got {value}")

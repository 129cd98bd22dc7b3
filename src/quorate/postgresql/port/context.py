"""What the parts of one process of the port share: the settings, the clock, the log and the background tasks."""

import asyncio
import functools
import hmac
import logging
import math
import resource
import time
from collections.abc import Callable, Coroutine
from typing import Any, Final

from quorate.base.env import Address, parse_address
from quorate.base.system.operating_system import LEASE_CLOCK_ID, raise_file_limit
from quorate.postgresql.channel import LogLine, PortSetup
from quorate.postgresql.port.hosts import Hosts
from quorate.postgresql.port.limits import Capacity, Limits
from quorate.postgresql.port.opening import Tls
from quorate.postgresql.port.server_settings import TcpSettings, logs_connections, tcp_settings

now_s: Final[Callable[[], float]] = functools.partial(time.clock_gettime, LEASE_CLOCK_ID)

_LOG_INTERVAL_S: Final = 10.0
_RECENT_S: Final = 30.0


class Context:
    """The state that outlives a route. Raises OSError if the certificate cannot be loaded."""

    setup: PortSetup
    tls: Tls | None
    capacity: Capacity
    # Why the capacity is less than the configured one; empty if it is not.
    shortage: str
    logs_connections: bool
    tcp: TcpSettings

    def __init__(self, setup: PortSetup, limits: Limits, send: Callable[[LogLine], None]) -> None:
        self.limits = limits
        self.hosts = Hosts()
        # Until then, the lack of a primary is taken for a planned switch.
        self.expects_primary_until = -math.inf
        # That of the route, in the owner.
        self.epoch = 0
        # As in `Spare`.
        self.spare_count = 0
        # Gets the exception of a background task, which is a bug and ends the process.
        self.failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        # Towards the supervisor.
        self.send = send
        self._tasks: set[asyncio.Task[None]] = set()
        self._logged_at: dict[str, float] = {}
        self._loss = ""
        self._loss_at = -math.inf
        self._changed = asyncio.Event()
        self.configure(setup)

    def configure(self, setup: PortSetup) -> None:
        """Use a setup for new connections. Raise OSError, and keep the old one, if its certificate is unusable."""
        self.tls = Tls.load(setup.certificate, setup.key, setup.settings) if setup.certificate else None
        self.setup = setup
        self.logs_connections, self.tcp = logs_connections(setup.settings), tcp_settings(setup.settings)
        wanted = Capacity(setup.session_count_max, self.limits.newcomer_count_max)
        raise_file_limit(wanted.file_count)
        file_count, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self.capacity = wanted if file_count == resource.RLIM_INFINITY else wanted.within(file_count)
        self.shortage = ""
        if self.capacity != wanted:
            self.shortage = (
                f"may open only {file_count} files, so it takes {self.capacity.session_count} sessions and "
                f"{self.capacity.newcomer_count} that have not logged in; raise the limit to {wanted.file_count}"
            )

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a task in the background."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._forget)
        return task

    def expect_switch(self) -> None:
        """Handle a drain of the primary, after which a new one will serve."""
        self.expects_primary_until = now_s() + self.limits.planned_hold_s

    @property
    def server_address(self) -> Address:
        """That of the server of this node."""
        return parse_address(self.setup.server, "the address of the server")

    @property
    def certificate_digest(self) -> bytes:
        """That of this port; empty without TLS."""
        return self.tls.digest if self.tls else b""

    @property
    def epoch_text(self) -> str:
        """The value of `EPOCH_PARAMETER`. Anyone may ask for it."""
        return f"{hmac.digest(self.setup.password.encode(), b'cluster', 'sha256')[:8].hex()} {self.epoch}"

    def announce_change(self) -> None:
        """Wake the held connections, because the route or the state of the primary has changed."""
        self._changed.set()
        self._changed.clear()

    async def wait_for_change(self) -> None:
        """Return after the next `announce_change`."""
        await self._changed.wait()

    def log(self, topic: str, predicate: str, level: int = logging.WARNING) -> None:
        """Log a sentence about the port, unless one with that topic was logged in the last seconds."""
        if now_s() >= self._logged_at.get(topic, -math.inf) + _LOG_INTERVAL_S:
            self._logged_at[topic] = now_s()
            self.send(LogLine(level, f"the port of PostgreSQL {predicate}"))

    def log_session(self, text: str) -> None:
        """Log a line about one session. Unlike `log`, it leaves out none."""
        self.send(LogLine(logging.INFO, text))

    def report_loss(self, reason: str) -> None:
        """Log that the port has ended sessions, and keep the reason for `recent_loss`."""
        self._loss, self._loss_at = f"has ended sessions, because {reason}", now_s()
        self.log("loss", self._loss)

    def recent_loss(self) -> str:
        """Return why the port has ended sessions recently; empty if it has not."""
        return self._loss if now_s() < self._loss_at + _RECENT_S else ""

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._tasks.remove(task)
        if not task.cancelled() and (error := task.exception()) is not None and not self.failure.done():
            self.failure.set_exception(error)


def expire(deadline: asyncio.Timeout) -> None:
    """Raise TimeoutError in the task that is within a deadline."""
    if not deadline.expired():
        deadline.reschedule(-math.inf)


def postpone(deadline: asyncio.Timeout, timeout_s: float) -> None:
    """Give the task that is within a deadline this time from now on."""
    if not deadline.expired():
        deadline.reschedule(asyncio.get_running_loop().time() + timeout_s)

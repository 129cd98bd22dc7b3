"""Keeps the port running, and tells it where the primary is.

The port is a group of processes: the owner, and its relays. They all have the socket, so its end proves that none is
left. Only then is another owner started, which knows nothing of the leases that its predecessor has lent.
"""

import contextlib
import logging
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable

from quorate.base.system.operating_system import processor_s
from quorate.postgresql.channel import (
    DRAIN_S,
    AbandonDrain,
    BeginDrain,
    Crashed,
    Drained,
    Follow,
    Interrupt,
    Interrupted,
    KnownHosts,
    Lease,
    LogLine,
    Message,
    PortReport,
    PortSetup,
    Reach,
    Roll,
    Route,
    Spare,
    framed,
    read_message,
)
from quorate.postgresql.health import limits
from quorate.postgresql.supervisor.clock import AwakeClock

log = logging.getLogger("quorate.postgresql")


class PortProcess:
    """Any thread may use it. `to_node` is called with the outcome of each drain and each interrupt."""

    def __init__(self, setup: PortSetup, clock: AwakeClock, to_node: Callable[[Drained | Interrupted], None]) -> None:
        # None while the port does not listen.
        self.report: PortReport | None = None
        self._setup, self._clock = setup, clock
        self._route, self._reach, self._hosts = Route(), Reach(), KnownHosts()
        self._to_node = to_node
        self._follow, self._spare, self._roll = Follow(), Spare(), Roll()
        # The end of the last drain of this port's own sessions.
        self._drained: Drained | None = None
        self._is_drained = threading.Event()
        self._lock = threading.Lock()
        self._heard_s = clock.now_s
        self._processor_s = 0.0
        self._process, self._connection = self._start()
        threading.Thread(target=self._run, name="port", daemon=True).start()

    def set_route(self, route: Route) -> None:
        """Send connections elsewhere, if the route differs."""
        with self._lock:
            if route != self._route:
                self._route = route
                self._send(route)

    def set_follow(self, follow: Follow) -> None:
        """Tell the port whether the server of its node may serve readers."""
        with self._lock:
            if follow != self._follow:
                self._follow = follow
                self._send(follow)

    def note_crash(self) -> None:
        """Tell the port that the server of its node has ended by itself."""
        with self._lock:
            self._send(Crashed())

    def set_spare(self, spare: Spare) -> None:
        """Tell the port of a primary how many standbys may have readers."""
        with self._lock:
            if spare != self._spare:
                self._spare = spare
                self._send(spare)

    def set_roll(self, roll: Roll) -> None:
        """Tell the port whom its relays must ask, if that differs."""
        with self._lock:
            if roll != self._roll:
                self._roll = roll
                self._send(roll)

    def has_roll(self) -> bool:
        """Return whether every relay has the last roll."""
        return (report := self.report) is not None and report.roll == self._roll

    def set_reach(self, reach: Reach) -> None:
        """Tell the port whether its node is cut off."""
        with self._lock:
            if reach != self._reach:
                self._reach = reach
                self._send(reach)

    def set_hosts(self, hosts: KnownHosts) -> None:
        """Give the port the addresses of the nodes, if they differ."""
        with self._lock:
            if hosts != self._hosts:
                self._hosts = hosts
                self._send(hosts)

    def renew_lease(self, lease: Lease) -> None:
        """Give the port a lease."""
        with self._lock:
            self._send(lease)

    def interrupt(self, order: Interrupt) -> None:
        """Pass on an administrator's cancel."""
        with self._lock:
            self._send(order)

    def wait_until_closed(self) -> None:
        """Return when no session of the routes before an empty one can get a further reply."""
        began_s = self._clock.now_s
        while (report := self.report) is None or report.route != Route():
            if self._clock.since(began_s) > limits.PORT_CLOSE_S:
                self._kill()
                return
            time.sleep(0.002)

    def drain(self, order: BeginDrain, is_wanted: Callable[[], bool] | None = None) -> bool:
        """Return whether the port has drained its sessions. If it has ended meanwhile, so have they."""
        with self._lock:
            self._is_drained.clear()
            process, began_s = self._process, self._clock.now_s
            self._send(order)
        while not self._is_drained.wait(limits.TICK_S):
            if self.report is None or self._process is not process:
                return True
            if self._clock.since(began_s) > (self._setup.drain_s or DRAIN_S) + limits.DRAIN_REPORT_S:
                return False
            if is_wanted is not None and not is_wanted():
                with self._lock:
                    self._send(AbandonDrain())
        return self._drained is not None and not self._drained.is_abandoned

    def set_setup(self, setup: PortSetup) -> None:
        """Give the port other limits, if they differ."""
        with self._lock:
            if setup != self._setup:
                self._setup = setup
                self._send(setup)

    def look(self) -> None:
        """Replace a port that hangs. One that works gets longer, because many handshakes at once take seconds."""
        if (silence_s := self._clock.since(self._heard_s)) < limits.PORT_SILENCE_S / 2:
            return
        earlier_s, self._processor_s = self._processor_s, processor_s(self._process.pid)
        is_working = self.report is None or self._processor_s > earlier_s
        if silence_s > (limits.LONG_IDLE_S if is_working else limits.PORT_SILENCE_S):
            self._kill()

    def _kill(self) -> None:
        if (process := self._process).returncode is None:  # afterwards, the number may be that of another group
            with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS has the latter for zombies
                os.killpg(process.pid, signal.SIGKILL)

    def _start(self) -> tuple[subprocess.Popen[bytes], socket.socket]:
        own, other = socket.socketpair()
        with other:
            command = [sys.executable, "-P", "-m", "quorate.postgresql.port"]
            process = subprocess.Popen(command, stdin=other.fileno(), process_group=0)
        first: list[Message] = [
            self._setup,
            self._hosts,
            self._roll,
            self._spare,
            self._route,
            self._reach,
            self._follow,
        ]
        own.sendall(b"".join(map(framed, first)))
        return process, own

    def _send(self, message: Message) -> None:
        # It never blocks for long: the messages are small, and a port that does not read them is soon killed.
        with contextlib.suppress(OSError):
            self._connection.sendall(framed(message))

    def _note_drained(self, drained: Drained) -> None:
        for note in drained.notes:
            log.warning("the drain of the port at %s %s", drained.port, note)
        self._to_node(drained)
        if drained.port == self._setup.address:
            self._drained = drained
            self._is_drained.set()

    def _run(self) -> None:
        while True:
            with self._connection, self._connection.makefile("rb") as messages:
                while (message := read_message(messages)) is not None:
                    if isinstance(message, PortReport):
                        self._heard_s, self.report = self._clock.now_s, message
                    elif isinstance(message, LogLine):
                        log.log(message.level, "%s", message.text)
                    elif isinstance(message, Drained):
                        self._note_drained(message)
                    elif isinstance(message, Interrupted):
                        self._to_node(message)
            self._kill()
            log.warning("the port has ended with status %d, and is started again", self._process.wait())
            if self.report is None:
                time.sleep(limits.RETRY_S)
            with self._lock:
                self._heard_s, self.report = self._clock.now_s, None
                self._process, self._connection = self._start()

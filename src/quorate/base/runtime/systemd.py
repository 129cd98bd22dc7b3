"""Reports to systemd that the process is ready and alive. Source: sd_notify(3)."""

import asyncio
import logging
import os
import socket

from quorate.base.system.operating_system import unix_address

log = logging.getLogger("quorate.process")


def report_ready() -> None:
    """Report readiness, and reset the watchdog for as long as the event loop runs. Does nothing without systemd."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        _send(address, b"READY=1")
        if timeout_us := int(os.environ.get("WATCHDOG_USEC", "0")):
            _reset_watchdog(address, timeout_us / 1e6 / 3)


def extend_timeout(more_s: float) -> None:
    """Report that a stop makes progress, so that it may take at least this much longer."""
    if address := os.environ.get("NOTIFY_SOCKET"):
        _send(address, b"EXTEND_TIMEOUT_USEC=%d" % (more_s * 1e6), timeout_s=0)


def _reset_watchdog(address: str, interval_s: float) -> None:
    _send(address, b"WATCHDOG=1", timeout_s=0)  # the next two are still in time
    asyncio.get_running_loop().call_later(interval_s, _reset_watchdog, address, interval_s)


def _send(address: str, message: bytes, timeout_s: float = 1) -> None:
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.settimeout(timeout_s)
            sender.sendto(message, unix_address(address))
    except OSError as cause:
        log.warning("cannot notify systemd at %s: %s", address, cause)

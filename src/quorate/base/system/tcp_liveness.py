"""How a TCP connection notices that its peer has vanished. Some of these calls exist only on Linux."""

import math
import socket
import struct
import sys
from contextlib import suppress
from typing import Final

_TCP_RTO_MAX_MS: Final = 44  # from linux/tcp.h
# Of `struct tcp_info`: tcpi_state, tcpi_retransmits, tcpi_probes and tcpi_last_ack_recv.
_TCP_INFO: Final = struct.Struct("=BxBB52xI")
# tcpi_last_data_sent and tcpi_last_data_recv.
_TCP_AGES: Final = struct.Struct("=44xI4xI")
_TCP_CLOSE: Final = 7


def keep_alive(connection: socket.socket, *, idle_s: int, interval_s: int, count: int) -> None:
    """Probe a silent connection, and end it after this many probes without an answer."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    idle_name = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"
    for name, value in {idle_name: idle_s, "TCP_KEEPINTVL": interval_s, "TCP_KEEPCNT": count}.items():
        if hasattr(socket, name):
            connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def limit_silence(connection: socket.socket, timeout_ms: int) -> None:
    """End a connection whose bytes are not acknowledged within this time; 0 is the default. Only Linux has this."""
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)


def limit_retry_interval(connection: socket.socket, interval_ms: int) -> None:
    """Repeat unanswered bytes and probes at least this often. Linux has this from 6.15 on, and waits 120 s before."""
    if sys.platform == "linux":
        with suppress(OSError):
            connection.setsockopt(socket.IPPROTO_TCP, _TCP_RTO_MAX_MS, interval_ms)


def unanswered_s(connection: socket.socket) -> float:
    """Return the time since the peer's last acknowledgement if it has ignored two attempts, and otherwise 0.

    A peer that merely does not read still answers the probes of its window. The result is infinite if the kernel has
    given the connection up. Only Linux tells any of this.
    """
    if sys.platform != "linux":
        return 0.0
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    state, retransmit_count, probe_count, silence_ms = _TCP_INFO.unpack(info)
    if state == _TCP_CLOSE:
        return math.inf
    return silence_ms / 1_000 if max(retransmit_count, probe_count) >= 2 else 0.0


def awaits_answer(connection: socket.socket, silence_s: float) -> bool:
    """Return whether a connection has received no data for a time, and has sent some since. Only Linux tells."""
    if sys.platform != "linux":
        return False
    sent_ms, received_ms = _TCP_AGES.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_AGES.size))
    return bool(received_ms >= max(sent_ms, silence_s * 1_000))

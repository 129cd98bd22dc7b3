"""A process of the port. Standard input is the link to the node, and its argument the socket that brings clients."""

import gc
import logging
import os
import socket
import sys
import threading
import time
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec

from quorate.base.common.port_channel import NUMBER_BYTES, PortSettings
from quorate.base.runtime import Certificates
from quorate.base.system.operating_system import LOSES_SOCKETS_IN_TRANSIT
from quorate.kernel.errors import ConfigError
from quorate.sql.port.node_link import LoginClients, NodeLink
from quorate.sql.port.resources import adjust_limits, prepare_process, start_thread
from quorate.sql.port.sessions import PortSession, PortShared

_STRANGER_COUNT_MAX: Final = 256
_LOOK_INTERVAL_S: Final = 0.5
_CERTIFICATES_LOOK_COUNT: Final = 10


class _PortProcess:
    def __init__(self, link: NodeLink, settings: PortSettings) -> None:
        self._shared = PortShared(settings, link, LoginClients(), Certificates(None))
        self._sessions: dict[int, PortSession] = {}
        self._load_certificates()

    def _load_certificates(self) -> None:
        settings = self._shared.settings
        if all(settings.tls_files):
            with suppress(ConfigError):  # the node reads the same files, and raises the alert
                self._shared.certificates.load(settings.tls_files, [] if settings.needs_certificate else ["redis"])

    def accept(self, handover: socket.socket) -> None:
        while True:
            data, descriptors, _, _ = socket.recv_fds(handover, NUMBER_BYTES, 1)
            if not data:
                return
            if LOSES_SOCKETS_IN_TRANSIT:
                handover.sendall(b"+")
            number = int.from_bytes(data)
            if not descriptors:  # this process has too many open files
                self._shared.link.send("closed", number)
                continue
            # The oldest gives way, so that idle strangers cannot keep users out.
            strangers = [one for one in self._sessions.copy().values() if one.is_stranger]
            if len(strangers) >= _STRANGER_COUNT_MAX:
                strangers[0].end("53300", "too many connections have not logged in")
            adjust_limits(self._shared.settings)
            self._sessions[number] = PortSession(self._shared, number, socket.socket(fileno=descriptors[0]))
            start_thread(partial(self._serve, number))

    def _serve(self, number: int) -> None:
        self._sessions[number].serve()
        del self._sessions[number]

    def watch(self) -> None:
        while True:
            for _ in range(_CERTIFICATES_LOOK_COUNT):
                time.sleep(_LOOK_INTERVAL_S)
                adjust_limits(self._shared.settings)
                for session in self._sessions.copy().values():
                    session.look()
            self._load_certificates()
            self._shared.clients.close_idle()
            self._shared.link.send("alive")

    def obey(self, order: list[Any]) -> None:
        match order:
            case ["settings", settings]:
                self._shared.settings = msgspec.convert(settings, PortSettings)
            case ["cancel", number] if session := self._sessions.get(number):
                session.signals.cancel()
            case ["check rights", number] if session := self._sessions.get(number):
                session.signals.has_new_rights = True
            case ["end", number, why] if session := self._sessions.get(number):
                session.end("57P01", f"terminating connection, because {why}")

    def stop(self) -> None:
        """Give the sessions a moment to tell their clients, and to release their locks."""
        threading.Timer(2, os._exit, [0]).start()
        for session in self._sessions.copy().values():
            session.end("57P01", "terminating connection, because its node is stopping")
        while self._sessions:
            time.sleep(0.01)
        self._shared.clients.close_idle(0)


def _on_thread_error(failure: threading.ExceptHookArgs) -> None:
    """End the process, which the node replaces. Without one of its threads it would only seem to work."""
    threading.__excepthook__(failure)
    os._exit(1)


def _main() -> None:
    # Not warnings, with which RAISE could fill the log of the node.
    logging.basicConfig(level=logging.ERROR, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    prepare_process()
    threading.excepthook = _on_thread_error
    link = NodeLink(socket.socket(fileno=0))
    orders = link.orders()
    _, settings = next(orders)
    process = _PortProcess(link, msgspec.convert(settings, PortSettings))
    gc.freeze()
    threading.Thread(target=process.accept, args=(socket.socket(fileno=int(sys.argv[1])),), daemon=True).start()
    threading.Thread(target=process.watch, daemon=True).start()
    for order in orders:
        process.obey(order)
    process.stop()
    os._exit(0)


if __name__ == "__main__":
    _main()

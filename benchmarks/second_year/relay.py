"""A relay between web processes and a server, which counts round trips and bytes."""

import contextlib
import socket
import threading


class Relay:
    """A round trip begins when a client sends after it has received."""

    def __init__(self, server_port: int) -> None:
        listener = socket.create_server(("127.0.0.1", 0))
        self.port = listener.getsockname()[1]
        self.trip_count = 0
        self.byte_count = 0
        threading.Thread(target=self._accept, args=(listener, server_port), daemon=True).start()

    def _accept(self, listener: socket.socket, server_port: int) -> None:
        while True:
            with contextlib.suppress(OSError):
                client = listener.accept()[0]
                server = socket.create_connection(("127.0.0.1", server_port))
                asking = threading.Event()
                for ends in ((client, server), (server, client)):
                    threading.Thread(target=self._pump, args=(*ends, client, asking), daemon=True).start()

    def _pump(
        self, source: socket.socket, target: socket.socket, client: socket.socket, asking: threading.Event
    ) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 18):
                self.byte_count += len(data)
                if target is client:
                    asking.clear()
                elif not asking.is_set():
                    asking.set()
                    self.trip_count += 1
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

"""A name server for the machines of a test, which can be slow or silent."""

import contextlib
import os
import re
import socket
import struct
import subprocess
import tempfile
import threading

from tests.contract.supervisor.network import LIBC, host_of

CLONE_FS, CLONE_NEWNS = 0x200, 0x2_0000
TYPE_A = b"\0\1"


def name_of(node):
    return f"db{node}"


class NameServer:
    def __init__(self, server):
        self._server = server
        # For some addresses of clients: how many seconds their answers take, or None if they get none.
        self.delays_s = {}
        # For some names: the numbers of their addresses. Otherwise `dbN` has the address of node N.
        self.records = {}

    def serve(self):
        while (received := self._server.recvfrom(512))[0]:
            query, client = received
            delay_s = self.delays_s.get(client[0], 0)
            if delay_s == 0:
                self._answer(query, client)
            elif delay_s is not None:
                threading.Timer(delay_s, self._answer, [query, client]).start()

    def _answer(self, query, client):
        """Source: RFC 1035, section 4.1. A name has only addresses of IPv4."""
        question = query[12 : query.index(b"\0", 12) + 5]
        name = re.sub(rb"[\0-\x1f]", b".", question[1:-5]).decode()
        found = self.records.get(name) or [int(number) for number in re.findall(r"^db(\d+)$", name)]
        addresses = [socket.inet_aton(host_of(number)) for number in found if question[-4:-2] == TYPE_A]
        record = b"".join(struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + address for address in addresses)
        header = query[:2] + struct.pack("!5H", 0x8580 if found else 0x8583, 1, len(addresses), 0, 0)
        with contextlib.suppress(OSError):  # the test has ended
            self._server.sendto(header + question + record, client)


@contextlib.contextmanager
def own_names():
    """Within `own_network`, give this thread and all that it starts a name server of their own."""
    working_directory = os.getcwd()
    with (
        open("/proc/thread-self/ns/mnt") as former,
        socket.socket(type=socket.SOCK_DGRAM) as server,
        tempfile.NamedTemporaryFile("w", buffering=1) as settings,
    ):
        settings.write(f"nameserver {host_of(100)}\n")
        os.chmod(settings.name, 0o644)  # PostgreSQL runs as another user
        server.bind((host_of(100), 53))
        names = NameServer(server)
        (thread := threading.Thread(target=names.serve, daemon=True)).start()
        assert LIBC.unshare(CLONE_NEWNS) == 0
        try:
            subprocess.run(["mount", "--make-rprivate", "/"], check=True)
            subprocess.run(["mount", "--bind", settings.name, "/etc/resolv.conf"], check=True)
            yield names
        finally:
            server.sendto(b"", server.getsockname())
            thread.join()
            assert LIBC.unshare(CLONE_FS) == 0, "the threads that it has started share its root"
            assert LIBC.setns(former.fileno(), CLONE_NEWNS) == 0
            os.chdir(working_directory)

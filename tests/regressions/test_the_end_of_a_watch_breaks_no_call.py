"""`import --follow` ends its watch of etcd, and at once compares the keys through another connection."""

import contextlib
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from quorate.base.env import Address
from quorate.kernel.errors import Unreachable
from quorate.node.transfer.etcd_gateway import Gateway
from quorate.node.transfer.redis_source import Login


class Etcd(BaseHTTPRequestHandler):
    """It tells each caller its port, and breaks off a watch within a chunk."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        if self.path.endswith("watch"):
            self.wfile.write(b"9\r\n{")
            self.close_connection = True
        else:
            body = b'{"port": %d}' % self.client_address[1]
            self.wfile.write(b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body))


@pytest.mark.real
def test_a_broken_watch_leaves_the_connection_of_calls_open():
    with ThreadingHTTPServer(("127.0.0.1", 0), Etcd) as server, contextlib.ExitStack() as stack:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        stack.callback(server.shutdown)
        gateway = stack.enter_context(contextlib.closing(Gateway(Login(Address(*server.server_address)))))
        before = gateway.call("kv/range", {})
        with gateway.watch(1) as events, pytest.raises(Unreachable, match="IncompleteRead"):
            next(events)
        assert gateway.call("kv/range", {}) == before

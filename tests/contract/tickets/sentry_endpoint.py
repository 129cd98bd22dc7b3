"""A server on the loopback interface that takes the envelopes of Sentry's SDK."""

import contextlib
import gzip
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@contextlib.contextmanager
def sentry_endpoint():
    """Yield its DSN, and the list of the events that it has received."""
    events = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            _, *lines = (gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body).splitlines()
            for header, item in zip(lines[::2], lines[1::2], strict=True):
                if json.loads(header)["type"] == "event":
                    events.append(json.loads(item))
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://key@127.0.0.1:{server.server_port}/1", events
        finally:
            server.shutdown()


def summary_of(event):
    """Return the work, the class of the exception, and the user of an event."""
    kind = event["exception"]["values"][-1]["type"]
    return event["tags"].get("quorate.work"), kind, event.get("user", {}).get("id")

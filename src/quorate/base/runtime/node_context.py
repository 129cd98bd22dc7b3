"""The TLS context of a node or client, whose certificates can be replaced while it runs."""

import asyncio
import ssl
from collections.abc import Callable
from typing import Any


class NodeContext(ssl.SSLContext):
    """Begins each connection with the newest context. A context cannot forget an authority, so it is replaced."""

    newest: Callable[[], ssl.SSLContext]
    # Gets each connection of an event loop after its handshake.
    on_connection: Callable[[asyncio.Transport], None] | None = None

    def for_own_port(self) -> tuple[ssl.SSLContext, str]:
        """Return a context with which this client can serve, and the SHA-256 of its new certificate."""
        from quorate.base.runtime.tls import self_signed_context  # a client without TLS never loads that file

        context, (own, pin) = NodeContext(ssl.PROTOCOL_TLS_SERVER), self_signed_context()
        context.newest = lambda: own
        return context, pin

    def wrap_bio(self, *args: Any, **options: Any) -> ssl.SSLObject:
        """Begin a connection of an event loop."""
        return self.newest().wrap_bio(*args, **options)

    def wrap_socket(self, *args: Any, **options: Any) -> ssl.SSLSocket:
        """Begin a connection on a blocking socket."""
        return self.newest().wrap_socket(*args, **options)

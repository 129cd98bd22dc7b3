"""TLS between programs and HTTP fakes.

A program must trust a fake without a change, and its own context must not learn to trust a key that is public. So a
handshake with a fake uses the contexts of this module on both sides. They agree on a cipher without certificates.
"""

import asyncio
import contextlib
import functools
import ssl
from collections.abc import AsyncIterator, Callable
from typing import Final

from quorate.sim.running import outside

# The first byte that a TLS client sends.
TLS_HANDSHAKE: Final = b"\x16"
READ_BYTES_MAX: Final = 64 << 10


@functools.cache
def anonymous_context(*, server_side: bool) -> ssl.SSLContext:
    """Return the context of a fake, or that of its clients."""
    # Outside, because only the first run would draw random bytes for it.
    with outside():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server_side else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_TICKET
    context.set_ciphers("AECDH-AES128-SHA:@SECLEVEL=0")
    return context


@contextlib.asynccontextmanager
async def decrypted(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, begun: bytes
) -> AsyncIterator[tuple[asyncio.StreamReader, Callable[[bytes], None]]]:
    """Serve TLS on a connection from which `begun` was read; yield a reader and a function that writes."""
    incoming, outgoing, plain = ssl.MemoryBIO(), ssl.MemoryBIO(), asyncio.StreamReader()
    session = anonymous_context(server_side=True).wrap_bio(incoming, outgoing, server_side=True)
    incoming.write(begun)

    def write(data: bytes) -> None:
        session.write(data)
        writer.write(outgoing.read())

    async def decrypt() -> None:
        with contextlib.suppress(OSError):
            while True:
                try:
                    data = session.read(READ_BYTES_MAX)
                except ssl.SSLWantReadError:
                    writer.write(outgoing.read())
                    if not incoming.write(await reader.read(READ_BYTES_MAX)):
                        break
                else:
                    if not data:
                        break
                    plain.feed_data(data)
        plain.feed_eof()

    task = asyncio.create_task(decrypt())
    try:
        yield plain, write
    finally:
        task.cancel()
        with contextlib.suppress(OSError):
            session.unwrap()
        writer.write(outgoing.read())

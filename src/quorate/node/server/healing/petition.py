"""Asks for an admission on behalf of a node that cannot start, without touching its files."""

import asyncio
import contextlib
import ssl
from typing import Final

from quorate.base.env import Env, look_up_any, parse_address
from quorate.node.replication import NOT_YET, Hello, Links, Origin, Turn
from quorate.node.server.config import Config

_PATIENCE_S: Final = 10.0


async def petition(
    env: Env, config: Config, server_tls: ssl.SSLContext | None = None, client_tls: ssl.SSLContext | None = None
) -> bool:
    """Greet the members as an emptied node would; return whether they have given up this node's directory."""
    links = Links(env, Turn(env.clock), cluster=config.cluster, server_tls=server_tls, client_tls=client_tls)
    links.directory = 1 + env.rng.getrandbits(62)
    links.origin = lambda: Origin(None, has_lost_data=True)
    granted = asyncio.Event()

    def check(hello: Hello) -> str:
        if hello.origin.directories.get(env.node) == links.directory:
            granted.set()
        return NOT_YET

    links.check_origin = check
    try:
        await links.start(parse_address(config.listen.peer, "listen.peer"))
        links.set_peers(config.peer_addresses)
        await look_up_any(env.streams, [at for node, at in config.peer_addresses.items() if node != env.node])
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_PATIENCE_S):
                await granted.wait()
    finally:
        await links.stop()
    return granted.is_set()

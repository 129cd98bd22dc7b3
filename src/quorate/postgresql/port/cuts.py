"""Holds all replies of the primary for a moment, so that a backup can cut the WAL and the cluster's log alike.

    backup   CUT_HEADER and the epoch
    port     a nonce; it closes the connection unless it is the primary's port in that epoch
    backup   the longest hold in ms, and the proof that it has the password of the cluster's own role
    port     ACCEPTED: from now on no reply passes
    backup   PROGRESS, which ends the hold
    port     PROGRESS whenever the standbys advance
    port     ACCEPTED, once a majority has all WAL from before that byte

The port ends a hold that lasts too long, and then closes the connection. So the second ACCEPTED also proves that no
reply has passed since the first one. `postgresql/reply_hold.py` is the other side.
"""

import asyncio
import hmac
import secrets
from typing import Final

from quorate.postgresql.port import messages
from quorate.postgresql.port.context import Context, postpone
from quorate.postgresql.port.link import Link
from quorate.postgresql.port.primary import Primary

_HOLD_S_MAX: Final = 1.0


async def serve_cut(context: Context, primary: Primary, client: Link) -> None:
    """Serve a backup after its first message. Raise OSError if the cut is abandoned."""
    async with asyncio.timeout(context.limits.login_s) as deadline:
        client.write(nonce := secrets.token_bytes(messages.NONCE_BYTES))
        hold_ms, proof = messages.HOLD_REQUEST.unpack(await client.take(messages.HOLD_REQUEST.size))
        if not hmac.compare_digest(proof, messages.hold_proof(context.setup.password, nonce, hold_ms)):
            return
        if not primary.is_ready():
            return
        async with primary.paused():
            client.write(messages.ACCEPTED)
            async with asyncio.timeout(min(hold_ms / 1_000, _HOLD_S_MAX)):
                await client.take(len(messages.PROGRESS))

        def report_progress() -> None:
            postpone(deadline, context.limits.login_s)
            client.write(messages.PROGRESS)

        await primary.wait_for_barrier(report_progress)
        client.write(messages.ACCEPTED)

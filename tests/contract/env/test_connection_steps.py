"""Both event loops tell the steps of a real connection apart."""

import asyncio
import socket
import ssl

import pytest

from quorate.base.env import Address, ConnectionAttempt, Step
from quorate.base.runtime import RealStreams, new_loop

pytestmark = pytest.mark.real


@pytest.mark.parametrize("loop_factory", [asyncio.new_event_loop, new_loop], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize(
    ("is_listening", "has_tls", "step"),
    [
        (False, False, Step.CONNECTION),
        (False, True, Step.CONNECTION),
        (True, True, Step.HANDSHAKE),
        (True, False, Step.GREETING),
    ],
)
def test_a_failed_attempt_knows_its_step(loop_factory, is_listening, has_tls, step):
    timeouts_s = dict.fromkeys(Step, 60) | {Step.HANDSHAKE: 0.05, Step.GREETING: 0.05}
    attempt = ConnectionAttempt(RealStreams(), timeouts_s)

    async def greet(port):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if has_tls else None
        async with attempt.limited():
            transport = await attempt.connect(Address("localhost", port), asyncio.Protocol, tls=tls)
            try:
                await asyncio.Event().wait()
            finally:
                transport.abort()

    with socket.socket() as silent, asyncio.Runner(loop_factory=loop_factory) as runner:
        silent.bind(("127.0.0.1", 0))
        if is_listening:
            silent.listen()
        with pytest.raises(TimeoutError if is_listening else OSError):
            runner.run(greet(silent.getsockname()[1]))

    assert attempt.step is step

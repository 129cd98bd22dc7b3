"""Opens a connection to another port with a greeting. The owner does that for its probes, and a relay for a client."""

from typing import Final, NamedTuple

from quorate.base.env import Address
from quorate.postgresql.port import greetings, messages
from quorate.postgresql.port.context import Context
from quorate.postgresql.port.greetings import Greeting
from quorate.postgresql.port.link import Link

# The kernel repeats a lost SYN at growing intervals, so a new attempt finds a healed network sooner.
_CONNECT_S: Final = 2.0


class Approach(NamedTuple):
    """A connection that the other port has answered."""

    remote: Link
    answer: bytes
    # False for a port of version 0.5.0, which was sent a preamble instead.
    is_understood: bool


async def greet(context: Context, address: Address, greeting: Greeting, *, is_understood: bool) -> Approach:
    """Greet a port, given whether it has understood that so far. Raise OSError, or UnicodeError for a bad name."""
    if is_understood:
        remote, answer = await _ask(context, address, greetings.encode_greeting(greeting, context.setup.password))
        if answer != greetings.NOT_UNDERSTOOD:
            return Approach(remote, answer, is_understood=True)
        remote.abort()
    return Approach(*await _ask(context, address, messages.preamble(greeting.epoch)), is_understood=False)


async def _ask(context: Context, address: Address, packet: bytes) -> tuple[Link, bytes]:
    """Open a connection with a packet. Return it, and the first byte of the answer."""
    remote = await context.hosts.connect(address, _CONNECT_S)
    try:
        remote.write(packet)
        return remote, await remote.take(1)
    except BaseException:
        remote.abort()
        raise

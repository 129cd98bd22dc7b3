"""Opens a connection to another port with a greeting. The owner does that for its probes, and a relay for a client."""

from typing import Final

from quorate.base.env import Address
from quorate.postgresql.port import greetings
from quorate.postgresql.port.context import Context
from quorate.postgresql.port.greetings import Greeting
from quorate.postgresql.port.link import Link

# The kernel repeats a lost SYN at growing intervals, so a new attempt finds a healed network sooner.
_CONNECT_S: Final = 2.0


async def greet(context: Context, address: Address, greeting: Greeting) -> tuple[Link, bytes]:
    """Return the connection, and the first byte of the answer. Raise OSError, or UnicodeError for a bad name."""
    remote = await context.hosts.connect(address, _CONNECT_S)
    try:
        remote.write(greetings.encode_greeting(greeting, context.setup.password))
        return remote, await remote.take(1)
    except BaseException:
        remote.abort()
        raise

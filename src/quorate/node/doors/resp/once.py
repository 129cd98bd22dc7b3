"""The fast path of QUORATE.ONCE, which wraps every write of the Python clients."""

from typing import Final

from quorate.kernel import RequestKey
from quorate.node.doors.resp.parser import Request
from quorate.node.store import Command, CommandSpec

ONCE: Final = b"QUORATE.ONCE"
NUMBER_MAX: Final = (1 << 63) - 1
"""Of a client or a sequence."""


def plain_command(request: Request, commands: dict[bytes, CommandSpec], db: int) -> Command | None:
    """Return the command in a valid request if it is one of `commands`. All other requests need the full checks."""
    spec = commands.get(request[3]) if len(request) > 3 else None
    if spec is None or not spec.arity_min <= len(request) - 3 <= spec.arity_max:
        return None
    client, sequence = request[1], request[2]
    if not (client.isdigit() and sequence.isdigit() and len(client) < 20 and len(sequence) < 19):
        return None
    key = RequestKey(int(client), int(sequence))
    return Command(db, [spec.upper_name, *request[4:]], key) if key.client <= NUMBER_MAX else None

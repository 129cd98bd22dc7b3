"""The names under which clients hold the turn. They show the process, so a cluster of any format can name it."""

import re
from typing import Final

from quorate.sqlbase.core.messages import Origin

CLIENT_BYTES: Final = 16
"""The length of the random beginning that all names of one client share. In b6904740 that is the whole name."""
_BYTES_MAX: Final = 64
_NAME: Final = re.compile(rb"\w{16}\.\w+ (\d{1,10})@(.*)")


def holder_name(client: bytes, number: int, origin: Origin) -> bytes:
    """Return the name for one turn of a client."""
    return (b"%b.%x %d@%b" % (client, number, origin.process, origin.host.encode(errors="replace")))[:_BYTES_MAX]


def describe_holder(name: bytes) -> str:
    """Return what a name tells about its client."""
    if found := _NAME.fullmatch(name):
        return f"process {int(found[1])} on {found[2].decode(errors='replace')}"
    return "transactions with row locks"

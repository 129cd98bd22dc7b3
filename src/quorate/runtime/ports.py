"""Find free ports that remain free while a node is down.

The kernel may use any port in the ephemeral range for an outgoing connection. A node whose port is taken that way could
not restart. So ports are chosen below that range.
"""

import random
import socket

from quorate.env import Address
from quorate.kernel import errors
from quorate.operating_system import first_ephemeral_port

_FIRST_PORT = 10_000
_ATTEMPT_COUNT_MAX = 2_000

_given: set[int] = set()
_rng = random.Random()  # unseeded on purpose: the port must not matter


def free_address(host: str = "127.0.0.1") -> Address:
    """Return an unused address that this process has not returned before.

    Raises:
        UsageError: no free port was found.
    """
    last_port = first_ephemeral_port() - 1
    for _ in range(_ATTEMPT_COUNT_MAX):
        port = _rng.randint(_FIRST_PORT, last_port)
        if port not in _given and _can_be_bound(host, port):
            _given.add(port)
            return Address(host, port)
    raise errors.UsageError(f"no free port between {_FIRST_PORT} and {last_port} on {host}")


def _can_be_bound(host: str, port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        try:
            probe.bind((host, port))
        except OSError:
            return False
        return True

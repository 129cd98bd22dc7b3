"""Find free ports that remain free while a node is down.

The kernel may use any port in the ephemeral range for an outgoing connection. A node whose port is taken that way could
not restart. So ports are chosen below that range.

Another process, such as a parallel test, could still choose the port of a node that is down. So the processes of a user
claim their ports: each locks the byte with that number in one empty file. The kernel ends the locks with the process.
"""

import errno
import fcntl
import functools
import os
import random
import socket

from quorate.base.env import Address
from quorate.base.system.operating_system import first_ephemeral_port
from quorate.kernel import errors

_FIRST_PORT = 10_000
_ATTEMPT_COUNT_MAX = 2_000

_given: set[int] = set()
_rng = random.Random()  # unseeded on purpose: the port must not matter


def free_address(host: str = "127.0.0.1") -> Address:
    """Return an unused address that no running process of this user has got before.

    Raises:
        UsageError: no free port was found.
    """
    last_port = first_ephemeral_port() - 1
    for _ in range(_ATTEMPT_COUNT_MAX):
        port = _rng.randint(_FIRST_PORT, last_port)
        # The claim comes first, because even a probe could make the start of another's node fail.
        if port not in _given and _maybe_claim(port) and _can_be_bound(host, port):
            _given.add(port)
            return Address(host, port)
    raise errors.UsageError(f"no free port between {_FIRST_PORT} and {last_port} on {host}")


@functools.cache
def _file_of_claims() -> int | None:
    """Open it for the life of the process. It is not in TMPDIR, which parallel runs may set differently."""
    try:
        return os.open(f"/tmp/quorate-ports-{os.getuid()}", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    except OSError:
        return None


def _maybe_claim(port: int) -> bool:
    """Return False if another process has a port. Without the file or its locks, only chance keeps them apart."""
    if (descriptor := _file_of_claims()) is not None:
        try:
            fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
        except OSError as error:
            return error.errno not in (errno.EAGAIN, errno.EACCES)
    return True


def _can_be_bound(host: str, port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        try:
            probe.bind((host, port))
        except OSError:
            return False
        return True

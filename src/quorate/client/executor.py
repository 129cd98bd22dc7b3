"""The interface through which commands reach a cluster: over the network, or a node in the same process."""

import random
from collections.abc import Callable
from typing import Any, Literal, Protocol

import msgspec

from quorate.base.common.limits import ARGUMENT_BYTES_MAX, Limits
from quorate.base.env import Env
from quorate.kernel.errors import TooLarge

Consistency = Literal["linearizable", "local"]
"""linearizable: as if there were one copy. local: the answering node's applied state; fast, possibly stale."""


class KeyChange(msgspec.Struct, frozen=True):
    """A change of one key, as reported to a watch."""

    key: bytes
    # put, delete or expire.
    kind: str
    # Revision of the store after the change; increases with every change. In ranges, the commit time.
    revision: int


def check_lengths(args: list[bytes]) -> int:
    """Return the length of the longest argument. Raise TooLarge if no node would accept it."""
    longest = max(map(len, args))
    if longest > ARGUMENT_BYTES_MAX:
        limits = f"{ARGUMENT_BYTES_MAX}, and {Limits().value_bytes_max} for a stored value"
        raise TooLarge(f"a value or argument has {longest} bytes; the limit is {limits}")
    return longest


class Executor(Protocol):
    """Runs commands. The type of an error says whether the command happened; see `kernel.errors`."""

    # Clock and network of this process.
    env: Env
    # Spreads retries and names holders of locks, so it must differ between processes.
    rng: random.Random

    async def write(self, args: list[bytes]) -> Any:
        """Run a command through the log. It is applied once, even if it is sent several times."""

    async def read(self, args: list[bytes], consistency: Consistency) -> Any:
        """Run a read-only command."""

    async def send(self, args: list[bytes], *, is_write: bool) -> Any:
        """Run a command in a leaderless keyspace. Retry it only if it is a read, or certainly did not happen."""

    async def watch(self, prefix: bytes, listener: Callable[[KeyChange | None], None]) -> Callable[[], None]:
        """Call a listener for every change of a key with this prefix, and with None if changes may have been missed.

        Return a function that ends the watch.
        """

    async def admin(self, args: list[bytes]) -> Any:
        """Send an administrative command once: STATUS, KEYSPACES, MEMBERS [ADD … | REMOVE …], TRANSFER …."""

    async def close(self) -> None:
        """Close all connections."""

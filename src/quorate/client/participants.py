"""How SQL databases and transactions of the store commit together. Either one can be the outer transaction."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Protocol, runtime_checkable

if TYPE_CHECKING:
    from quorate.client.transaction import Transaction


class Participant(Protocol):
    """A part of a transaction whose commands are known only at the commit."""

    async def prepare(self) -> "Transaction":
        """Return the commands and reads to add; the same ones at each call. Raise Conflict if it cannot commit."""

    def finish(self, *, is_applied: bool) -> None:
        """Release what it holds. Any thread may call this, several times."""


@runtime_checkable
class RankedParticipant(Participant, Protocol):
    """A participant that locks something in `prepare`. These are prepared after all others, in the order of ranks."""

    rank: tuple[str, ...]

    async def maybe_begin_again(self) -> bool:
        """After a Conflict, return whether `prepare` will return other commands, with which the commit may succeed."""


class SqlConnection(Protocol):
    """A connection whose open transaction services can join."""

    def _join(self, step: "Callable[[Transaction], Awaitable[None]]") -> None:
        """Call a function at the commit, with the transaction of the store that makes it."""


def add_command(tx: "Transaction | SqlConnection", *args: str | bytes | float) -> None:
    """Run a command when a transaction is applied."""

    async def add(own: "Transaction") -> None:
        own.execute(*args)

    if hasattr(tx, "_join"):
        tx._join(add)
    else:
        tx.execute(*args)

"""The parts of a watch whose keys are not in the shared groups of a node."""

from collections.abc import Callable
from typing import Protocol

from quorate.base.common.backend import Backend, Change
from quorate.base.common.reply import ReplyError


class Subscription(Protocol):
    """The part of a watch that follows one keyspace in ranges."""

    async def start(self) -> None:
        """Wait until every later change will be reported. Raise Unreachable. Idempotent."""

    def end(self) -> None:
        """Report nothing more."""


def subscribe(
    backend: Backend, db: int, prefix: bytes, listener: Callable[[Change | None], None]
) -> list[Subscription] | ReplyError:
    """Return what a watch of a prefix needs besides `Backend.watch`, or why the prefix cannot be watched.

    The listener gets the changes of its keys in other keyspaces, and None if some may have been missed. Only a backend
    with such keyspaces needs a method for this.
    """
    method = getattr(backend, "subscribe", None)
    return method(db, prefix, listener) if method else []

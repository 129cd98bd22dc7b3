"""Batons: the clients of one node pass a message from one to the next, in the order in which they have asked.

The writers of an SQL database use them; see `sql/databases/relay.py`. A baton is only in the memory of this node, and
guarantees nothing. A client that keeps one for too long loses it, and all that wait for it are sent away.
"""

from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol, TypeAlias

from quorate.doors.resp.output import Output
from quorate.doors.resp.waiters import BlockedClient
from quorate.doors.resp.wire import DoorReply
from quorate.env import Clock
from quorate.kernel import Duration, milliseconds

MESSAGE_BYTES_MAX: Final = 256 << 10
HOLD_TIME: Final = milliseconds(1_000)
OFFER_TIME: Final = milliseconds(5)
"""How long a message waits for a client that asks, if the baton has had another holder."""

Name: TypeAlias = tuple[int, bytes]
"""A database and a key."""


class Client(BlockedClient, Protocol):
    """A connection that uses batons."""

    output: Output

    @property
    def is_closing(self) -> bool:
        """Whether it accepts no more requests."""

    def flush_soon(self) -> None:
        """Continue with its waiting requests at the end of this event loop iteration."""


@dataclass(slots=True, eq=False)
class _Baton:
    holder: Client
    since_ns: int
    waiting: deque[Client] = field(default_factory=deque)
    # The message of a holder that waits for another client to take it.
    offer: bytes | None = None
    was_passed: bool = False


def _answer(client: Client, reply: DoorReply) -> None:
    client.set_waiting(is_waiting=False)
    client.reply(reply)
    client.output.write()  # before this node syncs the commit that came with the message
    client.flush_soon()


class Batons:
    """All batons of a node. Each call is answered, at once or later."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._batons: dict[Name, _Baton] = {}

    def take(self, client: Client, name: Name) -> None:
        """Answer with the message of the previous holder, which is empty if there is none; or null without a baton."""
        baton = self._batons.get(name)
        if baton is None:
            baton = self._batons[name] = _Baton(client, self._clock.now())
            self._clock.call_after(HOLD_TIME, partial(self._check, name, baton))
            client.reply(b"")
        elif baton.holder is client:
            client.reply(b"")
        else:
            client.set_waiting(is_waiting=True)
            baton.waiting.append(client)
            if baton.offer is not None:
                previous, message = baton.holder, baton.offer
                # A client that has disconnected takes its message as refused.
                self._give(baton, b"" if previous.is_closing else message)
                _answer(previous, 1)

    def pass_on(self, client: Client, name: Name, message: bytes) -> None:
        """Give up a baton. Answer with 1 if another client has got the message, and otherwise with 0."""
        baton = self._batons.get(name)
        if baton is None or baton.holder is not client:
            client.reply(0)
        elif self._give(baton, message):
            client.reply(1)
        elif message and baton.was_passed:
            baton.offer = message
            client.set_waiting(is_waiting=True)
            self._clock.call_after(OFFER_TIME, partial(self._withdraw, name, baton, message))
        else:
            del self._batons[name]
            client.reply(0)

    def _give(self, baton: _Baton, message: bytes) -> bool:
        while baton.waiting:
            if not (client := baton.waiting.popleft()).is_closing:
                baton.holder, baton.since_ns, baton.offer = client, self._clock.now(), None
                baton.was_passed = True
                _answer(client, message)
                return True
        return False

    def _withdraw(self, name: Name, baton: _Baton, message: bytes) -> None:
        if baton.offer is message:
            self._end(name, baton)

    def _check(self, name: Name, baton: _Baton) -> None:
        if self._batons.get(name) is baton:
            if (left_ns := baton.since_ns + HOLD_TIME - self._clock.now()) > 0:
                self._clock.call_after(Duration(left_ns), partial(self._check, name, baton))
            else:
                self._end(name, baton)

    def _end(self, name: Name, baton: _Baton) -> None:
        del self._batons[name]
        if baton.offer is not None:
            baton.offer = None
            _answer(baton.holder, 0)
        for client in baton.waiting:
            _answer(client, None)

"""Decides when a majority has answered a question that was asked after a request. It does no I/O, and has no clock.

A machine can be paused together with its clock. Its primary then wakes with the rest of its lease, although a successor
has served meanwhile. So a relay also holds a *roll call* for each request, beside the statement: it asks the port of
each standby whether that member still follows the epoch. The reply waits for the answers of a majority.

A member votes only after a fence, which deletes the file with the epoch's password, and kills a primary's server. A
port answers only if it finds that file after it has read the question. So the answers, and the server's own reply,
prove that a majority had not voted when the request arrived. No successor had committed anything then.

A barrier that begins after the request proves the same, but costs a commit and waits behind all WAL. It stands in while
too few ports answer. Time decides only when that happens, and never whether a reply passes.

During a change of the members, an election needs a majority of both lists, so either list will do. The change ends only
when every relay has the new one.
"""

import hashlib
import hmac
import secrets
from typing import Final, Generic, TypeVar

from quorate.postgresql.channel import Roll

Reply = TypeVar("Reply")

FRAME_BYTES: Final = 16
"""A question and an answer each have a number and a code."""
_NUMBER_BYTES: Final = 8


class RollCalls(Generic[Reply]):
    """Those of one relay, numbered from 1, and the replies that wait for them."""

    def __init__(self) -> None:
        self.roll = Roll()
        self.asked_count = self.answered_count = 0
        self._answered_by_port: dict[str, int] = {}
        self._held: dict[int, list[Reply]] = {}

    @property
    def next_number(self) -> int:
        """The roll call for a request that arrives now."""
        return self.asked_count + 1 if self.roll.count else 0

    def ask(self) -> int:
        """Begin a roll call, and return its number."""
        self.asked_count += 1
        return self.asked_count

    def hold(self, reply: Reply, number: int) -> None:
        """Keep a reply until a roll call that is not answered yet, or a later one, is answered."""
        assert number > self.answered_count, "otherwise the reply need not wait"
        self._held.setdefault(number, []).append(reply)

    def change_roll(self, roll: Roll) -> list[Reply]:
        """Ask other members, or about another epoch. Return the replies that pass."""
        self.roll, self._answered_by_port = roll, dict.fromkeys(roll.ports, 0)
        return [] if roll.count else self.note_majority(self.ask())

    def note_answer(self, port: str, number: int) -> list[Reply]:
        """Handle the answer of a port on the roll. Return the replies that pass."""
        self._answered_by_port[port] = max(self._answered_by_port[port], number)
        numbers = sorted(self._answered_by_port.values(), reverse=True)
        return self.note_majority(numbers[self.roll.count - 1]) if self.roll.count <= len(numbers) else []

    def note_majority(self, number: int) -> list[Reply]:
        """Handle the answers of a majority, or a barrier that has begun after a roll call. Return what passes."""
        assert number <= self.asked_count, "no answer precedes its question"
        answered = range(self.answered_count + 1, number + 1)
        self.answered_count = max(self.answered_count, number)
        return [reply for each in answered for reply in self._held.pop(each, ())]

    def drop_replies(self) -> None:
        """Handle the end of a route."""
        self._held.clear()


class Questions:
    """Makes the questions for one port, and checks its answers.

    Another machine on the network cannot guess a question, so it cannot collect the answer in advance.
    """

    def __init__(self, answers: "Answers") -> None:
        self._answers, self._secret = answers, secrets.token_bytes(32)

    def question(self, number: int) -> bytes:
        """Return the frame of a roll call."""
        head = number.to_bytes(_NUMBER_BYTES)
        return head + _code(head, self._secret)

    def number_of(self, answer: bytes) -> int:
        """Return the roll call that a frame answers; 0 if it is not from that port."""
        number = int.from_bytes(answer[:_NUMBER_BYTES])
        return number if hmac.compare_digest(answer, self._answers.answer(self.question(number))) else 0


class Answers:
    """What only one port of the cluster says, about one epoch."""

    def __init__(self, password: str, epoch: int, port: str) -> None:
        self._key = hmac.digest(password.encode(), f"roll call {epoch} {port}".encode(), "sha256")

    def answer(self, question: bytes) -> bytes:
        """Return the frame that answers a question, and all earlier ones."""
        return question[:_NUMBER_BYTES] + _code(question, self._key)


def _code(data: bytes, key: bytes) -> bytes:
    return hashlib.blake2s(data, digest_size=FRAME_BYTES - _NUMBER_BYTES, key=key).digest()

"""The connections that carry roll calls: from each relay of the primary's port to the port of each standby."""

import asyncio
import contextlib
import os
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from quorate.base.env import parse_address
from quorate.postgresql.channel import Roll
from quorate.postgresql.port import messages
from quorate.postgresql.port.approach import greet
from quorate.postgresql.port.barrier_queue import BarrierQueue
from quorate.postgresql.port.connection import Delivery
from quorate.postgresql.port.context import Context
from quorate.postgresql.port.greetings import Greeting, Purpose
from quorate.postgresql.port.link import Link
from quorate.postgresql.port.roll_calls import FRAME_BYTES, Answers, Questions, RollCalls

# After this time without a majority, a barrier stands in for the answers.
_LATE_S: Final = 0.05
_RETRY_INTERVAL_S: Final = 0.1
# A new connection finds a healed network sooner than TCP's next attempt.
_SILENCE_S_MAX: Final = 3.0


class Caller:
    """The relay's side. `barriers` releases a function after a barrier that has begun later."""

    def __init__(self, context: Context, barriers: BarrierQueue) -> None:
        self.calls: RollCalls[Delivery] = RollCalls()
        self._context, self._barriers, self._loop = context, barriers, asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[None]] = []
        self._links: dict[Link, Questions] = {}
        self._is_due = self._is_timed = False

    def change_roll(self, roll: Roll) -> None:
        """Ask other members, or about another epoch."""
        for task in self._tasks:
            task.cancel()
        for link in self._links:
            link.abort()  # its answers must not count for the new roll
        self._links.clear()
        _deliver(self.calls.change_roll(roll))
        self._tasks = [self._context.start(self._keep_link(port, roll.epoch)) for port in roll.ports]

    def ask(self) -> int:
        """Return the number of a roll call that has not begun yet. It serves all requests of this turn of the loop."""
        if (number := self.calls.next_number) and not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._send)
        return number

    def _send(self) -> None:
        self._is_due, number = False, self.calls.ask()
        for link, questions in self._links.items():
            link.write(questions.question(number))
        if len(self._links) < self.calls.roll.count:
            self._ask_for_barrier()
        elif not self._is_timed:
            self._is_timed = True
            self._loop.call_later(_LATE_S, self._check_lateness, number)

    def _check_lateness(self, number: int) -> None:
        calls = self.calls
        if calls.answered_count < number:
            self._ask_for_barrier()
            number = calls.asked_count
        self._is_timed = max(number, calls.answered_count) < calls.asked_count
        if self._is_timed:
            self._loop.call_later(_LATE_S, self._check_lateness, calls.asked_count)

    def _ask_for_barrier(self) -> None:
        self._barriers.hold(partial(self._note_barrier, self.calls.asked_count), client=0)
        self._barriers.hasten()

    def _note_barrier(self, number: int) -> None:
        _deliver(self.calls.note_majority(number))

    async def _keep_link(self, port: str, epoch: int) -> None:
        context = self._context
        greeting = Greeting(epoch, Purpose.ROLL_CALL, context.setup.address)
        while True:
            with contextlib.suppress(OSError, UnicodeError):  # the latter for a malformed name of a host
                async with asyncio.timeout(_SILENCE_S_MAX):
                    link, answer = await greet(context, parse_address(port, "the address of a port"), greeting)
                try:
                    if answer == messages.ACCEPTED:
                        await self._use_link(link, port, Questions(Answers(context.setup.password, epoch, port)))
                finally:
                    self._links.pop(link, None)
                    link.abort()
            await asyncio.sleep(_RETRY_INTERVAL_S)

    async def _use_link(self, link: Link, port: str, questions: Questions) -> None:
        """Return when it has ended, or has left a question unanswered for too long."""
        calls, answered_count = self.calls, 0

        def on_answer(frame: bytes) -> None:
            nonlocal answered_count
            if link in self._links and (number := questions.number_of(frame)):
                answered_count = number
                _deliver(calls.note_answer(port, number))

        self._links[link], receiver = questions, _last_frames(on_answer)
        link.write(questions.question(due_count := calls.asked_count))  # for the replies that wait already
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_SILENCE_S_MAX):
                    await link.pump(receiver)
                return
            if answered_count < due_count:
                return
            due_count = calls.asked_count


async def answer_roll_calls(link: Link, answers: Answers, passfile: str) -> None:
    """Answer for as long as the file with the epoch's password exists. The fence deletes it before a vote."""

    def on_question(frame: bytes) -> None:
        # After the question was read. A message from the supervisor would not do, since it could arrive after the vote.
        if os.access(passfile, os.F_OK):
            link.write(answers.answer(frame))
        else:
            link.abort()

    await link.pump(_last_frames(on_question))


def _last_frames(handle: Callable[[bytes], None]) -> Callable[[bytes], None]:
    """Return a receiver that passes on only the last whole frame of each read, which covers the earlier ones."""
    unread = b""

    def receive(data: bytes) -> None:
        nonlocal unread
        data = unread + data
        end = len(data) - len(data) % FRAME_BYTES
        unread = data[end:]
        if end:
            handle(data[end - FRAME_BYTES : end])

    return receive


def _deliver(deliveries: Iterable[Delivery]) -> None:
    for delivery in deliveries:
        delivery()

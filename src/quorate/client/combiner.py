"""Sends the small writes that tasks make at the same time as one request.

Most of the cost of such a write is that of its request: session, timer, parsing, permissions, and the stored reply on
every replica. Combining changes no outcome. If the cluster refuses a combined request, as an older one or one with
several groups may, or answers a part with an error, the callers send their own requests.
"""

import asyncio
import contextvars
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from quorate.client.executor import Executor
from quorate.client.tracing import is_tracing
from quorate.kernel import SECOND
from quorate.kernel.errors import DefiniteError, NotLeader, Overloaded, QuorateError, Refused, Unreachable

COMBINED_COUNT_MAX: Final = 64
# After a refusal, commands of that kind are not combined for this long.
_PAUSE_NS: Final = 60 * SECOND
_ALONE: Final = object()


class Combination(NamedTuple):
    """How to combine the commands of one kind."""

    # Returns the command that does the work of several, in their order.
    join: Callable[[list[list[bytes]]], list[bytes]]
    # Returns the reply to each of them.
    split: Callable[[list[list[bytes]], Any], Sequence[Any]] = lambda _commands, replies: replies
    # Then the callers get TimeoutError.
    timeout_s: float | None = None


@dataclass(slots=True)
class _Batch:
    # The reply of each caller → its command, and what to call if it is cancelled after the command was sent.
    parts: dict[asyncio.Future[Any], tuple[list[bytes], Callable[[], None] | None]] = field(default_factory=dict)
    # Set when it is sent.
    task: asyncio.Task[Any] | None = None


class Combiner:
    """The combined writes of one client. A write that is the only one in progress is sent at once."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._open: dict[Hashable, _Batch] = {}
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._paused_until_ns: dict[Combination, int] = {}
        self._caller_count = 0

    async def write(
        self, args: list[bytes], kind: Combination, topic: Hashable = None, on_late: Callable[[], None] | None = None
    ) -> Any:
        """Like `Executor.write`.

        Args:
            args: The command.
            kind: How to combine it.
            topic: Only commands with the same one are combined.
            on_late: Called when a request has ended that was retried for others after this call was cancelled.
        """
        loop = asyncio._get_running_loop()
        if loop is None:
            return await self._send(args, kind)
        self._caller_count += 1
        try:
            if self._caller_count == 1 or self._is_paused(kind) or is_tracing():
                return await self._send(args, kind)
            reply, name = loop.create_future(), (loop, kind, topic)
            if (batch := self._open.get(name)) is None:
                batch = self._open[name] = _Batch()
                loop.call_soon(self._start, name, batch, kind, context=contextvars.Context())
            batch.parts[reply] = (args, on_late)
            if len(batch.parts) == COMBINED_COUNT_MAX:
                del self._open[name]
            try:
                result = await reply
            except asyncio.CancelledError:
                if batch.task is not None and all(one.cancelled() for one in batch.parts):
                    batch.task.cancel()
                raise
            return await self._send(args, kind) if result is _ALONE else result
        finally:
            self._caller_count -= 1

    def _is_paused(self, kind: Combination) -> bool:
        return kind in self._paused_until_ns and self._executor.env.clock.now() < self._paused_until_ns[kind]

    async def _send(self, args: list[bytes], kind: Combination) -> Any:
        if kind.timeout_s is None:
            return await self._executor.write(args)
        async with asyncio.timeout(kind.timeout_s):
            return await self._executor.write(args)

    def _start(self, name: Hashable, batch: _Batch, kind: Combination) -> None:
        """Send a batch in the next turn. Callers that were answered alone are one turn ahead of the others."""
        task = asyncio.create_task(self._run(name, batch, kind), name="send combined writes")
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    async def _run(self, name: Hashable, batch: _Batch, kind: Combination) -> None:
        if self._open.get(name) is batch:
            del self._open[name]
        batch.task = asyncio.current_task()
        parts = {reply: part for reply, part in batch.parts.items() if not reply.cancelled()}
        try:
            results = await self._results([args for args, _ in parts.values()], kind)
            for reply, result in zip(parts, results, strict=True):
                if not reply.cancelled():
                    reply.set_result(_ALONE if isinstance(result, QuorateError) else result)
        except Exception as error:  # noqa: BLE001  (raised by each caller)
            for reply in parts:
                if not reply.done():
                    reply.set_exception(error)
        except asyncio.CancelledError:
            for reply in parts:
                reply.cancel()
            raise
        for reply, (_, on_late) in parts.items():
            if on_late is not None and reply.cancelled():
                on_late()

    async def _results(self, commands: list[list[bytes]], kind: Combination) -> Sequence[Any]:
        if len(commands) > 1:
            try:
                return kind.split(commands, await self._send(kind.join(commands), kind))
            except Unreachable, NotLeader, Overloaded:
                raise  # the executor has used up its time
            except DefiniteError as error:
                if isinstance(error, Refused):
                    self._paused_until_ns[kind] = self._executor.env.clock.now() + _PAUSE_NS
        return [_ALONE] * len(commands)

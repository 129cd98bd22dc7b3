"""Runs commands directly on a node in the same process, without a socket or protocol."""

import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from quorate.base.common import subscriptions
from quorate.base.common.backend import Backend, Change, KeyWatcher, keyspace_reply
from quorate.base.common.caller import Answer
from quorate.base.common.commands import Command
from quorate.base.common.key_positions import operation_name
from quorate.base.common.reply import (
    ReplyError,
    plain,
)
from quorate.base.env import Env, Tracer, error_type
from quorate.client.binding import Binding, abandon
from quorate.client.executor import Consistency, KeyChange, check_lengths
from quorate.client.tracing import is_tracing, request_span
from quorate.kernel.errors import NotLeader, from_code

_ATTEMPT_COUNT_MAX = 5
"""Maximum attempts for a write that certainly was not applied because the leader changed."""


class LocalExecutor:
    """Runs commands on a node in this process."""

    def __init__(self, node: Backend, env: Env, tracer: Tracer | None = None, *, is_bound: bool = False) -> None:
        # With `is_bound`, only the loop that is running now may use the node.
        self.binding = Binding()
        self._check = self.binding.check if is_bound else lambda: None
        self._check()
        self._tracer = tracer
        self.node = node
        self.env = env
        self.rng = self.env.rng
        # Listeners of open watches.
        self._listeners: dict[Callable[[KeyChange | None], None], None] = {}
        # The same by length of prefix and prefix, so that a change costs nothing for the watches of other keys.
        self._watches: dict[int, dict[bytes, dict[object, Callable[[KeyChange | None], None]]]] = {}

    def leave_parent(self) -> None:
        """Refuse all commands after fork(), because the node and its files belong to the parent. Watches fail."""
        listeners, self._listeners = self._listeners, {}
        abandon(self.node)
        self.binding.loop = None
        self.binding.refusal = (
            "an embedded store belongs to the process that opened it, and cannot be used after fork(); "
            "run `quorate up`, and use `connect`, which works in all processes"
        )
        for listener in listeners:
            with contextlib.suppress(RuntimeError):  # the parent's loop is closed
                listener(None)

    async def write(self, args: list[bytes]) -> Any:
        """Run a command through the log."""
        for attempt in range(_ATTEMPT_COUNT_MAX):
            try:
                return plain(await self._ask(self.node.write, args))
            except NotLeader:  # certainly not applied: the leader changed
                if attempt == _ATTEMPT_COUNT_MAX - 1:
                    raise
        raise AssertionError("the last attempt returns or raises")

    async def read(self, args: list[bytes], consistency: Consistency) -> Any:
        """Run a read-only command."""
        return plain(await self._ask(self.node.read_local if consistency == "local" else self.node.read, args))

    async def send(self, args: list[bytes], *, is_write: bool) -> Any:
        """Run a command in a leaderless keyspace."""
        return plain(await self._ask(self.node.write if is_write else self.node.read, args))

    def _ask(self, send: Callable[[Command, Answer], None], args: list[bytes]) -> Awaitable[Any]:
        self._check()
        check_lengths(args)
        if is_tracing():
            return self._ask_traced(send, args)
        send(Command(0, args), answer := Answer(client=self))
        return answer.result()

    async def _ask_traced(self, send: Callable[[Command, Answer], None], args: list[bytes]) -> Any:
        with request_span(args) as context:
            span = self._tracer.serve(operation_name(args) or "unknown", context) if self._tracer else None
            answer: Answer = Answer(lambda: span.end(error_type(answer.reply)) if span else None, self)
            with span.submitting() if span else contextlib.nullcontext():
                send(Command(0, args), answer)
            return await answer.result()

    async def admin(self, args: list[bytes]) -> Any:
        """Run an administrative command."""
        self._check()
        if args == [b"STATUS"]:
            return msgspec.json.encode(self.node.info())
        if args == [b"KEYSPACES"]:
            return list(map(keyspace_reply, self.node.info().keyspaces))
        answer = Answer()
        call = args[1:] if args[0] == b"MEMBERS" and len(args) > 1 else args
        self.node.admin(call[0], call[1:], answer)
        return plain(await answer.result())

    async def watch(self, prefix: bytes, listener: Callable[[KeyChange | None], None]) -> Callable[[], None]:
        """Call a listener for every change of a key with this prefix."""
        self._check()

        def on_missed() -> None:
            listener(None)

        def on_subscribed(change: Change | None) -> None:
            listener(None if change is None else KeyChange(change.key, change.kind, change.revision))

        if isinstance(in_ranges := subscriptions.subscribe(self.node, 0, prefix, on_subscribed), ReplyError):
            raise from_code(in_ranges.code, in_ranges.text)
        self.node.on_missed[on_missed] = None
        self.node.watch(KeyWatcher(self._on_change, self._covers))
        self._watches.setdefault(len(prefix), {}).setdefault(prefix, {})[on_missed] = listener
        self._listeners[listener] = None

        def end() -> None:
            for subscription in in_ranges:
                subscription.end()
            self._listeners.pop(listener, None)
            self.node.on_missed.pop(on_missed, None)
            prefixes = self._watches.get(len(prefix), {})
            if prefixes.get(prefix, {}).pop(on_missed, None) is not None and not prefixes[prefix]:
                del prefixes[prefix]
                if not prefixes:
                    del self._watches[len(prefix)]
            if not self._watches:
                self.node.unwatch(KeyWatcher(self._on_change, self._covers))

        try:
            for subscription in in_ranges:
                await subscription.start()
        except BaseException:
            end()
            raise
        return end

    def _on_flush(self, revision: int, removed_keys: Callable[[bytes], list[bytes] | None]) -> None:
        for prefix, listeners in [pair for prefixes in self._watches.values() for pair in prefixes.items()]:
            keys = removed_keys(prefix)
            for change in [None] if keys is None else [KeyChange(key, "delete", revision) for key in keys]:
                for listener in list(listeners.values()):
                    listener(change)

    def _covers(self, db: int, key: bytes) -> bool:
        for length, prefixes in self._watches.items():
            if key[:length] in prefixes:
                return db == 0
        return False

    def _on_change(self, change: Change) -> None:
        if change.removed_keys is not None and change.db == 0:
            self._on_flush(change.revision, change.removed_keys)
            return
        for length, prefixes in list(self._watches.items()) if change.db == 0 else ():
            for listener in list(prefixes.get(change.key[:length], {}).values()):
                listener(KeyChange(change.key, change.kind, change.revision))

    async def close(self) -> None:
        """End all watches. The owner of the node closes it."""
        for listener in list(self._listeners):
            listener(None)

"""Events and control messages. They use the channels of the Redis port, so they arrive at most once."""

import asyncio
import contextlib
import functools
import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.base.env import restarted
from quorate.client import Connection, Database, RemoteExecutor, fork_count
from quorate.kernel.errors import QuorateError
from quorate.services import OUTAGES, RETRY_S

Listener: TypeAlias = Callable[[bytes], None]

_PROBE_INTERVAL_S: Final = 5.0
# It fails on a node that is cut off, and so gets no messages from the others.
_PROBE: Final = [b"QUORATE.READ", b"LINEARIZABLE", b"EXISTS", b"-"]
_WILDCARD: Final = re.compile(r"[\\*?\[\]]")


class Topic(NamedTuple):
    """A channel or a pattern. A user needs a rule for each pattern, so only wildcards make one."""

    # "P" for a pattern: the letter before SUBSCRIBE.
    kind: bytes
    name: bytes


def topic_of(prefix: str, ending: str, *, has_wildcards: bool) -> Topic:
    """Return the topic for a routing key of an exchange."""
    if has_wildcards and _WILDCARD.search(ending):
        return Topic(b"P", (_WILDCARD.sub(r"\\\g<0>", prefix) + ending).encode())
    return Topic(b"", (prefix + ending).encode())


class Subscriptions:
    """All subscriptions of a client. They share one connection, which moves to another node when it fails."""

    def __init__(self, db: Database) -> None:
        assert isinstance(db.executor, RemoteExecutor), "a broker has addresses"
        self._db = db
        self._executor = db.executor
        self._timeout_s = db.executor.attempt_timeout / 1e9
        self._listeners: dict[Topic, list[Listener]] = {}
        self._connection: Connection | None = None
        self._turn = asyncio.Lock()
        self._lost = asyncio.Event()
        db.spawn(self._keep_connected(), "keep the subscriptions of Celery")

    async def add(self, topic: Topic, listener: Listener) -> None:
        """Call a listener for the messages that are published after this call. It waits as long as any request does."""
        self._listeners.setdefault(topic, []).append(listener)
        deadline = self._executor._deadline()
        try:
            while True:
                try:
                    await (await self._connected()).request([topic.kind + b"SUBSCRIBE", topic.name], self._timeout_s)
                except OUTAGES:
                    if self._executor.env.clock.now() >= deadline:
                        raise
                    await asyncio.sleep(RETRY_S)
                else:
                    return
        except BaseException:
            self.remove(topic, listener)
            raise

    def remove(self, topic: Topic, listener: Listener) -> None:
        """End a subscription."""
        self._listeners[topic].remove(listener)
        if not self._listeners[topic]:
            del self._listeners[topic]
            if self._connection is not None and self._connection.is_open:
                self._connection.send([topic.kind + b"UNSUBSCRIBE", topic.name])

    async def _connected(self) -> Connection:
        async with self._turn:
            if self._connection is None or not self._connection.is_open:
                connection = await self._executor._open_any(self._executor._deadline())
                connection.on_push = functools.partial(self._on_push, connection)
                connection.on_lost = self._lost.set
                self._connection = connection
                for topic in self._listeners:
                    connection.send([topic.kind + b"SUBSCRIBE", topic.name], self._timeout_s)
            return self._connection

    def _on_push(self, connection: Connection, items: list[Any]) -> None:
        if items[0] in (b"message", b"pmessage"):
            topic = Topic(b"P" if items[0] == b"pmessage" else b"", items[1])
            for listener in self._listeners.get(topic, ()):
                listener(items[-1])
        elif items[0].endswith(b"subscribe"):  # these commands have no other reply
            connection._answer(items)

    @restarted
    async def _keep_connected(self) -> None:
        try:
            while True:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_PROBE_INTERVAL_S):
                        await self._lost.wait()
                self._lost.clear()
                if self._listeners:
                    await self._probe()
        finally:
            if self._connection is not None:
                self._connection.close()

    async def _probe(self) -> None:
        try:
            await (await self._connected()).request(_PROBE, self._timeout_s)
        except QuorateError:
            if self._connection is not None:
                self._connection.close()
            await asyncio.sleep(RETRY_S)
            self._lost.set()


async def subscribe(db: Database, topic: Topic, listener: Listener) -> Callable[[], None]:
    """See `Subscriptions.add`. Return the function that ends the subscription, for the event loop."""
    name = f"subscriptions {fork_count()}"
    if name not in db.extensions:
        db.extensions[name] = Subscriptions(db)
    subscriptions: Subscriptions = db.extensions[name]
    await subscriptions.add(topic, listener)
    return functools.partial(subscriptions.remove, topic, listener)

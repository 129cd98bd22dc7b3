"""Redis clients of a simulated cluster, each with its own keys and its own checks.

They cover what the register workload does not: pipelines, MULTI and WATCH, expiring keys, and queues with blocking
pops. Every run draws which of them it uses.
"""

import asyncio
import random
from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from quorate.base.env import Address, Env
from quorate.check import check
from quorate.client import Connection
from quorate.kernel import MILLISECOND, SECOND, errors
from quorate.lab.campaigns.options import Failed
from quorate.lab.load import Recorder

ATTEMPT_TIMEOUT_S: Final = 1.0
_CHECK_BUDGET: Final = 300_000


class Exercise:
    """One client: it uses one node after another and raises `Failed` for a wrong reply.

    Args:
        env: where the client runs.
        rng: the source of all its choices.
    """

    def __init__(self, env: Env, rng: random.Random) -> None:
        self.env = env
        self.rng = rng
        self._reply_timeout_s: float = ATTEMPT_TIMEOUT_S

    async def run(self, addresses: Sequence[Address], stop_at_ns: int) -> None:
        """Work until a deadline by this client's clock."""
        now = self.env.clock.now
        while now() < stop_at_ns:
            try:
                async with asyncio.timeout(ATTEMPT_TIMEOUT_S):
                    connection = await self.connect(self.rng.choice(addresses))
            except errors.QuorateError, OSError:
                await asyncio.sleep(0.1)
                continue
            for _ in range(self.rng.randrange(5, 40)):
                if now() >= stop_at_ns or not connection.is_open:
                    break
                await self.step(connection)
                await asyncio.sleep(self.rng.uniform(0.005, 0.08))
            connection.close()

    async def connect(self, address: Address) -> Connection:
        """Return a connection that uses the database of the exercises."""
        connection = await Connection.open(self.env.streams, address)
        await connection.request([b"SELECT", b"2"])
        return connection

    async def step(self, connection: Connection) -> None:
        """Make one step and check the replies."""
        raise NotImplementedError

    async def finish(self, address: Address) -> None:
        """Check the final state after the faults have ended; the node at the address works."""

    async def ask(self, connection: Connection, *requests: list[bytes]) -> list[Any]:
        """Send requests as a pipeline; return the reply or error of each. A timeout closes the connection."""
        tasks = [asyncio.ensure_future(connection.request(request)) for request in requests]
        _, late = await asyncio.wait(tasks, timeout=self._reply_timeout_s)
        if late:
            connection.close()
        return await asyncio.gather(*tasks, return_exceptions=True)


def is_unknown(reply: object) -> bool:
    """Return whether the outcome of a request is unknown after this reply."""
    return isinstance(reply, Exception) and not isinstance(reply, errors.DefiniteError | errors.UsageError)


class Pipeline(Exercise):
    """Counts in pipelines, sometimes within MULTI. No other client writes to its key, so replies have narrow bounds."""

    def __init__(self, env: Env, rng: random.Random) -> None:
        super().__init__(env, rng)
        self._key = b"pipeline-%d" % rng.randrange(1_000)
        # The last number read, and the number of additions of unknown outcome that may still be applied.
        self._seen = 0
        self._open_count = 0

    async def step(self, connection: Connection) -> None:
        """Send some additions and reads without waiting."""
        names = [b"INCR" if self.rng.random() < 0.6 else b"GET" for _ in range(self.rng.randrange(2, 9))]
        requests = [[name, self._key] for name in names]
        if self.rng.random() < 0.3:
            *_, reply = await self.ask(connection, [b"MULTI"], *requests, [b"EXEC"])
            replies = reply if isinstance(reply, list) else [reply] * len(names)
        else:
            # In two pieces, so that two batches of one connection are in flight.
            place = self.rng.randrange(1, len(requests))
            first = asyncio.ensure_future(self.ask(connection, *requests[:place]))
            await asyncio.sleep(self.rng.uniform(0, 0.01))
            second = await self.ask(connection, *requests[place:])
            replies = [*await first, *second]
        for name, reply in zip(names, replies, strict=True):
            self._judge(name, reply)

    def _judge(self, name: bytes, reply: Any) -> None:
        is_addition = name == b"INCR"
        if isinstance(reply, Exception):
            self._open_count += is_addition and is_unknown(reply)
            return
        found = int(reply or 0)
        least = self._seen + is_addition
        if not least <= found <= least + self._open_count:
            raise Failed(
                "not linearizable",
                f"{name.decode()} {self._key.decode()} in a pipeline returned {found}, after {self._seen} with "
                f"{self._open_count} additions of unknown outcome",
            )
        self._open_count -= found - least
        self._seen = found

    async def finish(self, address: Address) -> None:
        """Read the number once more."""
        connection = await self.connect(address)
        self._judge(b"GET", (await self.ask(connection, [b"GET", self._key]))[0])


class Optimist(Exercise):
    """Replaces and deletes values under WATCH, in competition with others of its kind; their history is checked.

    Args:
        env: where the client runs.
        rng: the source of all its choices.
        number: the client's number.
        recorder: shared with the others.
    """

    def __init__(self, env: Env, rng: random.Random, *, number: int, recorder: Recorder) -> None:
        super().__init__(env, rng)
        self._recorder = recorder
        self._number = self._process = number
        self._made_count = 0

    async def step(self, connection: Connection) -> None:
        """Delete a value, or replace the one that was read."""
        # Each key is used for a limited time, so that checking it stays cheap.
        key = f"watched-{len(self._recorder.calls) // 60}"
        if self.rng.random() < 0.2:
            await self._do(connection, "delete", key, None, [b"DEL", key.encode()])
            return
        # Both reads in one pipeline, so that both see the same state. An absent key always has version 0, so a WATCH of
        # it does not notice a value that is written and deleted again before EXEC; such a value must not be used.
        found = await self._do(connection, "read", key, None, [b"WATCH", key.encode()], [b"GET", key.encode()])
        if isinstance(found, Exception):
            await self.ask(connection, [b"UNWATCH"])
            return
        if self.rng.random() < 0.3:
            # Reading the key again does not replace the first version.
            await self.ask(connection, [b"WATCH", key.encode()])
        self._made_count += 1
        value = 1_000 * self._made_count + self._number
        pair = (int(found) if found is not None else None, value)
        change = [b"SET", key.encode(), b"%d" % value]
        await self._do(connection, "cas", key, pair, [b"MULTI"], change, [b"EXEC"])

    async def _do(self, connection: Connection, f: str, key: str, value: Any, *requests: list[bytes]) -> Any:
        recorder = self._recorder
        call = recorder.invoke(process=self._process, worker=self._number, f=f, key=key, value=value)
        *_, reply = await self.ask(connection, *requests)
        if f == "cas" and reply is None:
            reply = errors.Conflict("a watched key has changed")
        if not isinstance(reply, Exception):
            recorder.ok(call, {"cas": True, "delete": None}[f] if f != "read" else reply and int(reply))
        elif recorder.failed(call, reply):
            self._process += 100
        return reply

    async def finish(self, _address: Address) -> None:
        """Check the history of all clients of this kind, once."""
        if self._number == 0:
            finding = check(self._recorder.history(), "kv", budget=_CHECK_BUDGET)
            if finding.verdict == "invalid":
                raise Failed("not linearizable", f"under WATCH: {finding}")


class Expiry(Exercise):
    """Writes keys with an expiry time, and checks that they exist exactly until then.

    Clocks must agree to within the slack.
    """

    SLACK_NS: Final = 5 * MILLISECOND

    def __init__(self, env: Env, rng: random.Random) -> None:
        super().__init__(env, rng)
        self._count = 0
        # The newest key, and the earliest and latest time at which it expires.
        self._key = b""
        self._ends_ns = (0, 0)

    async def step(self, connection: Connection) -> None:
        """Write a key, or check whether it exists."""
        now = self.env.clock.now
        began_ns = now()
        if not self._key or began_ns > self._ends_ns[1] + SECOND // 5:
            self._count += 1
            key, ttl_ms = b"ends-%d" % self._count, self.rng.randrange(100, 900)
            (reply,) = await self.ask(connection, [b"SET", key, b"here", b"PX", b"%d" % ttl_ms])
            self._key = b"" if isinstance(reply, Exception) else key
            ttl_ns = ttl_ms * MILLISECOND
            self._ends_ns = (began_ns + ttl_ns - self.SLACK_NS, now() + ttl_ns + self.SLACK_NS)
            return
        (reply,) = await self.ask(connection, [b"GET", self._key])
        earliest_ns, latest_ns = self._ends_ns
        if reply is None and now() < earliest_ns:
            raise Failed("not linearizable", f"{self._key!r} expired {(earliest_ns - now()) / 1e6:.0f} ms too early")
        if reply == b"here" and began_ns > latest_ns:
            raise Failed(
                "not linearizable", f"{self._key!r} was read {(began_ns - latest_ns) / 1e6:.0f} ms after it had expired"
            )


class Queue(Exercise):
    """Pushes elements and pops them, also with blocking pops; no element may be lost or popped twice."""

    def __init__(self, env: Env, rng: random.Random) -> None:
        super().__init__(env, rng)
        self._names = [b"{queue}-%d" % number for number in range(2)]
        self._pushed: dict[bytes, bool] = {}
        self._popped: dict[bytes, None] = {}
        self._last = 0
        # Pops of unknown outcome: each may have removed an element.
        self._open_count = 0

    async def step(self, connection: Connection) -> None:
        """Push one or two elements, or pop one."""
        if self.rng.random() < 0.5:
            elements = [b"%d" % (self._last + number) for number in range(1, self.rng.randrange(2, 4))]
            self._last += len(elements)
            (reply,) = await self.ask(connection, [b"RPUSH", self.rng.choice(self._names), *elements])
            if not isinstance(reply, Exception) or is_unknown(reply):
                # Element → whether its push was acknowledged, so that it must be there until it is popped.
                self._pushed |= dict.fromkeys(elements, not isinstance(reply, Exception))
        else:
            (reply,) = await self.ask(connection, [b"BLPOP", *self._names, b"0.%d" % self.rng.randrange(1, 5)])
            self._take(reply)

    def _take(self, reply: Any) -> None:
        """Record the result of a pop."""
        self._open_count += is_unknown(reply)
        if not isinstance(reply, list):
            return
        element = reply[1]
        if element in self._popped or element not in self._pushed:
            why = "twice" if element in self._popped else "although its push was refused"
            raise Failed("applied twice", f"element {element.decode()} of a queue was popped {why}")
        self._popped[element] = None

    async def finish(self, address: Address) -> None:
        """Pop the remaining elements, and count them."""
        connection = await self.connect(address)
        while (reply := (await self.ask(connection, [b"BLPOP", *self._names, b"0.01"]))[0]) is not None:
            if isinstance(reply, Exception):
                raise Failed("no progress", f"a healthy quorum does not serve a queue: {reply}")
            self._take(reply)
        lost = [element for element, is_certain in self._pushed.items() if is_certain and element not in self._popped]
        if len(lost) > self._open_count:
            raise Failed(
                "lost write",
                f"{len(lost)} elements of a queue are lost, {self._open_count} pops are of unknown outcome: {lost[:5]}",
            )
        await self._prove_wake_up(connection, address)

    async def _prove_wake_up(self, connection: Connection, address: Address) -> None:
        """Make two clients wait for both queues; an element pushed to each queue must wake both."""
        waiting = [await self.connect(address) for _ in range(2)]
        pops = [asyncio.ensure_future(self.ask(one, [b"BLPOP", *self._names, b"0"])) for one in waiting]
        await asyncio.sleep(0.1)
        await self.ask(connection, *[[b"RPUSH", name, b"wake up"] for name in self._names])
        for (reply,) in await asyncio.gather(*pops):
            if isinstance(reply, Exception):
                raise Failed("no progress", f"a client is still blocked on a queue that has an element: {reply}")


class Sessions(Exercise):
    """Numbers its requests and retries them until they are answered: the n-th addition must return n.

    New clients follow each answer, so a small session table evicts clients all the time, but never the active one.
    """

    TABLE_COUNT_MAX: Final = 6

    def __init__(self, env: Env, rng: random.Random) -> None:
        super().__init__(env, rng)
        self._client = rng.getrandbits(60)
        self._sequence = 1
        self._unopened: deque[int] = deque(maxlen=self.TABLE_COUNT_MAX)

    async def step(self, connection: Connection) -> None:
        """Send the current request, perhaps twice, and sometimes one of a new client."""
        if self._sequence == 1:
            (reply,) = await self.ask(connection, self._request(self._client, 0, b"old"))
            if isinstance(reply, Exception):
                return  # the session may not be open
        repeated = [self._request(self._client, self._sequence, b"old")] * self.rng.randrange(1, 3)
        replies = await self.ask(connection, *repeated)
        for reply in replies:
            if isinstance(reply, int):
                self._judge(reply, self._sequence)
            elif getattr(reply, "code", "") == "SESSION":
                raise Failed("applied twice", f"the session of an active client was forgotten: {reply}")
        if not any(isinstance(reply, int) for reply in replies):
            return  # only a new request renews a session, so further clients could rightly evict it
        self._sequence += 1
        if self._sequence > 2:
            await self._expect_refusal(connection, self._request(self._client, self._sequence - 2, b"old"))
        client = self.rng.getrandbits(60)
        numbers = (0, 1, 1)
        for reply in await self.ask(connection, *(self._request(client, one, b"%d" % client) for one in numbers)):
            if isinstance(reply, int):
                self._judge(reply, 1)
        await self._expect_refusal(connection, self._request(self.rng.getrandbits(60), 2, b"unknown"))
        # Clients that do not open their session, and repeat their first request when it may have been evicted.
        self._unopened.append(self.rng.getrandbits(60))
        for reply in await self.ask(
            connection, *(self._request(one, 1, b"%d" % one) for one in (self._unopened[-1], self._unopened[0]))
        ):
            if isinstance(reply, int):
                self._judge(reply, 1)

    async def _expect_refusal(self, connection: Connection, request: list[bytes]) -> None:
        """Send a request that the session must refuse: one before the last, or one of an unknown client."""
        (reply,) = await self.ask(connection, request)
        if isinstance(reply, int):
            raise Failed("applied twice", f"request {request} must be refused, and returned {reply}")

    def _judge(self, found: int, sequence: int) -> None:
        if found != sequence:
            raise Failed("applied twice", f"request {sequence} of a session returned {found}")

    def _request(self, client: int, sequence: int, key: bytes) -> list[bytes]:
        return [b"QUORATE.ONCE", b"%d" % client, b"%d" % sequence, b"INCR", b"{session}" + key]


NAMES: Final = ("pipeline", "watch", "expiry", "queue", "sessions")
"""The names that a run may draw."""


def make_exercises(names: Sequence[str], env: Env, rng: random.Random) -> list[Exercise]:
    """Return the clients with these names."""
    recorder = Recorder(env.clock.now)
    found: list[Exercise] = []
    for name in names:
        match name:
            case "pipeline":
                found.append(Pipeline(env, rng))
            case "watch":
                found += [Optimist(env, rng, number=number, recorder=recorder) for number in range(2)]
            case "expiry":
                found.append(Expiry(env, rng))
            case "queue":
                found.append(Queue(env, rng))
            case "sessions":
                found.append(Sessions(env, rng))
            case _:
                raise AssertionError(f"no exercise is named {name!r}")
    return found

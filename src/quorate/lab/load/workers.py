"""Workers: each performs and records one operation at a time, as fast as the rate limit allows."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from quorate.kernel import SECOND, errors
from quorate.lab.load.recorder import Call, Recorder, Result
from quorate.lab.load.workload import SET_PREFIX, Bucket, Intent, Workload
from quorate.lab.systems import Client, PostgresClient

# Pause after an operation on an unreachable node, seconds.
_UNREACHABLE_WAIT_S = 0.05


class Worker:
    """One client: a connection and its current logical process.

    Args:
        number: index of the worker, from 0. It is also its first process number.
        worker_count: added to the process number after an operation with an unknown outcome.
        client: the connection: a `Client`, or another object with a method `close` that `send` understands.
        recorder: records the operations.
        timeout_s: upper limit for a call, in addition to the client's own timeout, seconds.
        send: performs an operation with the client.
    """

    def __init__(
        self,
        *,
        number: int,
        worker_count: int,
        client: Any,
        recorder: Recorder,
        timeout_s: float,
        send: Callable[[Any, Intent], Awaitable[Result]] | None = None,
    ) -> None:
        self.number = number
        self.process = number
        self._worker_count = worker_count
        self._client = client
        self._recorder = recorder
        self._timeout_s = timeout_s
        self._send = send or _send

    async def run(self, workload: Workload, bucket: Bucket, stop_at_ns: int) -> None:
        """Perform operations until `stop_at_ns`."""
        while True:
            wait_ns = bucket.take(self._recorder.now_ns())
            if self._recorder.now_ns() + wait_ns >= stop_at_ns:
                return
            if wait_ns:
                await asyncio.sleep(wait_ns / SECOND)
            intent = workload.next()
            call = await self.perform(intent)
            if call.outcome == "ok":
                _learn(workload, call)
            elif call.error is not None and call.error.startswith("UNREACHABLE"):
                await asyncio.sleep(_UNREACHABLE_WAIT_S)

    async def perform(self, intent: Intent) -> Call:
        """Perform one operation and record its outcome."""
        call = self._recorder.invoke(
            process=self.process, worker=self.number, f=intent.f, key=intent.key, value=intent.value
        )
        try:
            # Every step of a transaction may take as long as the client's timeout.
            async with asyncio.timeout(self._timeout_s):
                self._recorder.ok(call, await self._send(self._client, intent))
        except (errors.QuorateError, OSError, ValueError) as error:
            if self._recorder.failed(call, _timed_out(error)):
                self.process += self._worker_count
            if isinstance(error, TimeoutError):
                await self._client.close()
        return call

    async def close(self) -> None:
        """Close the connection."""
        await self._client.close()


def _timed_out(error: Exception) -> Exception:
    return errors.TimedOut("no answer before the timeout") if isinstance(error, TimeoutError) else error


async def _send(client: Client, intent: Intent) -> Result:
    match intent.f, intent.value:
        case "read", None if intent.key.startswith(SET_PREFIX) and isinstance(client, PostgresClient):
            return await client.elements(intent.key)
        case "report", None if isinstance(client, PostgresClient) and client.reports is not None:
            return await client.reports.elements(intent.key)
        case "add", int(element) if isinstance(client, PostgresClient):
            await client.add(intent.key, element)
            return None
        case "read", None:
            return await client.read(intent.key)
        case "write", int(value):
            await client.write(intent.key, value)
            return None
        case "cas", (int(expected), int(value)):
            return await client.compare_and_set(intent.key, expected=expected, value=value)
        case "increment", 1:
            return await client.increment(intent.key)
        case "txn", list(steps) if isinstance(client, PostgresClient):
            return await client.transact(steps)
        case _:
            raise AssertionError(f"no client can do {intent}")


def _learn(workload: Workload, call: Call) -> None:
    match call.f, call.value:
        case "write", int(value):
            workload.learn(call.key, value)
        case "cas", (int(), int(value)) if call.result is True:
            workload.learn(call.key, value)
        case "read", None if isinstance(call.result, int):
            workload.learn(call.key, call.result)
        case _:
            pass  # a refused compare-and-set or a counter gives no value for later calls


async def final_reads(
    workers: list[Worker],
    keys: list[str],
    *,
    deadline_ns: int,
    now_ns: Callable[[], int],
    read: Callable[[str], Intent] = Workload.final_read,
) -> list[str]:
    """Read every key once, distributed over the workers, with retries until the deadline; return the unread keys.

    This reveals permanently lost data even if no client read the key before.
    """

    async def read_share(worker: Worker, share: list[str]) -> list[str]:
        unread: list[str] = []
        for key in share:
            while (call := await worker.perform(read(key))).outcome != "ok":
                if now_ns() > deadline_ns:
                    unread.append(key)
                    break
                await asyncio.sleep(_UNREACHABLE_WAIT_S * 2)
            assert call.outcome != "open", "a performed call is complete"
        return unread

    shares = [keys[place :: len(workers)] for place in range(len(workers))]
    unread = await asyncio.gather(*map(read_share, workers, shares))
    return sorted(key for share in unread for key in share)

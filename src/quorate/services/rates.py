"""Rate limits that all clients of a cluster share; see `node/store/commands/throttle.py`."""

import asyncio
import math
from typing import Final

from quorate.client import Database
from quorate.kernel import SECOND
from quorate.kernel.errors import OperationError, Refused, WrongType
from quorate.resilience import Rejected, remaining
from quorate.services.telemetry import observe
from quorate.services.values import Span, check_integer, check_name, to_seconds

_REQUEST_S_MAX: Final = 1.0


class ClusterRate:
    """A token bucket in the cluster. Call `acquire`, or pass it as the `rate` of a `quorate.resilience.Policy`.

    Args:
        db: Stores the bucket.
        name: Clients with the same name and rate share the limit.
        count: Tokens that are added in the span `per`.
        per: See `count`.
        burst: Tokens that the bucket holds; None: `count`.
        wait: How long a call may wait for its tokens.
        fail_open: Whether calls are allowed while the cluster does not answer.
    """

    def __init__(
        self, db: Database, name: str, count: int, per: Span, burst: int | None, wait: Span, *, fail_open: bool
    ) -> None:
        self._db, self._name, self._fails_open = db, check_name(name, "the name of a rate limit"), fail_open
        check_integer(count, "count", 1)
        self._burst = count if burst is None else check_integer(burst, "burst", 1)
        self._token_ns = math.ceil(to_seconds(per, "per", least=0.001) * SECOND / count)
        self._wait_s = to_seconds(wait, "wait")

    async def acquire(self, key: str = "", *, cost: int = 1) -> None:
        """Take tokens from the bucket of a key, such as a user. Raise Rejected if there are too few."""
        check_integer(cost, "cost", 1, self._burst)
        left = remaining()
        await asyncio.sleep(
            await self._reserve(key and check_name(key, "key"), cost, math.inf if left is None else left)
        )

    async def take(self, now: float, patience: float) -> float:
        """Reserve a token for a policy; see `quorate.resilience.RateLimit`."""
        return await self._reserve("", 1, patience)

    async def _reserve(self, key: str, cost: int, patience: float) -> float:
        # A bucket stores a time, which has no meaning at another rate.
        bucket = f"quorate:rate:{self._name}\t{self._token_ns}\t{key}"
        wait_ms = int(min(self._wait_s, patience) * 1000)
        with observe("rate.acquire", self._name):
            try:
                async with asyncio.timeout(min(_REQUEST_S_MAX, patience)):
                    reply = await self._db.execute(
                        "QUORATE.THROTTLE", bucket, self._token_ns, self._burst, cost, wait_ms
                    )
            except Refused, WrongType:
                raise
            except (OperationError, TimeoutError) as cause:
                # A short deadline must not be a way around the limit.
                if self._fails_open and (patience > _REQUEST_S_MAX or not isinstance(cause, TimeoutError)):
                    return 0.0
                raise Rejected(f"the rate limit {self._name!r} could not be checked", part="rate") from cause
            is_granted, delay_s = reply[0], float(reply[1] / 1000)
            if not is_granted:
                raise Rejected(f"the next call may begin in {delay_s:g} s", part="rate", retry_after=delay_s)
            return delay_s

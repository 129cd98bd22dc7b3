"""How long a node waits for each step of connecting to a peer, and what it reports if one fails."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator
from typing import Final

from quorate.base.env import Address, ConnectionAttempt, Env, Step
from quorate.kernel import SECOND, Duration, Instant, seconds

STEP_TIMEOUT_MAX: Final = seconds(8)
LONGEST_TIMEOUTS_S: Final = dict.fromkeys(Step, STEP_TIMEOUT_MAX / SECOND) | {Step.CONNECTION: 4.0}
_USUAL_CONNECTION_TIMEOUT_S: Final = 2.0
_ATTEMPTS_PER_LONG_CONNECTION: Final = 8
_REPORT_AFTER: Final = seconds(5)
"""Shorter failures are ordinary while a peer starts."""


class Dialing:
    """The attempts to connect to one address, since the last that succeeded.

    Each step begins with a short timeout, so that a link returns soon after a partition. The timeout of a step doubles
    whenever it expires. So a slow link gets the time that it needs after a few attempts.

    But an address that does not answer at all usually has a dead machine. TCP repeats its request after one second and
    then only after two more, so a new attempt finds that machine sooner when it returns. The TCP connection therefore
    gets more than two seconds only in every eighth attempt.
    """

    def __init__(self, env: Env, address: Address, first_timeout: Duration) -> None:
        self.address = address
        # The step in which the latest attempt has failed, and why; empty after a success.
        self.failure = ""
        self._env = env
        self._first_timeouts_s = dict.fromkeys(Step, first_timeout / SECOND)
        self._timeouts_s = dict(self._first_timeouts_s)
        self._report_at: Instant | None = None
        self._unanswered_count = 0

    @property
    def is_worth_reporting(self) -> bool:
        """Whether the failure has lasted, or has a cause that waiting does not remove."""
        return self._report_at is not None and self._report_at <= self._env.clock.now()

    @contextlib.asynccontextmanager
    async def attempt(self, protocol: asyncio.Protocol, tls: ssl.SSLContext | None) -> AsyncIterator[None]:
        """Connect, and run the block as the greeting. Raise OSError if a step fails or times out."""
        attempt = ConnectionAttempt(self._env.streams, self._timeouts_s)
        try:
            async with attempt.limited():
                await attempt.connect(self.address, lambda: protocol, tls=tls)
                yield
        except OSError as cause:
            self._note_failure(attempt, cause)
            raise
        self.failure, self._report_at, self._timeouts_s = "", None, dict(self._first_timeouts_s)
        self._unanswered_count = 0

    def _note_failure(self, attempt: ConnectionAttempt, cause: OSError) -> None:
        self.failure, now = attempt.describe(cause), self._env.clock.now()
        if isinstance(cause, ssl.SSLError | socket.gaierror):
            self._report_at = now
        elif self._report_at is None:
            self._report_at = Instant(now + _REPORT_AFTER)
        if isinstance(cause, TimeoutError):
            self._timeouts_s[attempt.step] = self._next_timeout_s(attempt.step)

    def _next_timeout_s(self, step: Step) -> float:
        if step is not Step.CONNECTION:
            return min(2 * self._timeouts_s[step], LONGEST_TIMEOUTS_S[step])
        self._unanswered_count += 1
        if self._unanswered_count % _ATTEMPTS_PER_LONG_CONNECTION == 0:
            return LONGEST_TIMEOUTS_S[step]
        return _USUAL_CONNECTION_TIMEOUT_S

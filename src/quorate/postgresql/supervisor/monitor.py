"""Lets all threads of the supervisor share its `Health`, and gives that the time."""

import logging
import threading
from collections.abc import Callable
from typing import Concatenate, ParamSpec, TypeVar

from quorate.postgresql.health.facts import Fact
from quorate.postgresql.health.machine import Health
from quorate.postgresql.supervisor.clock import AwakeClock

log = logging.getLogger("quorate.postgresql")

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class Monitor:
    """The machine does no I/O, so a disk that hangs never holds the lock. Its attributes can be read without it."""

    def __init__(self, health: Health, clock: AwakeClock) -> None:
        self.health, self._clock = health, clock
        self._lock = threading.Lock()
        self._logged: list[str] = []

    def note(self, fact: Fact) -> None:
        """Report a fact, and log the failures that begin with it."""
        with self._lock:
            self.health.note(self._clock.now_s, fact)
            former, self._logged = self._logged, self.health.own_failures(self._clock.now_s)
            new = [failure for failure in self._logged if failure not in former]
        for failure in new:
            log.warning("%s", failure)

    def ask(
        self,
        method: Callable[Concatenate[Health, float, Arguments], Result],
        *arguments: Arguments.args,
        **options: Arguments.kwargs,
    ) -> Result:
        """Call a method of `Health` with the present time."""
        with self._lock:
            return method(self.health, self._clock.now_s, *arguments, **options)

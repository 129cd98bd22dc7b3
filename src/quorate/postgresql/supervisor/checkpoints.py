"""Writes the changed pages while the server still serves or replicates, so that little is left for its stop."""

import contextlib
import threading
from collections.abc import Callable
from typing import Final

from quorate.kernel.errors import TimedOut
from quorate.postgresql.health import limits
from quorate.postgresql.session import Session, SqlFailed
from quorate.postgresql.supervisor.instance import Instance

_ROUND_COUNT_MAX: Final = 4


class Checkpoint:
    """Begins one, or on a standby a restartpoint. It has no time limit, and ends with the server at the latest."""

    def __init__(self, instance: Instance) -> None:
        self.is_complete = False
        self._session = Session(instance.login, None)
        self._thread = threading.Thread(target=self._run, name="checkpoint", daemon=True)
        self._thread.start()

    def has_ended(self, wait_s: float = 0.0) -> bool:
        """Return whether it is complete or has failed."""
        self._thread.join(wait_s)
        return not self._thread.is_alive()

    def abandon(self) -> None:
        """Close its connection. The server completes it."""
        self._session.interrupt()

    def _run(self) -> None:
        with contextlib.suppress(SqlFailed), self._session:
            self._session.rows("CHECKPOINT")
            self.is_complete = True


def complete_checkpoint(instance: Instance, idle_s_max: float, is_wanted: Callable[[], bool] = lambda: True) -> None:
    """Wait for one while it makes progress and `is_wanted` returns True. Raise TimedOut if it was not completed."""
    progress, checkpoint = instance.processes.progress("checkpointer"), Checkpoint(instance)
    while not checkpoint.has_ended(limits.TICK_S) and progress.idle_s() < idle_s_max and is_wanted():
        pass
    if not checkpoint.is_complete:
        checkpoint.abandon()
        raise TimedOut("PostgreSQL has not completed a checkpoint")


def shorten_stop(instance: Instance, idle_s_max: float, is_wanted: Callable[[], bool]) -> None:
    """Repeat checkpoints until one is short or fails. The arguments are those of `complete_checkpoint`."""
    with contextlib.suppress(TimedOut):
        for _ in range(_ROUND_COUNT_MAX):
            began_s = instance.clock.now_s
            complete_checkpoint(instance, idle_s_max, is_wanted)
            if instance.clock.since(began_s) < limits.BEAT_S:
                return

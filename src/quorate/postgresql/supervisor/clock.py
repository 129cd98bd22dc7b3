"""A clock for timeouts that does not count the time during which this process was paused."""

import threading
import time
from typing import Final

from quorate.postgresql.health import limits

_TICK_S: Final = 0.02


class AwakeClock:
    """After a pause of the whole machine, every peer would seem to have been silent. This clock never runs fast."""

    def __init__(self) -> None:
        self.now_s = 0.0
        threading.Thread(target=self._run, name="clock", daemon=True).start()

    def since(self, moment_s: float) -> float:
        """Return the time since an earlier value of `now_s`."""
        return self.now_s - moment_s

    def _run(self) -> None:
        last_s = time.monotonic()
        while True:
            time.sleep(_TICK_S)
            now_s = time.monotonic()
            self.now_s += min(now_s - last_s, limits.PAUSE_STEP_S_MAX)
            last_s = now_s

"""Counts the runs of a message that their process has not survived, as after a lack of memory.

A task that is acknowledged late returns when its process dies. If the task is the cause, it would end one worker after
another, each with its other tasks. The attempts of its job cannot limit that, because they also count prefetched
deliveries and outages of PostgreSQL. So a run adds to a counter before it begins, and removes the counter at its end.
"""

import contextlib
from collections.abc import Iterator
from typing import Final

from quorate.celery.broker import Broker
from quorate.celery.executions import Assignment
from quorate.kernel.errors import QuorateError
from quorate.services import tickets

# The first delivery is not counted, so that most tasks need no request. It may have been one more crash.
_COUNT_MAX: Final = 4
_KEEP_S: Final = 7 * 86_400


@contextlib.contextmanager
def counted_run(broker: Broker, assignment: Assignment) -> Iterator[int]:
    """Yield how many runs in a row have crashed before this one. That is 0 while the cluster is down.

    `SystemExit` counts as a crash, because it ends the process.
    """
    if assignment.is_first or not assignment.is_late:
        yield 0
        return
    counter = broker.key(f"crashes:{assignment.message_key}")
    try:
        yield broker.run(tickets.counters.increment(broker.db._inner, counter, keep_s=_KEEP_S)) - 1
    except Exception:
        _reset(broker, counter)
        raise
    _reset(broker, counter)


def _reset(broker: Broker, counter: bytes) -> None:
    """Remove a counter. While the cluster is down, it is left to expire."""
    with contextlib.suppress(QuorateError):
        broker.db.delete(counter)


def require_few_crashes(crash_count: int) -> None:
    """Fail a task that keeps crashing. Celery would return its message again for a `WorkerLostError`."""
    if crash_count >= _COUNT_MAX:
        raise RuntimeError(
            f"the task does not run again, because its process has died in each of its last {crash_count} runs; "
            "look for a lack of memory or a crash, and then retry it"
        )

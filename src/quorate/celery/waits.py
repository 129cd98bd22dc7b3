"""Refuses to wait for a task that the caller's own transaction still holds. That wait could never end."""

import functools
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final

from celery.result import AsyncResult, ResultSet

from quorate.kernel.errors import UsageError
from quorate.services import tickets


class _Pending(threading.local):
    """The tasks that this thread has published in transactions, oldest first."""

    def __init__(self) -> None:
        self.tests: dict[str, Callable[[], bool]] = {}
        # The one of these whose state was read last, and how often in a row.
        self.polls = ("", 0)


_pending: Final = _Pending()
# A view may put the state into its reply, so a few reads are no wait.
_POLL_COUNT_MAX: Final = 10


def note_pending(task_id: str, is_pending: Callable[[], bool]) -> None:
    """Remember a task until its transaction has ended."""
    tests = _pending.tests
    while tests and not tests[oldest := next(iter(tests))]():
        del tests[oldest]
    tests[task_id] = is_pending


def _task_ids_of(result: Any) -> Iterator[str]:
    """Yield the tasks that a result depends on. Only the first tasks of a chain or a chord have been published."""
    unvisited = [result]
    seen = set()
    while unvisited:
        result = unvisited.pop()
        if result is not None and id(result) not in seen:
            seen.add(id(result))
            unvisited.append(getattr(result, "parent", None))
            if isinstance(result, ResultSet):
                unvisited += result.results
            else:
                yield str(result.id)


def _guarded(wait: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(wait)
    def call(result: Any, *args: object, **options: object) -> Any:
        if _pending.tests and not getattr(result, "ignored", False):
            for task_id in _task_ids_of(result):
                if task_id in _pending.tests and _pending.tests[task_id]():
                    raise UsageError(
                        f"the task {task_id} is published when the open transaction commits, so its result cannot "
                        "arrive before that; wait after the commit, or publish it in `quorate.celery.publish_now()`"
                    )
        return wait(result, *args, **options)

    return call


def _watched(read_state: Callable[[Any], object]) -> Callable[[Any], object]:
    def call(result: Any) -> object:
        if (is_pending := _pending.tests.get(result.id)) is not None and is_pending():
            task_id, count = _pending.polls
            _pending.polls = (result.id, count + 1 if task_id == result.id else 1)
            if _pending.polls[1] == _POLL_COUNT_MAX:
                tickets.warn_once(
                    "a loop reads the state of a task that is published only when the open transaction commits, so it "
                    "stays PENDING; wait after the commit, or publish it in `quorate.celery.publish_now()`"
                )
        return read_state(result)

    return call


@functools.cache
def guard_results() -> None:
    """Wrap the methods of Celery's results that wait. Celery has no signal for them."""
    AsyncResult.get = _guarded(AsyncResult.get)
    AsyncResult.state = AsyncResult.status = property(_watched(AsyncResult.state.fget))
    AsyncResult.wait = _guarded(AsyncResult.wait)
    ResultSet.join = _guarded(ResultSet.join)
    ResultSet.join_native = _guarded(ResultSet.join_native)
    ResultSet.iter_native = _guarded(ResultSet.iter_native)

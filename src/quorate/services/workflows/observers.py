"""Tells a program what its worker does with runs, for audit logs, alerts and metrics of its own."""

import inspect
from collections.abc import Callable, Sequence

from quorate.kernel.errors import UsageError
from quorate.services.workflows.history import Event, RunInfo
from quorate.services.workflows.records import log


class Observer:
    """Override some of the methods, and pass an instance to `@workflow(observers=[…])`.

    They run on the event loop of the worker, so they must not block. Their exceptions are logged and ignored.
    """

    def on_wake(self, run: RunInfo, *, is_first: bool) -> None:
        """Note that a worker begins or continues a run."""

    def on_event(self, run: RunInfo, event: Event) -> None:
        """Note that the worker has stored an event. A replay does not repeat this, and a failure may omit it."""

    def on_leave(self, run: RunInfo) -> None:
        """Note that the worker leaves the run: it has ended, is paused, waits, or goes to another worker."""


def check_observers(observers: Sequence[Observer]) -> tuple[Observer, ...]:
    """Return the observers of a workflow. Raise UsageError for anything else."""
    if not isinstance(observers, list | tuple) or not all(isinstance(each, Observer) for each in observers):
        raise UsageError(f"observers must be a list of instances of Observer, got {observers!r}")
    for each in observers:
        if any(map(inspect.iscoroutinefunction, (each.on_wake, each.on_event, each.on_leave))):
            raise UsageError(f"the methods of an observer must not be `async def`, got {each!r}")
    return tuple(observers)


def notify(observers: Sequence[Observer], call: Callable[[Observer], None]) -> None:
    """Call a method of each observer."""
    for observer in observers:
        try:
            call(observer)
        except Exception:  # noqa: BLE001  (an observer must not change the run)
            log.exception("the observer %r failed", observer)

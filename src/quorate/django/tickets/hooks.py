"""The commit hooks of Django that publish tasks.

`delay_on_commit` says what its hook will do. So its message is made right before the commit, and gets a held ticket,
which the hook releases. Nothing is known of any other hook before it runs. If it publishes, its place is only reported.
"""

import contextlib
import contextvars
from collections.abc import Callable, Iterator
from typing import Final

from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals
from quorate.services import tickets

# The packages whose frames are not the place of a call.
_LIBRARIES: Final = ("asgiref", "celery", "contextlib", "django", "django_tasks", "kombu", "quorate")

# The database whose hooks the calling code runs for.
_running_alias: Final[contextvars.ContextVar[str | None]] = contextvars.ContextVar("commit hooks", default=None)
_reported_places: Final[set[str]] = set()


class UncountedHook:
    """A hook that `captureOnCommitCallbacks` runs but does not list, because the program has not registered it."""

    def __init__(self, function: Callable[[], None]) -> None:
        self._function = function

    def __call__(self) -> None:
        """Call the function."""
        self._function()


class PublishingHook:
    """A hook that does nothing but publish.

    Args:
        publish: Makes the call that the program has asked for.
        prepare: Is called before the commit, in a block. It returns the steps that then replace `publish`, or None.
    """

    def __init__(self, publish: Callable[[], object], prepare: Callable[[], "PreparedCalls | None"]) -> None:
        self.is_prepared = False
        self._publish = publish
        self._prepare = prepare
        self._calls: PreparedCalls | None = None

    def prepare(self) -> None:
        """Give the calls their tickets, if that is possible."""
        self.is_prepared = True
        with _running_for(None):  # the transaction may be that of a hook, whose place has been reported
            self._calls = self._prepare()

    def release(self) -> None:
        """Offer the tickets, whose transaction has committed."""
        if self._calls is not None and self._calls.hold is not None:
            self._calls.hold.release()

    def __call__(self) -> None:
        """Publish, as Celery's own hook would now."""
        if self._calls is None:
            with _running_for(None):
                self._publish()
            return
        self.release()
        if self._calls.error is not None:
            raise self._calls.error


class PreparedCalls:
    """What a hook has done before the commit."""

    def __init__(self, hold: tickets.TicketHold | None, error: Exception | None) -> None:
        self.hold = hold
        # What the call has raised. The hook raises it, after the commit.
        self.error = error


@contextlib.contextmanager
def _running_for(alias: str | None) -> Iterator[None]:
    token = _running_alias.set(alias)
    try:
        yield
    finally:
        _running_alias.reset(token)


def _publishing_hooks(wrapper: BaseDatabaseWrapper) -> list[PublishingHook]:
    return [hook for hook in internals.commit_hooks(wrapper) if isinstance(hook, PublishingHook)]


def has_unprepared(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether `prepare_all` has work."""
    return any(not hook.is_prepared for hook in _publishing_hooks(wrapper))


def prepare_all(wrapper: BaseDatabaseWrapper) -> None:
    """Prepare the hooks that no savepoint has undone, also those that are added meanwhile."""
    while unprepared := [hook for hook in _publishing_hooks(wrapper) if not hook.is_prepared]:
        for hook in unprepared:
            hook.prepare()


def run_hooks(wrapper: BaseDatabaseWrapper, run: Callable[[], None]) -> None:
    """Run the hooks of a commit. After an error Django drops the later ones, but their tickets have committed."""
    publishing = _publishing_hooks(wrapper)
    try:
        with _running_for(wrapper.alias):
            run()
    finally:
        for hook in publishing:
            hook.release()


def report_if_in_hook(task_name: str, replacement: str) -> None:
    """Log the place of the caller once, if it publishes from a commit hook of a database that has tickets."""
    alias = _running_alias.get()
    if alias is None or (source := tickets.source_named(alias)) is None or not source.is_postgresql:
        return
    place = internals.place_of_running_hook(_LIBRARIES)
    if place is not None and place not in _reported_places:
        _reported_places.add(place)
        tickets.sources.log.warning(
            "%s: the task %s is published from an on_commit callback, so a crash right after the commit loses it; "
            "replace on_commit(…) with %s inside the transaction",
            place,
            task_name,
            replacement,
        )

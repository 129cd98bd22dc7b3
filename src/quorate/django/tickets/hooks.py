"""The commit hooks of Django that publish tasks.

Each hook runs at its own place, as without Quorate. If it is known before the commit that a hook only publishes, it
also gets a held ticket, as the fallback for a crash; see `services/tickets/holds.py`. `delay_on_commit` says so itself,
and `callbacks.py` proves it for other callbacks. If any other hook publishes, its place is only reported.
"""

import contextlib
import contextvars
from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

from django.db import DEFAULT_DB_ALIAS
from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals
from quorate.django.tickets.callbacks import MethodCall, find_only_call
from quorate.services import tickets

# The packages whose frames are not the place of a call.
_LIBRARIES: Final = ("asgiref", "celery", "contextlib", "django", "django_tasks", "kombu", "quorate")

# The database whose hooks the calling code runs for.
_running_alias: Final[contextvars.ContextVar[str | None]] = contextvars.ContextVar("commit hooks", default=None)
_reported_places: Final[set[str]] = set()

PrepareHold: TypeAlias = Callable[[], tickets.TicketHold | None]
"""Is called before the commit, in a block. It writes the held tickets of a hook, if that is possible."""

recognizers: Final[list[Callable[[MethodCall], PrepareHold | None]]] = []
"""One for each framework of tasks that is loaded. It returns None for a call that does not publish one of its tasks."""


class UncountedHook:
    """A hook that `captureOnCommitCallbacks` runs but does not list, because the program has not registered it."""

    def __init__(self, function: Callable[[], None]) -> None:
        self._function = function

    def __call__(self) -> None:
        """Call the function."""
        self._function()


class PublishingHook:
    """A hook that does nothing but publish."""

    def __init__(self, callback: Callable[[], object], prepare: PrepareHold) -> None:
        self.is_prepared = False
        # Django logs it if a robust hook raises.
        self.__qualname__ = getattr(callback, "__qualname__", "partial")
        self._callback = callback
        self._prepare = prepare
        self._hold: tickets.TicketHold | None = None

    def prepare(self) -> None:
        """Write the fallback."""
        self.is_prepared = True
        self._hold = self._prepare()

    def withdraw(self) -> None:
        """Delete the fallback, unless the hook has run."""
        if self._hold is not None:
            self._hold.withdraw()

    def __call__(self) -> None:
        """Call the callback. Its publication takes the fallback over."""
        if self._hold is None:
            self._callback()
            return
        with _running_for(None), self._hold.running():
            self._callback()


@contextlib.contextmanager
def _running_for(alias: str | None) -> Iterator[None]:
    token = _running_alias.set(alias)
    try:
        yield
    finally:
        _running_alias.reset(token)


def _publishing_hooks(wrapper: BaseDatabaseWrapper) -> list[PublishingHook]:
    return [hook for hook in internals.commit_hooks(wrapper) if isinstance(hook, PublishingHook)]


def wrap_proved(wrapper: BaseDatabaseWrapper) -> None:
    """Make a `PublishingHook` of each callback that provably only publishes."""
    source = tickets.source_named(DEFAULT_DB_ALIAS)
    if recognizers and wrapper.alias == DEFAULT_DB_ALIAS and source is not None and source.is_postgresql:
        internals.replace_hooks_of_block(wrapper, _wrapped_if_proved)


def _wrapped_if_proved(callback: Callable[[], object]) -> Callable[[], object]:
    if (call := find_only_call(callback)) is not None:
        for recognize in recognizers:
            if (prepare := recognize(call)) is not None:
                return PublishingHook(callback, prepare)
    return callback


def has_unprepared(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether `prepare_all` has work."""
    return any(not hook.is_prepared for hook in _publishing_hooks(wrapper))


def prepare_all(wrapper: BaseDatabaseWrapper) -> None:
    """Prepare the hooks that no savepoint has undone, also those that are added meanwhile."""
    while unprepared := [hook for hook in _publishing_hooks(wrapper) if not hook.is_prepared]:
        for hook in unprepared:
            hook.prepare()


def run_hooks(wrapper: BaseDatabaseWrapper, run: Callable[[], None]) -> None:
    """Run the hooks of a commit. After an error Django drops the later ones, so their tickets are withdrawn."""
    withdrawals = [hook.withdraw for hook in _publishing_hooks(wrapper)]
    with tickets.unless_killed(*withdrawals), _running_for(wrapper.alias):
        run()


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

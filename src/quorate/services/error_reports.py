"""Gives each attempt its own scope in Sentry, and reports its failure there, if the program has imported Sentry.

Sentry's integrations do this for requests and for Celery. Without it, all attempts of a worker would share one scope,
so an event could name the user of an earlier job. And by default, Sentry makes no event of a logged exception.
"""

import contextlib
import logging
import sys
from typing import Any

log = logging.getLogger("quorate.workers")


def program_scope() -> Any:
    """Return a copy of the caller's scope, such as the tags that a program sets at its start; None without Sentry."""
    if (sentry := _sentry()) is None:
        return None
    scope = sentry.Scope.get_isolation_scope().fork()
    scope.clear_breadcrumbs()
    scope.set_user(None)
    return scope


class ErrorScope:
    """The scope of one attempt. It keeps what the attempt has set, for a failure that is known only after its end."""

    def __init__(self) -> None:
        self._stack: contextlib.ExitStack | None = None
        self._scopes: tuple[Any, Any] | None = None
        self._has_reported = False

    def enter(self, inherited: Any) -> None:
        """Begin the scope in the calling context, as a copy of a `program_scope`."""
        if (sentry := _sentry()) is not None:
            isolation = (inherited or program_scope()).fork()
            isolation.set_new_propagation_context()
            self._scopes = (isolation, sentry.Scope.get_current_scope().fork())
            self._stack = self._used(sentry)

    def _used(self, sentry: Any) -> contextlib.ExitStack:
        stack = contextlib.ExitStack()
        if self._scopes is not None:
            stack.enter_context(sentry.scope.use_isolation_scope(self._scopes[0]))
            stack.enter_context(sentry.scope.use_scope(self._scopes[1]))
        return stack

    def leave(self) -> None:
        """End the scope in the context in which it began."""
        if self._stack is not None:
            self._stack.close()

    def dismiss(self) -> None:
        """Report nothing, because the attempt has ended as the handler intended."""
        self._has_reported = True

    def report(self, error: BaseException, work: str, **details: object) -> None:
        """Send the failure, unless one was sent. `work` names the kind of work, and never one piece of it."""
        if self._has_reported or (sentry := _sentry()) is None:
            return
        self._has_reported = True
        try:
            with self._used(sentry):
                sentry.capture_exception(error, tags={"quorate.work": work}, contexts={"quorate": details})
        except Exception:
            log.exception("a failure could not be reported to Sentry")


def _sentry() -> Any:
    """Return the module of version 2 or later, if it is in use."""
    sentry = sys.modules.get("sentry_sdk")
    if sentry is None or not hasattr(sentry, "isolation_scope") or not sentry.is_initialized():
        return None
    return sentry

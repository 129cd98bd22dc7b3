"""Keeps a function from succeeding after an error that it has caught has doomed its transaction.

Django's `atomic` then rolls back without a word, as it does after `set_rollback(True)`. Both set the same flag, so only
the call tells what the function wants.
"""

import contextlib
import functools
import weakref
from collections.abc import Callable, Iterator
from typing import Final

from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.django import internals
from quorate.kernel.errors import UsageError

# A transaction status of libpq.
_IN_ERROR: Final = 3
_HIDDEN: Final = (
    "a function with exactly_once has caught an error that undoes its whole transaction, so its rows and tasks are "
    "not stored. Put the failing statement into its own `with transaction.atomic()`, or call "
    "`transaction.set_rollback(True)` to store nothing"
)

# The last argument of `set_rollback` on each connection, by the number of savepoints that were open.
_wishes: Final[weakref.WeakKeyDictionary[BaseDatabaseWrapper, dict[int, bool]]] = weakref.WeakKeyDictionary()


@contextlib.contextmanager
def refusing_hidden_errors(wrapper: BaseDatabaseWrapper) -> Iterator[None]:
    """Surround the function, inside its block. Raise UsageError if that block cannot commit against its wish."""
    if wrapper not in _wishes:
        _wishes[wrapper] = {}
        internals.wrap_method(wrapper, "set_rollback", functools.partial(_note_wish, wrapper))
    wishes, depth = _wishes[wrapper], _savepoint_count(wrapper)
    wishes[depth] = False
    yield
    status = getattr(getattr(wrapper.connection, "info", None), "transaction_status", None)
    if (wrapper.needs_rollback or status == _IN_ERROR) and not wishes[depth]:
        raise UsageError(_HIDDEN)


def _note_wish(wrapper: BaseDatabaseWrapper, set_rollback: Callable[[bool], None], rollback: bool) -> None:  # noqa: FBT001
    set_rollback(rollback)
    _wishes[wrapper][_savepoint_count(wrapper)] = rollback


def _savepoint_count(wrapper: BaseDatabaseWrapper) -> int:
    return sum(map(bool, wrapper.savepoint_ids))

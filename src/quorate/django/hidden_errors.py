"""Keeps a function from succeeding after an error that it has caught has doomed its transaction.

Django's `atomic` then rolls back without a word, as it does after `set_rollback(True)`. Both set the same flag, so only
the call tells what the function wants.
"""

import contextlib
from collections.abc import Iterator
from typing import Final

from django.db.backends.base.base import BaseDatabaseWrapper

from quorate.kernel.errors import UsageError

# A transaction status of libpq.
_IN_ERROR: Final = 3
_HIDDEN: Final = (
    "a function with exactly_once has caught an error that undoes its whole transaction, so its rows and tasks are "
    "not stored. Put the failing statement into its own `with transaction.atomic()`, or call "
    "`transaction.set_rollback(True)` to store nothing"
)


@contextlib.contextmanager
def refusing_hidden_errors(wrapper: BaseDatabaseWrapper) -> Iterator[None]:
    """Surround the function, inside its block. Raise UsageError if that block cannot commit against its wish."""
    former, depth, is_wanted = wrapper.set_rollback, _savepoint_count(wrapper), False

    def set_rollback(rollback: bool) -> None:  # noqa: FBT001
        nonlocal is_wanted
        former(rollback)
        if _savepoint_count(wrapper) == depth:
            is_wanted = rollback

    is_nested = "set_rollback" in vars(wrapper)
    vars(wrapper)["set_rollback"] = set_rollback
    try:
        yield
    finally:
        if is_nested:
            vars(wrapper)["set_rollback"] = former
        else:
            del vars(wrapper)["set_rollback"]
    status = getattr(getattr(wrapper.connection, "info", None), "transaction_status", None)
    if (wrapper.needs_rollback or status == _IN_ERROR) and not is_wanted:
        raise UsageError(_HIDDEN)


def _savepoint_count(wrapper: BaseDatabaseWrapper) -> int:
    return sum(map(bool, wrapper.savepoint_ids))

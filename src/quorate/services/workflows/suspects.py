"""Finds the step that kills its worker, before the other steps of that worker run out of attempts.

When a worker dies, all its steps lose an attempt. A step is a suspect after two such losses, or before its last attempt
if it has had one. A suspect does not run beside another step that has lost a worker.
"""

from collections.abc import Callable
from typing import Any, Final
from weakref import WeakKeyDictionary

from quorate.client import Database
from quorate.services.workflows.operations import Call

_FREE_LOSS_COUNT: Final = 2
# For all workflows of a client: the running steps that have lost a worker, and whether each is a suspect.
_running: Final[WeakKeyDictionary[Database, dict[Call[Any], bool]]] = WeakKeyDictionary()


def maybe_admit(db: Database, call: Call[Any]) -> Callable[[], object] | None:
    """Return None if the next attempt of a step must wait; otherwise a function to call when it has ended."""
    if not call.loss_count:
        return lambda: None
    running = _running.setdefault(db, {})
    is_suspect = call.loss_count >= _FREE_LOSS_COUNT or call.used_count + 1 >= call.step.attempts
    if running and (is_suspect or any(running.values())):
        return None
    running[call] = is_suspect
    return lambda: running.pop(call, None)

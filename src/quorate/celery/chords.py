"""Notices a chord that a restore has separated from its count.

The result backend counts the parts of a chord, and removes that count when it calls the callback. A restore brings the
parts back, but not a count outside the cluster. Celery ignores a part that has no count, so the chord would hang in
silence. We cannot rebuild the count, because no message has the size of the header or the ids of the other parts.

Only messages from before the restore are checked. On Redis, a new chord has no count until its last part is published.
"""

import logging
import sys
from collections.abc import Iterator
from typing import Any, Final

from quorate.celery.executions import Execution
from quorate.celery.headers import PUBLISHED_AT

log = logging.getLogger("quorate.celery")

# Importing these needs packages that a project may lack. The module of a backend in use is loaded already.
_REDIS_BACKEND: Final = "celery.backends.redis"
_DJANGO_BACKEND: Final = "django_celery_results.backends.database"


def describe_lost_chord(execution: Execution, task: Any) -> str:
    """Return an error message if a chord of a task has lost its count. Call it before the tracer counts the task."""
    request = execution.request
    if (request.get("properties") or {}).get(PUBLISHED_AT, 0) >= execution.assignment.restored_at:
        return ""
    for group_id, callback in _chords_of(request):
        try:
            if _has_count(task.backend, group_id):
                continue
        except Exception:  # of any backend. The task has run, so it must not fail for that
            log.exception("the result backend has not told whether it still has the chord %s", group_id)
            continue
        return (
            f"the cluster was restored, and the result backend no longer has the chord {group_id}. This task has run, "
            f"but cannot lead to the callback {callback.get('task')}[{callback.get('options', {}).get('task_id')}]. "
            "Unless that has run since the restore, call it yourself or start the chord again"
        )
    return ""


def _chords_of(request: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the group and the callback of each chord that waits for a task, for its chain, or for such a callback."""
    own: dict[str, Any] = {"group_id": request.get("group"), "chord": request.get("chord")}
    for options in (own, *(step.get("options", {}) for step in request.get("chain") or ())):
        part = options
        while part.get("group_id") and (callback := part.get("chord")):
            yield part["group_id"], callback
            part = callback.get("options", {})


def _has_count(backend: Any, group_id: str) -> bool:
    """The other backends of Celery need no count, because they poll, or they fail a chord that has lost it."""
    if (module := sys.modules.get(_REDIS_BACKEND)) is not None and isinstance(backend, module.RedisBackend):
        return bool(backend.client.exists(backend.get_key_for_group(group_id, ".s")))
    if (module := sys.modules.get(_DJANGO_BACKEND)) is not None and isinstance(backend, module.DatabaseBackend):
        from django.db import router

        primary = router.db_for_write(module.ChordCounter)
        return bool(module.ChordCounter.objects.using(primary).filter(group_id=group_id).exists())
    return True

"""Refuses a chord whose result backend would count a part with `exactly_once` twice. This imports Celery.

Such a part is delivered again after its worker has died, and reports its result again. The callback could then run
before the other parts have ended.
"""

import functools
from collections.abc import Iterator
from typing import Any, Final

from celery.canvas import _chord

from quorate.django.locations import is_url
from quorate.kernel.errors import UsageError
from quorate.services import handler_calls

_COUNTING_BACKENDS: Final = ("django-db", "django-cache", "django_celery_results.", "cache+")


def guard_chords() -> None:
    """Wrap the method that starts a chord. Celery has no signal for it, and a transport sees only single parts."""
    start = _chord.run

    @functools.wraps(start)
    def run(chord: Any, /, header: Any, body: Any, *args: Any, **options: Any) -> Any:
        app = options.get("app") or chord._get_app(body)
        backend = str(app.conf.result_backend or "")
        if is_url(app.conf.broker_write_url) and backend.startswith(_COUNTING_BACKENDS):
            for name in _counted_tasks(header):
                if name in app.tasks and handler_calls.is_declared(app.tasks[name].run):
                    raise UsageError(
                        f"the task {name} has exactly_once, and this result backend would count its repetition twice "
                        "in a chord; set CELERY_RESULT_BACKEND to 'quorate://'"
                    )
        return start(chord, header, body, *args, **options)

    _chord.run = run


def _counted_tasks(signature: Any) -> Iterator[str]:
    """Yield the names of the tasks whose ends a chord counts."""
    kind = signature.get("subtask_type")
    if kind == "chord":
        yield from _counted_tasks(signature["kwargs"]["body"])
    elif kind in ("group", "chain"):
        parts = list(signature["kwargs"]["tasks"])
        for part in parts if kind == "group" else parts[-1:]:
            yield from _counted_tasks(part)
    else:
        yield signature["task"]

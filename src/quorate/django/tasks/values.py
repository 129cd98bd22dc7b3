"""Arguments and results of tasks: Django's JSON, and with an annotation, all values that a job can have.

Each is stored as plain JSON, which is what a `TaskResult` shows. If that would change it, its exact form is stored too.
"""

import contextlib
import functools
from collections.abc import Callable
from typing import Any, Final

from quorate.django.tasks.framework import AnyTask, normalize_json
from quorate.kernel.annotations import hint_of, signature_of
from quorate.kernel.errors import BadPayload, UsageError
from quorate.services import decode, decode_for_display, objects

RESULT: Final = "return"
"""A place is this, the position of an argument as text, or its keyword after "="."""


@functools.lru_cache(4096)
def _kind_at(function: Callable[..., Any], skipped_count: int, place: str) -> Any:
    signature = signature_of(function)
    try:
        name = RESULT
        if place != RESULT:
            is_keyword = place.startswith("=")
            args, kwargs = ((), {place[1:]: 0}) if is_keyword else (range(skipped_count + int(place) + 1), {})
            *_, name = signature.bind_partial(*args, **kwargs).arguments
        return hint_of(function, name)
    except TypeError, NameError:  # it has no such parameter, or only type checkers import the class
        return Any


def _is_plain(value: Any) -> bool:
    if type(value) is dict:
        return all(type(key) is str and _is_plain(item) for key, item in value.items())
    return all(map(_is_plain, value)) if type(value) is list else type(value) in (str, int, float, bool, type(None))


def _without_subclasses(value: Any) -> Any:
    """Return what `json` would write for normalized values, such as a rendered template or a member of `Choices`."""
    match value:
        case dict():
            return {_without_subclasses(key): _without_subclasses(item) for key, item in value.items()}
        case list():
            return [_without_subclasses(item) for item in value]
        case str():
            return str.__str__(value)
        case float():
            return float.__float__(value)
        case int() if not isinstance(value, bool):
            return int.__int__(value)
    return value


def plain_json(value: object) -> Any:
    """Return a value as Django stores it. Raise TypeError as Django does."""
    return _without_subclasses(normalize_json(value))


def to_plain(task: AnyTask, place: str, value: object, exact: dict[str, str]) -> Any:
    """Return a value as plain JSON, and add it to `exact` if that is needed. Raise TypeError as Django does."""
    data = None
    if not _is_plain(value) and (kind := _kind_at(task.func, task.takes_context, place)) not in (Any, object):
        with contextlib.suppress(BadPayload, UsageError):  # Django ignores an annotation that is wrong
            decode(encoded := objects.encode_large(value, "a value of the task", kind), kind, "a value of the task")
            data, exact[place] = encoded, encoded.decode()
    try:
        return plain_json(value)
    except (TypeError, ValueError) as error:
        if data is not None:
            return decode_for_display(data, "a value of the task")
        error.add_note(f"{task.module_path} needs an annotation that fits each value which is not plain JSON")
        raise


def from_plain(task: AnyTask, place: str, value: object, exact: dict[str, str]) -> Any:
    """Return what was given to `to_plain`."""
    if place not in exact:
        return value
    return decode(exact[place].encode(), _kind_at(task.func, task.takes_context, place), "a value of the task")

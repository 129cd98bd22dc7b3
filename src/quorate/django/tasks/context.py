"""What travels with a task besides its arguments, such as its tenant: CAPTURE_CONTEXT and RESTORE_CONTEXT."""

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from quorate.django.tasks.values import plain_json
from quorate.kernel.errors import UsageError

T = TypeVar("T")


def find_hook(options: Mapping[str, Any], name: str) -> Callable[..., Any] | None:
    """Return the function that an option names. It is imported only now, because it may import models."""
    if (path := options[name]) is None:
        return None
    try:
        hook: Callable[..., Any] = import_string(path)
    except (ImportError, AttributeError) as cause:
        raise ImproperlyConfigured(f"{name} must be the dotted path of a function, got {path!r}: {cause}") from cause
    return hook


def capture_context(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the context of the calling code."""
    if (capture := find_hook(options, "CAPTURE_CONTEXT")) is None:
        return {}
    context = capture()
    notice = f"CAPTURE_CONTEXT must return a dict of plain JSON, got {context!r}"
    if not isinstance(context, dict):
        raise UsageError(notice)
    try:
        plain: dict[str, Any] = plain_json(context)
    except (TypeError, ValueError) as cause:
        raise UsageError(notice) from cause
    return plain


def call_in_context(options: Mapping[str, Any], context: dict[str, Any], function: Callable[[], T]) -> T:
    """Call a function inside the block that RESTORE_CONTEXT returns for a context."""
    if (restore := find_hook(options, "RESTORE_CONTEXT")) is None:
        if context:
            raise UsageError("the task was enqueued with a context, but this worker has no RESTORE_CONTEXT")
        return function()
    with restore(context):
        return function()
    raise UsageError("the block of RESTORE_CONTEXT has swallowed the exception of the task")

"""Checks the signature of a handler, and finds the types of its payload and its result."""

import inspect
import typing
from collections.abc import Callable
from typing import Any, Generic

from quorate.kernel.annotations import hint_of, signature_of
from quorate.kernel.errors import UsageError
from quorate.services.values import check_type


def check_handler(handler: Callable[..., object], argument_count: int) -> None:
    """Raise UsageError unless a handler is asynchronous and accepts this many arguments."""
    if not inspect.iscoroutinefunction(handler):
        raise UsageError(f"the handler must be an `async def` function, got {handler!r}; or use quorate.sync")
    try:
        signature_of(handler).bind(*range(argument_count))
    except TypeError as cause:
        raise UsageError(f"the handler {handler!r} must take the job or event as its only argument") from cause


def payload_type(handler: Callable[..., object]) -> Any:
    """Return the T of a handler's `job: Job[T]`, or Any."""
    kind = _hint(handler, next(iter(signature_of(handler).parameters)))
    # A job and an event are generic classes. Any other class was meant as the payload.
    if isinstance(kind, type) and Generic not in kind.__mro__ and kind not in (Any, object):
        raise UsageError(f"the handler gets a job or an event, not its payload; annotate it like Job[{kind.__name__}]")
    payload = (*typing.get_args(kind), Any)[0]
    check_type(payload, f"the payload of {handler!r}", is_known_to_sender=False)
    return payload


def result_type(handler: Callable[..., object]) -> Any:
    """Return the annotation of a handler's result, or Any."""
    kind = _hint(handler, "return")
    check_type(kind, f"the result of {handler!r}")
    return kind


def _hint(handler: Callable[..., object], name: str) -> Any:
    try:
        return hint_of(handler, name)
    except NameError as cause:
        raise UsageError(f"the module of the handler must define the types of its annotations: {cause}") from cause

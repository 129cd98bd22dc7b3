"""Turns the public methods of a class into calls and back. Annotations decide how values are decoded."""

import asyncio
import functools
import inspect
import logging
import threading
import types
import typing
from collections.abc import Awaitable, Callable
from typing import Any, Generic, TypeVar, cast

import msgspec

from quorate.base.payloads import shape_of
from quorate.kernel.annotations import signature_of
from quorate.kernel.errors import BadPayload, IndefiniteError, Overloaded, Refused, UsageError
from quorate.services.rpc.wire import Call
from quorate.services.running import run_function
from quorate.services.values import check_type, decode, encode

T = TypeVar("T")

log = logging.getLogger("quorate.rpc")


class RemoteError(IndefiniteError):
    """The method ran, but raised an exception or returned an unusable result. Its effects until then remain."""

    code = "REMOTE"

    @property
    def kind(self) -> str:
        """Name of the class of the exception, such as "KeyError"."""
        return str(self).partition(":")[0]


class _NoThread(Exception):
    """Unlike an Overloaded that a method raises, this means that the method did not run."""


def limited(function: Callable[..., Any], threads: threading.Semaphore | None) -> Callable[..., Any]:
    """Limit the threads that run a plain function. Counting tasks is not enough: a thread outlives a cancelled task."""
    if threads is None or inspect.iscoroutinefunction(function):
        return function

    def call(**arguments: object) -> Any:
        if not threads.acquire(blocking=False):
            raise _NoThread("earlier calls still occupy all threads; the call did not run")
        try:
            return function(**arguments)
        finally:
            threads.release()

    return call


class _Method:
    def __init__(self, function: Callable[..., Any]) -> None:
        parameters = list(signature_of(function).parameters.values())[1:]
        if any(one.kind not in (one.POSITIONAL_OR_KEYWORD, one.KEYWORD_ONLY) for one in parameters):
            raise UsageError(f"{function.__qualname__} cannot be called remotely: remove *args, **kwargs and /")
        self.signature = inspect.Signature(parameters)
        try:
            self.types = typing.get_type_hints(function, include_extras=True)
            # A class may have public methods that are only called locally, so most types are refused only at a call.
            for kind in self.types.values():
                if shape_of(kind).decoder is None:
                    check_type(kind, "a value")
        except (NameError, TypeError, UsageError) as cause:
            raise UsageError(f"the annotations of {function.__qualname__} cannot be used: {cause}") from cause
        self._name = function.__qualname__

    @functools.cached_property
    def result_type(self) -> Any:
        """Raises UsageError if no result could be returned."""
        kind = self.types.get("return", Any)
        check_type(kind, f"the result of {self._name}")
        return kind

    def encode_arguments(self, args: tuple[Any, ...], kwargs: dict[str, Any], what: str) -> bytes:
        given = self.signature.bind(*args, **kwargs).arguments.items()
        return encode({name: msgspec.Raw(encode(arg, what, self.types.get(name, Any))) for name, arg in given}, what)


class Interface(Generic[T]):
    """The methods of a class that callers may use: instance methods whose names do not begin with "_".

    Args:
        kind: A class or a protocol.
        base: A base class whose methods are left out, even if `kind` overrides them.
    """

    def __init__(self, kind: Callable[..., T], base: type = object) -> None:
        self.methods = {
            name: _Method(function)
            for name, function in inspect.getmembers_static(kind, inspect.isfunction)
            if not name.startswith("_") and not hasattr(base, name)
        }
        if not self.methods:
            raise UsageError(f"a class with public methods is needed, got {kind!r}")

    def proxy(self, target: str, send: Callable[[Call], Awaitable[bytes]]) -> T:
        """Return an object whose methods pass their calls to `send`. All of them are asynchronous."""

        async def call(name: str, /, *args: Any, **kwargs: Any) -> Any:
            method = self.methods[name]
            kind, arguments = method.result_type, method.encode_arguments(args, kwargs, f"the arguments of {name}")
            result = await send(Call(target, name, arguments))
            try:
                return decode(result, kind, f"the result of {name}")
            except BadPayload as cause:
                raise RemoteError(f"BadPayload: {cause}") from cause

        return cast("T", types.SimpleNamespace(**{name: functools.partial(call, name) for name in self.methods}))

    async def invoke(self, instance: T, call: Call, threads: threading.Semaphore | None = None) -> bytes:
        """Run a call, in a thread if the method is not asynchronous, and return its result as JSON.

        Raises:
            Refused, BadPayload: There is no such method, or the arguments do not fit. It did not run.
            Overloaded: `threads` has no free place. It did not run.
            RemoteError: It ran and failed.
        """
        method = self.methods.get(call.method)
        if method is None:
            raise Refused(f"{call.target} has no public method {call.method!r}")
        try:
            kind = method.result_type
        except UsageError as cause:
            raise Refused(str(cause)) from cause
        arguments = {
            name: decode(value, method.types.get(name, Any), f"the argument {name!r} of {call.method}")
            for name, value in decode(call.arguments, dict[str, msgspec.Raw], "the arguments").items()
        }
        try:
            method.signature.bind(**arguments)
        except TypeError as cause:
            raise BadPayload(f"the arguments do not fit {call.method}: {cause}") from cause
        try:
            result = await run_function(limited(getattr(instance, call.method), threads), **arguments)
            decode(data := encode(result, "the result", kind), kind, "the result")
        except _NoThread as cause:
            raise Overloaded(str(cause)) from None
        except (Exception, asyncio.CancelledError) as cause:
            # The method may have awaited another task that was cancelled.
            if not isinstance(cause, Exception) and (task := asyncio.current_task()) and task.cancelling():
                raise
            # Also for a definite error: it describes one step of the method, and earlier steps may have had effects.
            log.warning("%s of %s failed", call.method, call.target, exc_info=True)
            raise RemoteError(f"{type(cause).__name__}: {cause}") from cause
        return data

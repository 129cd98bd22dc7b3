"""Sees the views that a test calls itself, with a request from `RequestFactory`.

A view is any function, so there is no method to hook into. Instead, from the creation of such a request to the end of
the test, a profile function looks for a call that gets it as an argument. The call was a view if it returns a response.
"""

import asyncio
import contextlib
import contextvars
import copy
import functools
import gc
import inspect
import sys
import unittest
from collections.abc import Mapping
from types import FrameType, FunctionType
from typing import Any

from quorate.races.finder.actions import Action, Listener, Send
from quorate.races.finder.clients import run_async, wrap
from quorate.races.finder.users import after_loading, rows_among
from quorate.races.forks import NoVerdict
from quorate.races.patching import when_imported
from quorate.races.source import describe
from quorate.sim.own_code import is_own_code


class DirectViews:
    """See the module. Creating it installs the hooks."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        # By their `id`.
        self._requests: dict[int, Any] = {}
        # The call that is in progress, and whether its listener knows the name of the view.
        self._frame: FrameType | None = None
        self._is_named = False
        self._action = contextlib.ExitStack()
        when_imported("django.test.client", self._watch_factories)

    def _watch_factories(self, module: Any) -> None:
        def create(real: Any, *args: object, **options: object) -> Any:
            request = real(*args, **options)
            self._requests[id(request)] = request
            if sys.getprofile() is None:
                sys.setprofile(self._on_event)
            return request

        wrap(module.RequestFactory, "request", create)
        wrap(module.AsyncRequestFactory, "request", create)

    def end_test(self) -> None:
        """Stop looking for calls."""
        if sys.getprofile() == self._on_event:
            sys.setprofile(None)
        self._requests.clear()
        self._frame = None
        self._action.close()

    def _on_event(self, frame: FrameType, event: str, value: Any) -> None:
        if event == "return" and frame is self._frame:
            if not asyncio.isfuture(value):  # otherwise a coroutine only waits
                self._end(value)
        elif event != "call":
            return
        elif self._frame is not None:
            if not self._is_named and self._request_of(frame) is not None:
                self._name(frame)
        elif not self._listener.is_in_action and (request := self._request_of(frame)) is not None:
            self._begin(frame, request)
            self._name(frame)

    def _request_of(self, frame: FrameType) -> Any:
        """Return the request that a function gets as its first argument, or a method as its second; or None."""
        code = frame.f_code
        if code.co_name.startswith(("test", "<")) or code.co_name == "__init__":
            return None
        first, second = [*_arguments_of(frame)[0], None, None][:2]
        if id(first) in self._requests:
            return None if code.co_varnames[0] == "self" else first
        is_of_test = issubclass(type(first), unittest.TestCase) or type(first).__name__.startswith("Test")
        if id(second) in self._requests and code.co_varnames[0] == "self" and not is_of_test:
            return second
        return None

    def _begin(self, frame: FrameType, request: Any) -> None:
        duplicate = functools.partial(_duplicate, frame, request)
        action = Action(request.method, frame.f_code.co_qualname, duplicate, "call")
        action = action._replace(handed_rows=_handed_rows(*_arguments_of(frame), request))
        self._action.enter_context(self._listener.around(action))
        self._frame = frame
        self._is_named = False

    def _name(self, frame: FrameType) -> None:
        """Name the action by its class of views, or by the first function of the project behind the decorators."""
        owner = type(frame.f_locals.get("self"))
        if hasattr(owner, "as_view") or hasattr(owner, "get_urls"):
            self._listener.on_route(f"{owner.__module__}.{owner.__name__}")
            self._is_named = True
        elif is_own_code(frame.f_code.co_filename) and not frame.f_code.co_freevars:
            self._listener.on_route(f"{frame.f_globals['__name__']}.{frame.f_code.co_qualname}")
            self._is_named = True

    def _end(self, result: object) -> None:
        if not hasattr(type(result), "status_code"):
            self._listener.on_no_view()
        self._frame = None
        self._action.close()


def _arguments_of(frame: FrameType) -> tuple[list[object], dict[str, object]]:
    """Return the arguments of a call that has just begun. A generator that resumes may have changed or lost them."""
    code, values = frame.f_code, frame.f_locals
    names = iter(code.co_varnames)
    args = [values.get(next(names)) for _ in range(code.co_argcount)]
    options = {name: values.get(name) for name in [next(names) for _ in range(code.co_kwonlyargcount)]}
    if code.co_flags & inspect.CO_VARARGS and type(rest := values.get(next(names))) is tuple:
        args += rest
    if code.co_flags & inspect.CO_VARKEYWORDS and type(further := values.get(next(names))) is dict:
        options |= further
    return args, options


def _function_of(frame: FrameType) -> FunctionType:
    """All views of `as_view` or of one decorator share their code, and differ in their closures."""
    code, values = frame.f_code, frame.f_locals
    for function in gc.get_referrers(code):
        if type(function) is FunctionType and function.__code__ is code:
            cells = zip(code.co_freevars, function.__closure__ or (), strict=True)
            with contextlib.suppress(ValueError):  # an empty cell
                if all(name not in values or cell.cell_contents is values[name] for name, cell in cells):
                    return function
    raise NoVerdict(f"the function of the view {code.co_qualname} was not found")


def _duplicate(frame: FrameType, request: object) -> Send:
    from django.core.handlers.base import BaseHandler

    view: Any = _function_of(frame)
    args, options = _arguments_of(frame)
    # A `ResolverMatch` refuses to be copied. An admin or a middleware is shared by all requests in production too.
    shared = [getattr(argument, "resolver_match", None) for argument in args]
    if frame.f_code.co_varnames[0] == "self" and not hasattr(args[0], "as_view"):
        shared.append(args[0])
    # A test may publish its request in a context variable, as a middleware would. A run begins with an empty context.
    variables = [variable for variable, value in contextvars.copy_context().items() if value is request]
    try:
        args, options, request = copy.deepcopy((args, options, request), {id(value): value for value in shared})
    except (TypeError, copy.Error) as cause:
        raise NoVerdict(f"the arguments of the view cannot be copied: {describe(cause)}") from None
    if inspect.iscoroutinefunction(view):
        call = functools.partial(run_async, view, *args, **options)
    else:
        call = functools.partial(BaseHandler().make_view_atomic(view), *args, **options)
    respond = functools.partial(_respond, call, dict.fromkeys(variables, request))
    return functools.partial(after_loading, _handed_rows(args, options, request), respond)


def _handed_rows(args: list[object], options: dict[str, object], request: object) -> list[Any]:
    return rows_among([*vars(request).values(), *args, *options.values()])


def _respond(call: Send, context: Mapping[contextvars.ContextVar[Any], object]) -> object:
    """Call a view, and turn the exceptions that stand for answers into responses, as the handler of Django does."""
    from django.core.exceptions import BadRequest, PermissionDenied, SuspiciousOperation
    from django.http import Http404, HttpResponse

    for variable, value in context.items():
        variable.set(value)
    try:
        return call()
    except Http404:
        return HttpResponse(status=404)
    except PermissionDenied:
        return HttpResponse(status=403)
    except BadRequest, SuspiciousOperation:
        return HttpResponse(status=400)

"""How the code of a workflow reacts to its own variables and to callers: conditions and updates."""

import contextvars
import inspect
from collections.abc import Callable

import msgspec

from quorate.kernel.errors import UsageError
from quorate.services.values import Span, check_name, decode, to_seconds
from quorate.services.workflows.history import Event, to_data
from quorate.services.workflows.interpreter import current
from quorate.services.workflows.operations import Condition, Operation, Update
from quorate.services.workflows.typed_functions import Definition


def wait_until(condition: Callable[[], object], *, within: Span | None = None, name: str = "wait") -> Operation[bool]:
    """Wait until a plain function of the workflow's variables is true, and return True; False after `within`.

    It is checked whenever all branches wait. No other branch runs between that check and the code that awaits it.
    """
    if not callable(condition) or inspect.iscoroutinefunction(condition):
        raise UsageError(f"wait_until needs a plain function, such as `lambda: is_paid`, got {condition!r}")
    delay_s = None if within is None else to_seconds(within, "within")
    return current().start(Condition(check_name(name, "name"), condition), delay_s=delay_s)


def on_update(name: str, function: Callable[..., object]) -> None:
    """Call a function for each `Run.update(name, …)`, in a new branch. The caller gets its result or its exception.

    It may change the variables of the workflow. An `async def` may also await steps and other operations.
    """
    check_name(name, "the name of an update")
    if not callable(function):
        raise UsageError(f"an update needs a function, got {function!r}")
    context = contextvars.copy_context()

    async def call(data: msgspec.Raw) -> msgspec.Raw:
        handler, what = Definition(function, name), f"the result of {name!r}"
        args, kwargs = handler._decode_call(data)
        value = function(*args, **kwargs)
        result = to_data(await value if inspect.isawaitable(value) else value, what, handler.result_type)
        decode(result, handler.result_type, what)
        return result

    def begin(request: Event) -> Update:
        return context.run(Update, request, call)

    current().update_handlers[name] = begin


def is_updating() -> bool:
    """Return whether the function of an update still runs. The end of the workflow would abandon it."""
    return bool(current(only_reads=True).updates)

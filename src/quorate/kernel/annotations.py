"""Reads the annotations of a program's functions and classes one by one.

An annotation may name a class that is defined later, or that only type checkers import. It needs no quotes for that,
and `inspect.signature` then raises NameError. Here only the annotation that is asked for must be complete.
"""

import annotationlib
import functools
import inspect
import sys
import typing
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return a signature whose annotations may be incomplete; `hint_of` evaluates them."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=annotationlib.Format.FORWARDREF)


def hint_of(function: Callable[..., Any], name: str, *, default: Any = Any, include_extras: bool = True) -> Any:
    """Return the type of a parameter or of "return". Raise NameError if its annotation has an unknown name."""
    signature = signature_of(function)
    annotation = signature.return_annotation if name == "return" else signature.parameters[name].annotation
    if annotation is signature.empty:
        return default
    function = _defining(function)
    type_parameters = getattr(function, "__type_params__", ())
    alone = SimpleNamespace(__annotations__={name: annotation}, __wrapped__=function, __type_params__=type_parameters)
    try:
        return typing.get_type_hints(alone, include_extras=include_extras)[name]
    except NameError as cause:
        raise _explained(cause, function, name) from None


def _defining(function: Any) -> Any:
    """Return the function behind a callable, in whose module the names of its annotations are defined."""
    function = inspect.unwrap(function)
    if isinstance(function, functools.partial):
        return _defining(function.func)
    if inspect.isroutine(function):
        return function
    return inspect.getattr_static(function, "__init__" if inspect.isclass(function) else "__call__")


def public_hints_of(cls: type) -> dict[str, Any]:
    """Return the types of the attributes whose names do not begin with "_". Raise NameError as `hint_of` does."""
    hints = {}
    for base in reversed(cls.__mro__):
        # As in `get_type_hints`, a global comes before an attribute: `date: date = None`.
        parameters = {one.__name__: one for one in getattr(base, "__type_params__", ())}
        names = {**vars(base), **getattr(sys.modules.get(base.__module__), "__dict__", {}), **parameters}
        for name, annotation in annotations_in(vars(base)).items():
            if not name.startswith("_"):
                alone = type("Alone", (), {"__annotations__": {name: annotation}})
                try:
                    hints[name] = typing.get_type_hints(alone, names, {}, include_extras=True)[name]
                except NameError as cause:
                    raise _explained(cause, base, name) from None
    return hints


def annotations_in(namespace: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the annotations among the variables of a class or a module. They may be incomplete."""
    found: Mapping[str, Any] = namespace.get("__annotations__") or namespace.get("__annotations_cache__", {})
    if annotate := annotationlib.get_annotate_from_class_namespace(namespace):
        return annotationlib.call_annotate_function(annotate, annotationlib.Format.FORWARDREF)
    return found


def _explained(cause: NameError, owner: object, name: str) -> NameError:
    place = f"{name!r} in {getattr(owner, '__qualname__', owner)}"
    return NameError(f"{cause}, but {place} is stored with this type; import it outside of `if TYPE_CHECKING`")

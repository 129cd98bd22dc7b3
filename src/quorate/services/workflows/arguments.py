"""The arguments of a workflow as JSON.

Positional arguments alone are a list. With keywords they are an object, which release 08a2ed9 cannot read: its worker
leaves the run to another one, instead of running it with default values.
"""

import copy
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeVar

import msgspec

from quorate.services.values import decode

T = TypeVar("T")

_IMMUTABLE: Final = frozenset({str, bytes, int, float, bool, type(None)})


class _WithKeywords(msgspec.Struct, forbid_unknown_fields=True):
    args: list[msgspec.Raw]
    kwargs: dict[str, msgspec.Raw]


def copied(args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return arguments that share nothing mutable with the given ones."""
    if _IMMUTABLE.issuperset(map(type, (*args, *kwargs.values()))):
        return args, dict(kwargs)
    copies: dict[int, Any] = {}
    return tuple(_copy(value, copies) for value in args), {name: _copy(value, copies) for name, value in kwargs.items()}


def _copy(value: Any, copies: dict[int, Any]) -> Any:
    """Do what `deepcopy` does. That is several times slower for the usual long argument, a list of messages."""
    kind = type(value)
    if kind in _IMMUTABLE:
        return value
    if id(value) in copies:
        return copies[id(value)]
    if kind is not list and not (kind is dict and _IMMUTABLE.issuperset(map(type, value))):
        return copy.deepcopy(value, copies)
    made = copies[id(value)] = value.copy()
    for place, part in enumerate(value) if kind is list else value.items():
        if type(part) not in _IMMUTABLE:
            made[place] = _copy(part, copies)
    return made


def pack(args: list[msgspec.Raw], kwargs: dict[str, msgspec.Raw]) -> object:
    """Return the value to store."""
    return msgspec.Raw(msgspec.json.encode(_WithKeywords(args, kwargs))) if kwargs else args


def unpack(data: msgspec.Raw) -> tuple[list[msgspec.Raw], dict[str, msgspec.Raw]]:
    """Return the stored positional and keyword arguments."""
    if bytes(data).startswith(b"{"):
        stored = msgspec.json.decode(data, type=_WithKeywords)
        return stored.args, stored.kwargs
    return decode(data, list[msgspec.Raw], "the arguments"), {}


def convert(
    signature: inspect.Signature, args: Sequence[Any], kwargs: Mapping[str, Any], function: Callable[[Any, str], T]
) -> tuple[list[T], dict[str, T]]:
    """Call a function with each argument and the name of its parameter. The arguments must fit the signature."""
    parameters = signature.parameters.values()
    positional = [each.name for each in parameters if each.kind <= each.VAR_POSITIONAL]
    positional += positional[-1:] * len(args)  # the last one repeats for *args
    named = {each.name for each in parameters if each.kind in {each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY}}
    rest = next((each.name for each in parameters if each.kind == each.VAR_KEYWORD), "")
    return (
        [function(value, name) for value, name in zip(args, positional, strict=False)],
        {name: function(value, name if name in named else rest) for name, value in kwargs.items()},
    )

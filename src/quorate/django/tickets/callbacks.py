"""Proves that a callback of `on_commit` does nothing but call one method with stored values.

A `partial` or a bound method shows its call. A function without branches and assignments is run on stand-ins for its
globals, cells and defaults. A stand-in only reads stored attributes and records calls, and refuses all else. So no
property, helper or operator of the application runs, and no real object is changed.
"""

import datetime as dt
import decimal
import dis
import enum
import functools
import inspect
import types
import uuid
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, NoReturn

from django.db.models import Model
from django.db.models.fields.related_descriptors import ForwardManyToOneDescriptor
from django.db.models.query_utils import DeferredAttribute
from django.utils.functional import SimpleLazyObject, empty

# These have an effect, or would tell a stand-in from its value.
_REFUSED_OPERATIONS: Final = ("STORE_", "DELETE_", "IMPORT_", "RAISE_", "IS_OP", "MAKE_FUNCTION", "RETURN_GENERATOR")
_PRINTABLE_TYPES: Final = (int, str, uuid.UUID)
_TIMES: Final = (dt.date, dt.time, dt.timedelta)
_SCALARS: Final = (type(None), int, float, str, bytes, uuid.UUID, decimal.Decimal, enum.Enum, *_TIMES)
_LIBRARIES: Final = ("builtins", "collections", "celery", "kombu")
_DEPTH_MAX: Final = 50


class MethodCall(NamedTuple):
    """The call that a callback consists of."""

    method: types.MethodType
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


def is_plain(value: Any, depth: int = 0) -> bool:
    """Return whether a value can be encoded and printed without code of the application, and without a query."""
    kind = type(value)
    if issubclass(kind, _SCALARS):
        return True
    package = kind.__module__.partition(".")[0]
    if package not in _LIBRARIES or depth > _DEPTH_MAX:
        return False
    if issubclass(kind, dict):  # also a signature
        return all(is_plain(part, depth + 1) for pair in value.items() for part in pair)
    if issubclass(kind, list | tuple | set | frozenset):
        return all(is_plain(item, depth + 1) for item in value)
    return package == "kombu"  # a queue or an exchange


class _UnprovedError(Exception):
    """The callback does something else."""


def _refuse(*_args: object) -> NoReturn:
    raise _UnprovedError


class _Keys(NamedTuple):
    """The method `keys` of a dict."""

    owner: dict[object, object]


def _read_stored(owner: Any, name: str) -> object:
    """Return an attribute without running code of the application. Even `isinstance` could evaluate a lazy object."""
    while type(owner).__module__ == "celery.local":  # the proxy of `shared_task`
        owner = owner._get_current_object()
    if type(owner) is SimpleLazyObject:  # as `request.user` is
        wrapped = object.__getattribute__(owner, "_wrapped")
        return _refuse() if wrapped is empty else _read_stored(wrapped, name)
    if type(owner) is dict and name == "keys":  # for `**`
        return _Keys(owner)
    if type(type(owner).__getattribute__) is not types.WrapperDescriptorType:
        raise _UnprovedError
    found = inspect.getattr_static(owner, name)
    kind = type(found)
    if found is not inspect.getattr_static(type(owner), name, None) or not hasattr(kind, "__get__"):
        return found
    if found is vars(Model)["pk"]:
        return _read_stored(owner, owner._meta.pk.attname)
    if kind in (types.FunctionType, types.MemberDescriptorType):
        return found.__get__(owner)
    if kind.__module__.startswith("django.") and issubclass(kind, DeferredAttribute):
        return vars(owner)[name] if kind.__get__ is DeferredAttribute.__get__ else _refuse()
    if kind.__module__.startswith("django.") and issubclass(kind, ForwardManyToOneDescriptor):
        return found.field.get_cached_value(owner)
    raise _UnprovedError


def _real(value: Any) -> Any:
    """Return a value that the callback has built, without its stand-ins."""
    if type(value) is _StandIn:
        return object.__getattribute__(value, "value")
    if type(value) in (list, tuple):
        return type(value)(_real(item) for item in value)
    if type(value) is dict:
        return {key: _real(item) for key, item in value.items()}
    return value


class _StandIn:
    def __init__(self, value: object, calls: list[MethodCall]) -> None:
        object.__setattr__(self, "value", value)
        object.__setattr__(self, "calls", calls)

    def __getattribute__(self, name: str) -> "_StandIn":
        return _StandIn(_read_stored(_real(self), name), object.__getattribute__(self, "calls"))

    def __call__(self, /, *args: object, **kwargs: object) -> object:
        function = _real(self)
        values = _real(args)
        if function is str and not kwargs and len(values) == 1 and type(values[0]) in _PRINTABLE_TYPES:
            return str(values[0])
        if type(function) is _Keys and all(type(key) is str for key in function.owner):
            return list(function.owner)
        calls = object.__getattribute__(self, "calls")
        calls.append(MethodCall(function, values, _real(kwargs)))
        return _StandIn(None, calls)

    def __getitem__(self, key: object) -> "_StandIn":
        owner = _real(self)
        key = _real(key)
        if type(owner) not in (dict, list, tuple) or type(key) not in (int, str):
            raise _UnprovedError
        return _StandIn(owner[key], object.__getattribute__(self, "calls"))

    def __iter__(self) -> Iterator["_StandIn"]:
        owner = _real(self)
        if type(owner) not in (list, tuple):
            raise _UnprovedError
        return iter([_StandIn(item, object.__getattribute__(self, "calls")) for item in owner])

    __bool__ = __eq__ = __hash__ = __format__ = __str__ = __repr__ = _refuse


@functools.lru_cache(4096)
def _is_straight(code: types.CodeType) -> bool:
    return not code.co_exceptiontable and not any(
        instruction.opcode in dis.hasjrel or instruction.opname.startswith(_REFUSED_OPERATIONS)
        for instruction in dis.get_instructions(code)
    )


def _calls_of(function: types.FunctionType) -> list[MethodCall]:
    code = function.__code__
    if not _is_straight(code):
        return []
    calls: list[MethodCall] = []
    names: dict[str, object] = {"__builtins__": {}, "str": _StandIn(str, calls)}
    names |= {
        name: _StandIn(function.__globals__[name], calls) for name in code.co_names if name in function.__globals__
    }
    defaults = tuple(_StandIn(value, calls) for value in function.__defaults__ or ())
    try:
        cells = tuple(types.CellType(_StandIn(cell.cell_contents, calls)) for cell in function.__closure__ or ())
        types.FunctionType(code, names, None, defaults, cells)()
    except _UnprovedError, ArithmeticError, AttributeError, LookupError, NameError, TypeError, ValueError:
        return []
    return calls


def find_only_call(callback: Any) -> MethodCall | None:
    """Return the call of a bound method that a callback would make now; None if it may do anything else."""
    calls = [MethodCall(callback, (), {})]
    if type(callback) is functools.partial:
        function: Any = callback.func
        calls = [MethodCall(function, callback.args, callback.keywords)]
    elif type(callback) is types.FunctionType:
        calls = _calls_of(callback)
    return calls[0] if len(calls) == 1 and type(calls[0].method) is types.MethodType else None

"""Applies the adapters of `sqlite3` to the parameters of a statement."""

import sqlite3
from collections.abc import Iterator, Mapping
from typing import Any

from quorate.base.common.sql_errors import ProgrammingError

ADAPTERS = sqlite3.adapters
ADAPTER_KEYS = {kind: (kind, sqlite3.PrepareProtocol) for kind in (int, str, float, bytes, bool, type(None))}
"""The types that SQLite takes as they are, each with the key that an adapter for it would have."""


def bindable(parameters: Any) -> Any:
    """Return the parameters in a form that apsw takes."""
    kind = type(parameters)
    if kind is tuple or kind is list or kind is dict:
        for value in parameters.values() if kind is dict else parameters:
            key = ADAPTER_KEYS.get(type(value))
            if key is None or key in ADAPTERS:
                break
        else:
            return parameters
    if kind is not tuple and kind is not list:
        if isinstance(parameters, Mapping):
            return _Named(parameters)
        if not hasattr(kind, "__getitem__"):
            raise ProgrammingError("parameters are of unsupported type")
    return [_adapted(parameters[index], index + 1) for index in range(len(parameters))]


def kept(parameters: Any) -> Any:
    """Return a copy of the result of `bindable` that later changes of the caller do not affect."""
    if type(parameters) is _Named:
        values = parameters._values.items()
        return _Named({name: value[:] if type(value) is bytearray else value for name, value in values})
    if type(parameters) is list:
        return [value.tobytes() if type(value) is memoryview else value for value in parameters]
    return dict(parameters) if type(parameters) is dict else parameters[:]


def _adapted(value: Any, label: int | str) -> Any:
    key = ADAPTER_KEYS.get(type(value))
    if key is not None and key not in ADAPTERS:
        return value
    value = sqlite3.adapt(value, sqlite3.PrepareProtocol, value)
    if value is None or isinstance(value, int | str | float | bytes):
        return value
    try:
        return memoryview(value)
    except TypeError:
        raise ProgrammingError(
            f"Error binding parameter {label}: type '{type(value).__name__}' is not supported"
        ) from None


class _Named(Mapping[str, Any]):
    """Adapts only the values that the statement names; the others may be of any type."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        self._values = values

    def __getitem__(self, name: str) -> Any:
        return _adapted(self._values[name], f":{name}")

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

"""All types, functions and collations together, and their installation in an engine."""

import importlib
from collections.abc import Callable
from functools import cache, partial
from types import MethodDescriptorType
from typing import Any, Final

import apsw

from quorate.sqlbase.values.casts import cast_template
from quorate.sqlbase.values.collations import collation_of, collations, equality_key
from quorate.sqlbase.values.enums import supply_collation
from quorate.sqlbase.values.forms import VALUE_ERRORS, TypedValue, data_error
from quorate.sqlbase.values.parameters import SpelledJson, decoder, encode, type_of
from quorate.sqlbase.values.signatures import IMPLEMENTATIONS, Implementation

__all__ = [
    "SpelledJson",
    "TypedValue",
    "cast_template",
    "collation_of",
    "decoder",
    "encode",
    "equality_key",
    "install",
    "type_of",
]

# Each of them fills the tables when it is imported. Arrays come after the types of their elements.
_MODULES: Final = (
    "integers",
    "floats",
    "decimals",
    "decimal_math",
    "strings",
    "patterns",
    "binary",
    "addresses",
    "intervals",
    "times",
    "time_fields",
    "pictures",
    "session_times",
    "aggregates",
    "statements",
    "percentiles",
    "json_builders",
    "json_paths",
    "json_tests",
    "caseless_texts",
    "namesakes",
    "search_headlines",
    "terms",
    "catalog_types",
    "shortcuts",
    "float_lists",
    "sort_keys",
    "arrays",
)
for _module in _MODULES:
    importlib.import_module(f"{__package__}.{_module}")


def _guarded(given: Callable[..., Any], *, is_strict: bool) -> Callable[..., Any]:
    if isinstance(given, MethodDescriptorType) and not is_strict:  # a wrapper would cost more than the method
        return given

    def call(*arguments: Any) -> Any:
        if is_strict and None in arguments:
            return None
        try:
            return given(*arguments)
        except VALUE_ERRORS as error:
            raise data_error(error) from error

    return call


def _start(kind: Callable[[], Any], methods: list[Callable[..., Any]]) -> tuple[Any, ...]:
    return kind(), *methods


@cache
def _entry_point(given: Implementation) -> Callable[..., Any]:
    if given.role != "aggregate":
        return _guarded(given.function, is_strict=given.is_strict)
    methods = [getattr(given.function, name) for name in ("step", "final", "value", "inverse")]
    return partial(_start, given.function, [_guarded(method, is_strict=given.is_strict) for method in methods])


def install(engine: apsw.Connection) -> None:
    """Add all functions and collations, so that statements and schemas can use them."""
    flags = apsw.SQLITE_DETERMINISTIC | apsw.SQLITE_INNOCUOUS
    for name, given in IMPLEMENTATIONS.items():
        create = engine.create_window_function if given.role == "aggregate" else engine.create_scalar_function
        create(name, _entry_point(given), flags=flags)
    for name, compare in collations().items():
        engine.create_collation(name, compare)
    engine.collation_needed(supply_collation)


def scalar_functions() -> dict[str, Callable[..., Any]]:
    """Return what `install` adds for them, by their names."""
    return {name: _entry_point(given) for name, given in IMPLEMENTATIONS.items() if given.role == "scalar"}

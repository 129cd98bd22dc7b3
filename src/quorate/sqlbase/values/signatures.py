"""The table of functions and operators: their types, and how SQLite computes them. The other modules fill it."""

from collections.abc import Callable
from typing import Any, Final, Literal, NamedTuple, TypeAlias, TypeVar

F = TypeVar("F", bound=Callable[..., Any])
Role: TypeAlias = Literal["scalar", "aggregate", "set"]


class Signature(NamedTuple):
    """One form of a function or operator.

    Besides the names of types there are `any`, and `element` and `array`, which must agree with each other.
    """

    arguments: tuple[str, ...]
    # For a set with several columns, as in "key text, value jsonb".
    result: str
    # SQL with `{0}`, `{1}` or `{all}` for the arguments, and `{types}` for a literal with their types between commas.
    # An aggregate has `{all}` as its only argument, and `{over}` after its call. A set gives a JSON array of its rows.
    template: str
    role: Role
    # Whether the last argument may be repeated or left out.
    is_variadic: bool


class Implementation(NamedTuple):
    """What SQLite calls."""

    # For an aggregate, a class with `step`, `inverse`, `value` and `final`.
    function: Callable[..., Any]
    role: Role
    # Whether a NULL among the arguments gives NULL without a call. An aggregate skips such a row.
    is_strict: bool


SIGNATURES: Final[dict[str, list[Signature]]] = {}
IMPLEMENTATIONS: Final[dict[str, Implementation]] = {}
UNSTORABLE: Final[set[str]] = set()
"""The implementations that are not a part of SQL format 2. Other clients and nodes may lack them."""


def declare(heading: str, template: str, role: Role = "scalar") -> None:
    """Add a form, from a heading such as `ceil ceiling(numeric) -> numeric` or `concat(any...) -> text`."""
    names, _, rest = heading.partition("(")
    arguments, _, result = rest.partition(") -> ")
    types = tuple(arguments.removesuffix("...").replace(",", " ").split())
    for name in names.split():
        SIGNATURES.setdefault(name, []).append(Signature(types, result, template, role, arguments.endswith("...")))


def function(
    *headings: str, role: Role = "scalar", is_strict: bool = True, with_types: bool = False, is_storable: bool = True
) -> Callable[[F], F]:
    """Register a function as `pg_` and its name, which schemas store. `with_types` passes `{types}` first."""

    def register(given: F) -> F:
        name = "pg_" + given.__name__.strip("_").lower()
        assert name not in IMPLEMENTATIONS, f"{name} is defined twice"
        IMPLEMENTATIONS[name] = Implementation(given, role, is_strict)
        if not is_storable:
            UNSTORABLE.add(name)
        for heading in headings:
            declare(heading, f"{name}({'{types}, ' * with_types}{{all}}){'{over}' * (role == 'aggregate')}", role)
        return given

    return register

"""The table of the calls and casts that have a fast form. The modules of the types fill it."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.sql.typed.fast.natives import Native
from quorate.sqlbase.values import SqlType, same


class Application(NamedTuple):
    """A call, or a cast with the name "cast". At least one operand is not constant."""

    name: str
    operands: list[Native]
    types: list[SqlType]
    result: SqlType
    exact: str

    def known(self, place: int, of: Callable[[Any], Any] = same) -> Any:
        """Return a function of an operand if that is a literal or a parameter, and otherwise None."""
        peek = self.operands[place].peek
        return peek and peek(of)


FastRule: TypeAlias = Callable[[Application], Native | None]
RULES: Final[dict[tuple[str, ...], FastRule]] = {}
"""By the name and the types of the operands. For a cast, the type of the result follows."""


def rule(names: str, *type_lists: str) -> Callable[[FastRule], FastRule]:
    """Register a rule for each of some names with each of some lists of types. Spaces separate both."""

    def register(given: FastRule) -> FastRule:
        for name in names.split():
            for types in type_lists:
                RULES[name, *types.split()] = given
        return given

    return register

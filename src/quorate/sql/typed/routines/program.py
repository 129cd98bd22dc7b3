"""The tree of a routine. All names are folded."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

from quorate.sql.typed.routines.fragments import Fragment


class Place(NamedTuple):
    """A variable, or a field of one."""

    name: str
    field: str = ""


@dataclass(slots=True)
class Declaration:
    """A variable. Its type is as it was written."""

    name: str
    type: str
    value: Fragment | None = None
    is_required: bool = False


@dataclass(slots=True)
class Handler:
    """A branch of EXCEPTION, with the beginnings of the codes that it catches. OTHERS has the empty one."""

    codes: list[str]
    body: list[Instruction]


@dataclass(eq=False)
class Block:
    """DECLARE, BEGIN, EXCEPTION and END."""

    declarations: list[Declaration]
    body: list[Instruction]
    handlers: list[Handler] = field(default_factory=list)


@dataclass(slots=True)
class Assignment:
    """`place := value`."""

    place: Place
    value: Fragment


@dataclass(slots=True)
class Branches:
    """IF or CASE. The conditions of CASE find its subject in the variable SUBJECT."""

    branches: list[tuple[Fragment, list[Instruction]]]
    # None for CASE without ELSE.
    otherwise: list[Instruction] | None
    subject: Fragment | None = None


@dataclass(slots=True)
class DynamicSql:
    """EXECUTE and USING."""

    text: Fragment
    parameters: list[Fragment]


@dataclass(slots=True)
class Utility:
    """A statement that takes no variables, such as a definition."""

    text: str


@dataclass(slots=True)
class SqlStatement:
    """A query or a write, and the variables after INTO."""

    source: Fragment | DynamicSql
    into: list[Place] = field(default_factory=list)
    is_strict: bool = False
    may_drop_rows: bool = False


@dataclass(slots=True)
class Numbers:
    """The bounds of FOR."""

    first: Fragment
    last: Fragment
    step: Fragment
    is_reversed: bool


@dataclass(slots=True)
class Elements:
    """The array of FOREACH."""

    array: Fragment


@dataclass(slots=True)
class ForLoop:
    """FOR or FOREACH."""

    places: list[Place]
    source: Numbers | Elements | Fragment | DynamicSql
    body: list[Instruction]


@dataclass(slots=True)
class WhileLoop:
    """WHILE or LOOP."""

    condition: Fragment
    body: list[Instruction]


@dataclass(slots=True)
class Jump:
    """The instruction "exit", "continue" or "return"."""

    kind: str
    value: Fragment | None = None


@dataclass(slots=True)
class Raise:
    """RAISE. Without options and a message, it raises the error that is being handled."""

    level: str
    options: dict[str, Fragment]
    message: list[str | Fragment] = field(default_factory=list)


Instruction: TypeAlias = Block | Assignment | Branches | SqlStatement | Utility | ForLoop | WhileLoop | Jump | Raise

# Variables that no routine can declare without quotes.
SUBJECT = "the subject"
ROW_COUNT = "the row count"

"""The tree of a statement."""

from __future__ import annotations

from dataclasses import dataclass, field
from decimal import Decimal
from typing import Final, TypeAlias

from quorate.sqlbase.values import SqlType

ARRAY_START: Final = "start of the array"
"""The name of the term for a lower bound that a slice has left out."""


@dataclass(slots=True)
class Constant:
    """A literal."""

    value: int | Decimal | str | bytes | None
    # Whether a plus sign stood before it. Then a key does not mean a column of the result.
    has_plus: bool = field(default=False, compare=False)


@dataclass(slots=True)
class Parameter:
    """A placeholder, by its place in `Parser.parameters`."""

    number: int


@dataclass(slots=True)
class Reference:
    """A column. The table may be empty."""

    table: str
    column: str
    # Whether it is a word such as current_user. That is a function, unless a table from SQLite has such a column.
    is_keyword: bool = False
    has_schema: bool = field(default=False, compare=False)
    # See `Constant`.
    has_plus: bool = field(default=False, compare=False)


@dataclass(slots=True)
class Star:
    """All columns, of one table or of all."""

    table: str = ""


@dataclass(slots=True)
class Operation:
    """An operator, or a construct such as "and", "in", "row", "array" or "default"."""

    name: str
    operands: list[Term]


@dataclass(slots=True)
class Quantified:
    """A comparison with ANY or ALL of an array or a subquery."""

    operator: str
    left: Term
    right: Term
    is_all: bool

    @property
    def is_membership(self) -> bool:
        """Whether it means IN or NOT IN."""
        return self.operator == ("<>" if self.is_all else "=")


@dataclass(slots=True)
class SortKey:
    """An item of ORDER BY."""

    term: Term
    is_descending: bool
    has_nulls_first: bool


@dataclass(slots=True)
class Window:
    """What follows OVER."""

    base: str = ""
    partition: list[Term] = field(default_factory=list)
    order: list[SortKey] = field(default_factory=list)
    # Keywords and offsets.
    frame: list[str | Term] = field(default_factory=list)


@dataclass(slots=True)
class FunctionCall:
    """A call."""

    name: str
    arguments: list[Term]
    is_distinct: bool = False
    order: list[SortKey] = field(default_factory=list)
    condition: Term | None = None
    window: Window | None = None
    # Whether it means a function of the application, although one with its name is built in.
    is_foreign: bool = False
    # What stands before the name.
    schema: str = field(default="", compare=False)


@dataclass(slots=True)
class Cast:
    """A conversion. The name is that of a type that is not built in."""

    term: Term
    type: SqlType
    name: str = ""
    is_varchar: bool = False
    # For `name` and "char", which are computed as text.
    announced: SqlType | None = None
    has_schema: bool = field(default=False, compare=False)


@dataclass(slots=True)
class Collate:
    """A term with COLLATE."""

    term: Term
    collation: str


@dataclass(slots=True)
class Case:
    """CASE, with its pairs of WHEN and THEN."""

    subject: Term | None
    branches: list[tuple[Term, Term]]
    otherwise: Term


@dataclass(slots=True)
class Subquery:
    """A query as a term. Its use is "value", "exists" or "array"."""

    query: Query
    use: str = "value"


Term: TypeAlias = (
    Constant | Parameter | Reference | Star | Operation | Quantified | FunctionCall | Cast | Collate | Case | Subquery
)
Items: TypeAlias = list[tuple[Term, str]]
"""The columns of a result, each with its alias or the empty text."""
Assignments: TypeAlias = list[tuple[list[str], Term]]


@dataclass(slots=True)
class FromItem:
    """A table by its name, a subquery, or a function."""

    origin: str | Query | FunctionCall
    schema: str = ""
    alias: str = ""
    column_names: list[str] = field(default_factory=list)
    has_ordinality: bool = False
    # INDEXED BY, as it was written.
    hint: str = ""


@dataclass(slots=True)
class Join:
    """Two sources. The kind is "inner", "left", "right" or "full"."""

    left: FromItem | Join
    right: FromItem | Join
    kind: str = "inner"
    condition: Term | None = None
    using: list[str] = field(default_factory=list)
    is_natural: bool = False
    # A name for the columns of USING, and one for the whole join.
    using_alias: str = ""
    alias: str = ""
    column_names: list[str] = field(default_factory=list)


@dataclass(slots=True)
class Select:
    """SELECT, up to ORDER BY."""

    items: Items
    origin: FromItem | Join | None = None
    is_distinct: bool = False
    distinct_on: list[Term] = field(default_factory=list)
    where: Term | None = None
    group: list[Term] = field(default_factory=list)
    having: Term | None = None
    windows: dict[str, Window] = field(default_factory=dict)


@dataclass(slots=True)
class ValueRows:
    """VALUES."""

    rows: list[list[Term]]


@dataclass(slots=True)
class Compound:
    """Queries with the same operator between them, such as "union all"."""

    operator: str
    parts: list[Query]


@dataclass(slots=True)
class CommonTable:
    """An item of WITH."""

    name: str
    column_names: list[str]
    materialization: str
    query: Query
    may_recurse: bool
    # Whether the compiler has added it, to stand for the stored table of the same name.
    is_copy: bool = False


@dataclass(slots=True)
class Query:
    """Anything that returns rows and changes none."""

    body: Select | ValueRows | Compound
    common: list[CommonTable] = field(default_factory=list)
    order: list[SortKey] = field(default_factory=list)
    limit: Term | None = None
    offset: Term | None = None
    # FOR UPDATE and its relatives, as they were written.
    locking: str = ""
    # Whether its order stood after a parenthesis with its limit. Such an order can also compute with its results.
    has_outer_order: bool = False

    @property
    def is_bare(self) -> bool:
        """Whether it is only its body."""
        return not (self.common or self.order or self.limit or self.offset or self.locking)


@dataclass(slots=True)
class OnConflict:
    """ON CONFLICT. Without assignments it does nothing."""

    keys: list[Term] = field(default_factory=list)
    key_condition: Term | None = None
    constraint: str = ""
    assignments: Assignments = field(default_factory=list)
    where: Term | None = None


@dataclass(slots=True)
class Change:
    """INSERT, UPDATE or DELETE."""

    verb: str
    # As in "or ignore".
    resolution: str
    target: FromItem
    common: list[CommonTable]
    rows: Query | None = None
    overrides_identity: bool = False
    conflicts: list[OnConflict] = field(default_factory=list)
    assignments: Assignments = field(default_factory=list)
    origin: FromItem | Join | None = None
    where: Term | None = None
    returning: Items = field(default_factory=list)
    # An INSERT among the items of its WITH.
    insert: Change | None = None


def fields_of(term: Term) -> list[Term]:
    """Return the fields of a row, or the term itself."""
    return term.operands if isinstance(term, Operation) and term.name == "row" else [term]


def items_of(origin: FromItem | Join | None) -> list[FromItem]:
    """Return the sources of FROM."""
    if isinstance(origin, Join):
        return items_of(origin.left) + items_of(origin.right)
    return [origin] if origin else []


def conjuncts_of(term: Term) -> list[Term]:
    """Return the conditions that must all hold for a term to hold."""
    if isinstance(term, Operation) and (term.name == "and" or (term.name == "or" and len(term.operands) == 1)):
        return [one for operand in term.operands for one in conjuncts_of(operand)]
    return [term]

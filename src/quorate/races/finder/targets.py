"""The recordings of a test, and the targets that `prediction` makes of them. Processes exchange these as data."""

import hashlib
from dataclasses import dataclass, field
from typing import Final, Literal, TypeAlias

import msgspec

from quorate.races.finder.actions import Position, Role
from quorate.races.finder.messages import Message, Scalar
from quorate.races.finder.schema import UserTable
from quorate.races.finder.steps import Step
from quorate.races.finder.witnesses import Operation

Kind: TypeAlias = Literal["race", "crash"]
KINDS: Final[tuple[Kind, ...]] = ("race", "crash")

CACHE: Final = "the cache"
SESSIONS: Final = "django_session"


@dataclass
class Recording:
    """What one action has done."""

    position: Position
    method: str
    route: str
    steps: list[Step] = field(default_factory=list)
    # Whether Django empties the database after its test, and so deletes the rows of the migrations.
    is_flushed: bool = False
    # Whether the search can undo its writes, which needs PostgreSQL.
    can_be_undone: bool = True
    # Why it cannot be searched, or "".
    obstacle: str = ""
    # That of its response, or 0 if it is not known.
    status: int = 0
    # See `Action`.
    message: Message | None = None
    has_cookies: bool = False
    # All with which its client may have signed in, or ""; whether that is more than cookies; and the table of users.
    login: str = ""
    has_token: bool = False
    users: UserTable | None = None
    # Whether it has sent a mail or called a mock.
    has_sent: bool = False
    # The import path of its view, or "".
    view: str = ""
    # The digests of the tables that it has used.
    schemas: set[str] = field(default_factory=set)
    # Those of the rest of the schema that it may depend on, and of each setting.
    surroundings: set[str] = field(default_factory=set)
    settings: dict[str, str] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """Such as "POST /coupons/<int:pk>"."""
        return f"{self.method} {self.route}"


class Borrowed(msgspec.Struct):
    """A request or a job of another test."""

    # It has gaps for values of the request of the target; see `Message.aimed_at`.
    message: Message
    # It must write to this table, as it has in its own test; "" if any outcome will do.
    table: str = ""
    # Where it comes from.
    test: str = ""
    position: Position | None = None
    # If the user of the target is refused, a copy of that user with this role sends it.
    role: Role = {}
    # The tables that either action writes, and the columns that it changes. Two edits through one view have none.
    effects: frozenset[str] = frozenset()
    # In a printed test: which of the other users of the test sends it.
    user: int | None = None


RivalKind: TypeAlias = Literal[
    "another user", "the limit", "a sibling row", "the other order", "another field", "another value"
]


class Made(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    """A rival that no test sends; see `rivals`."""

    kind: RivalKind
    # It must write to this table, as the request itself has.
    table: str
    # The copy of a user or of a sibling gets copies of its rows in these tables.
    copied: list[str] = []
    # The place in the message that names the row, or the two that are exchanged. Without one, its user names a row.
    places: list[str] = []
    # The column by which the row is named.
    key: str = "id"
    # Those in which a sibling is equal to the row.
    columns: list[str] = []
    # Those that the request changes in its row. A sibling that differs in one of them is in another state.
    changed: list[str] = []
    # The place of each field that an edit may have too → a new value, and the present one.
    fields: dict[str, tuple[Scalar, Scalar]] = {}
    # How often the request is repeated to find its limit.
    count_max: int = 0
    # If it is refused when it is repeated, it may name copies of its row of this table, have other texts at these
    # places, or come from other users. For other rivals, `parent` has the named row unless `table` does.
    parent: str = ""
    texts: list[str] = []
    has_users: bool = False


class Target(msgspec.Struct):
    """An action to race against itself, or against an earlier, a borrowed or a made one; or to crash."""

    kind: Kind
    test: str
    position: Position
    name: str = ""
    candidates: set[str] = set()
    earlier: Position | None = None
    borrowed: Borrowed | None = None
    made: Made | None = None
    # Whether its test sends the same route with two logins, and so has the rival "another user" by itself.
    has_two_users: bool = False
    # The name of its rival, unless that is the same request.
    earlier_name: str = ""
    # The tables that get back the content which they had before the earlier action. `CACHE` is emptied.
    rewound: list[str] = []
    is_flushed: bool = False
    # See `Recording`.
    status: int = 0
    # The line and table of each write, in the spelling of `Failure.cause`.
    writes: set[str] = set()
    # For each query of a candidate: its `Step.numbers`.
    numbers: dict[str, tuple[int, ...]] = {}
    # Equal for the races that have the same candidates, and that read and write alike; "" for a crash.
    witness: str = ""
    # The values that make up its witness, each as "place=value".
    traits: list[str] = []
    # For each table that it writes; and under "" for all other subjects.
    operations: dict[str, Operation] = {}
    # See `SeenRequest`; for a pair, of both actions.
    statements: str = ""

    @property
    def settles(self) -> set[str]:
        """Its candidates and its witness."""
        return self.candidates | {self.witness} if self.witness else self.candidates

    def operation_on(self, subject: str) -> Operation:
        """Return its operation for a table or another subject."""
        return self.operations.get(subject.lower()) or self.operations.get("", Operation())

    def join(self, other: "Target") -> None:
        """Add the writes and operations of the second action of a pair."""
        tables = {*self.operations, *other.operations}
        self.operations = {table: self.operation_on(table).joined(other.operation_on(table)) for table in tables}
        self.writes = self.writes | other.writes
        self.earlier_name = other.name
        self.statements = candidate_of(sorted([self.statements, other.statements]))

    def repeats(self, found: "Target") -> bool:
        """Return whether it only tries a further rival for the reads at which a borrowed one has shown a race.

        A rival that changes something else may do other harm, which an accepted finding must not hide.
        """
        if self.borrowed is None or found.borrowed is None:
            return False
        return self.candidates <= found.candidates and self.borrowed.effects <= found.borrowed.effects

    @property
    def is_pair(self) -> bool:
        """Whether it has two different actions."""
        return self.is_of_suite or (self.made is not None and self.made.kind != "the limit")

    @property
    def is_of_suite(self) -> bool:
        """Whether it pairs two actions that the suite itself has."""
        return self.earlier is not None or self.borrowed is not None

    @property
    def title(self) -> str:
        """Its name, or both names in an order that does not depend on the test."""
        return " + ".join(sorted({self.name, self.earlier_name} - {""}))


class SeenRequest(msgspec.Struct):
    """A request that writes, or whose method says that it may."""

    name: str
    candidates: dict[Kind, set[str]]
    has_written: bool
    obstacle: str
    # If it has not written: the `Step.numbers` of its queries, one of which may be a limit that it has reached.
    numbers: dict[str, tuple[int, ...]] = {}
    # That of its double click, or "".
    witness: str = ""
    # A digest of its steps and transactions, without lines and values.
    statements: str = ""
    # The candidate of each rival that is made for it, and why the others cannot be made.
    rivals: dict[RivalKind, str] = {}
    unmade: dict[RivalKind, str] = {}

    def needs(self, kind: Kind) -> set[str]:
        """Return what must be settled to cover it."""
        if kind == "race" and self.witness:
            return self.candidates[kind] | {self.witness}
        return self.candidates[kind]


class RowChange(msgspec.Struct):
    """An update or a delete of a row, by a request or a job; or another use of a row that such a change can disturb."""

    # The action, without candidates.
    target: Target
    message: Message | None
    is_job: bool
    has_cookies: bool
    # "table.column" → the place at which the message has its value.
    keys: dict[str, str]
    table: str
    # Equal for the requests that run the same code.
    name: str
    is_delete: bool = False
    # Those that it assigns; for an insert, those read. Then those that get another value than it has read, with the
    # keys that change in them.
    columns: frozenset[str] = frozenset()
    changed: frozenset[str] = frozenset()
    follows_read: bool = True
    # An "insert" has read the row to which its new row refers. A "fill" has read it for a cache, and an "eviction"
    # changes both the row and a cache.
    use: Literal["change", "insert", "fill", "eviction"] = "change"
    role: Role = {}


class RecordedTest(msgspec.Struct):
    """All that the search needs of one test. xdist sends it to the controller."""

    test: str
    requests: list[SeenRequest] = []
    targets: list[Target] = []
    changes: list[RowChange] = []
    # The pairs that it predicts, but that cannot be searched in it, each with the reason.
    blocked: list[tuple[Target, str]] = []
    # Those that its actions were the first to import.
    modules: list[str] = []
    # The absolute path of its file.
    file: str = ""
    # Of its routes, views, statements, transactions and tables. It has no line numbers, and no values: fixtures may
    # draw those at random.
    digest: str = ""
    # Of `Recording.surroundings`.
    surroundings: str = ""
    # For each setting, of its values in all actions.
    settings: dict[str, str] = {}


def candidate_of(*parts: object) -> str:
    """Return a short name that is equal for equal parts, also in another process."""
    return hashlib.blake2b(repr(parts).encode(), digest_size=8).hexdigest()

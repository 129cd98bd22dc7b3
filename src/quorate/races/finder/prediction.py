"""Predicts from the recordings of one test where its actions can race, or be cut in two by a crash.

A *candidate* is such a place: a read, a write of another action that can make it stale, and a write that follows it.
It is known by the lines of those steps and by the locks around them, and not by a route or a row. So the many requests
that run the same code have the same candidates. A *target* is one action, or two of the same test, whose search would
settle some candidates. A request without candidates needs no search. Targets with the same candidates are different
*witnesses* if they read or write other values, and each witness gets a search; see `witnesses`.

Here only actions of one test are paired, because only those share rows. `borrowing` pairs those of different tests.

Source: Warszawski and Bailis, "ACIDRain: Concurrency-Related Attacks on Database-Backed Web Applications", 2017.
"""

import functools
import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, Literal, TypeAlias

import msgspec

from quorate.races.finder.actions import JOBS, TASK, Position
from quorate.races.finder.messages import Message
from quorate.races.finder.steps import ANY_TABLE, Rows, Step, comparable
from quorate.races.finder.witnesses import Operation, changed_columns, numbers_of, values_of

Kind: TypeAlias = Literal["race", "crash"]
KINDS: Final[tuple[Kind, ...]] = ("race", "crash")

CACHE: Final = "the cache"
SESSIONS: Final = "django_session"
# Most requests use these on the side. They are searched once for each line, and are no reason for a pair.
_INCIDENTAL: Final = (CACHE, SESSIONS)
_READING_METHODS: Final = ("GET", "HEAD", "OPTIONS")
_CLIENT_ERRORS: Final = range(400, 500)
# An action is paired with this many earlier ones, so that a long test does not take quadratic time.
_PARTNER_COUNT_MAX: Final = 8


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
    # Whether it has sent a mail or called a mock.
    has_sent: bool = False
    # The import path of its view, or "".
    view: str = ""
    # The digests of the tables that it has used.
    schemas: set[str] = field(default_factory=set)
    # Those of the settings, and of the rest of the schema that it may depend on.
    surroundings: set[str] = field(default_factory=set)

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


class Target(msgspec.Struct):
    """An action to race against itself, against an earlier one or against a borrowed one; or to crash."""

    kind: Kind
    test: str
    position: Position
    name: str = ""
    candidates: set[str] = set()
    earlier: Position | None = None
    borrowed: Borrowed | None = None
    # The name of the earlier or borrowed action.
    earlier_name: str = ""
    # The tables that get back the content which they had before the earlier action.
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
        """Return whether it only tries a further rival for the reads at which a borrowed one has shown a race."""
        return self.borrowed is not None and self.candidates <= found.candidates

    @property
    def is_pair(self) -> bool:
        """Whether it has two different actions."""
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

    def needs(self, kind: Kind) -> set[str]:
        """Return what must be settled to cover it."""
        if kind == "race" and self.witness:
            return self.candidates[kind] | {self.witness}
        return self.candidates[kind]


class RowChange(msgspec.Struct):
    """An update or a delete of a row, by a request or a job."""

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
    is_delete: bool
    # Those that it assigns, and those of them that get another value than it has read.
    columns: frozenset[str]
    changed: frozenset[str]
    follows_read: bool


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


def candidate_of(*parts: object) -> str:
    """Return a short name that is equal for equal parts, also in another process."""
    return hashlib.blake2b(repr(parts).encode(), digest_size=8).hexdigest()


class _Analysis:
    """The steps of a recording that another action can meet."""

    def __init__(self, recording: Recording) -> None:
        self.recording = recording
        self.steps = recording.steps
        self.writes = [(index, step, step.write) for index, step in enumerate(self.steps) if step.write]
        self.tables = {rows.table for _, _, rows in self.writes} - {*_INCIDENTAL}
        self.has_written = any(rows.table != CACHE for _, _, rows in self.writes)
        self.may_write = self.has_written or recording.method not in _READING_METHODS
        # Table and id of each row that it has inserted.
        self.new_rows: set[tuple[str, str]] = set()
        # No other request knows a new row yet, so a later read of it cannot be stale.
        self.reads: list[tuple[int, Step, Rows]] = []
        for index, step in enumerate(self.steps):
            self.reads += [(index, step, rows) for rows in step.reads if not self.has_created(rows)]
            if step.verb == "insert" and step.write:
                ids = step.write.equal.get("id", [step.new_id])
                self.new_rows.update((step.write.table, new_id) for new_id in ids)
        self.candidates: dict[Kind, set[str]] = {kind: set() for kind in KINDS}
        self.witness = ""
        # Sessions and caches have other content in each test.
        self.own_steps = [step for step in self.steps if not _is_incidental(step)]

    def has_created(self, rows: Rows) -> bool:
        """Return whether some rows are chosen by the id of a new row. The column `order_id` refers to `shop_order`."""
        for column, values in rows.equal.items():
            owner = rows.table if column == "id" else column.removesuffix("_id")
            if column == "id" or column.endswith("_id"):
                known = {new_id for table, new_id in self.new_rows if table.endswith(owner.replace("_", ""))}
                known |= {new_id for table, new_id in self.new_rows if table == owner}
                if values <= known:
                    return True
        return False

    def guards(self, read_index: int, write_index: int) -> tuple[object, ...]:
        """Return what may protect a read up to a write. One view may lock before it calls code that others share."""
        read = self.steps[read_index]
        locks = {
            step.name
            for step in self.steps[:read_index]
            if step.is_opaque
            or step.verb == "cache.add"
            or (step.verb != "select" and step.transaction == read.transaction)
        }
        return sorted(locks), read.transaction == self.steps[write_index].transaction

    @property
    def is_unseen(self) -> bool:
        """Whether it may use a driver or a store that has no hook. Otherwise it has steps, or was refused at once."""
        return not self.steps and self.recording.status not in _CLIENT_ERRORS

    def opaque_name(self, step: Step) -> tuple[str, str]:
        """One line may start different code for each route, and no step of the recording would show that."""
        return step.name, self.recording.name if step.is_deferred else ""

    def target(self, kind: Kind, test: str) -> Target:
        """Return it as a target without candidates."""
        recording = self.recording
        target = Target(kind, test, recording.position, recording.name, is_flushed=recording.is_flushed)
        target.writes = {f"{step.line} {[rows.table]}" for _, step, rows in self.writes}
        target.status = recording.status
        target.statements = self.statements
        target.operations = self._operations
        return target

    @functools.cached_property
    def statements(self) -> str:
        """See `SeenRequest`."""
        return candidate_of([step.form for step in self.steps], _transaction_numbers(self.steps))

    @property
    def is_one_atomic_change(self) -> bool:
        """Whether it only meets its double click in one update or delete, for which PostgreSQL makes that wait."""
        if len(self.writes) != 1 or any(step.is_opaque for step in self.steps):
            return False
        _, change, _ = self.writes[0]
        readers = [step for _, step, rows in self.reads if self.rival_of(rows)]
        return change.is_read_committed and len(change.reads) == 1 and all(step is change for step in readers)

    @functools.cached_property
    def _operations(self) -> dict[str, Operation]:
        found: dict[str, Operation] = {}
        for index, step, rows in self.writes:
            if rows.table not in _INCIDENTAL:
                first = found.get(rows.table, Operation(step.functions))
                found[rows.table] = Operation(first.functions, first.columns | changed_columns(self.steps, index))
        others = (Operation(step.functions) for step in self.steps if step.functions)
        return {"": next(iter(found.values()), None) or next(others, Operation()), **found}

    @functools.cached_property
    def numbers(self) -> list[list[str]]:
        """The numbers that it reads and writes."""
        return numbers_of(self.own_steps)

    def rival_of(self, rows: Rows) -> Step | None:
        """Return its first write that can change some rows."""
        return next((step for _, step, written in self.writes if written.may_change(rows)), None)

    def conflicts_with(self, other: "_Analysis") -> Iterator[tuple[int, Step]]:
        """Yield the place of each of its steps that conflicts with one of another action, with that other step."""
        for index, _, rows in self.reads:
            if rows.table not in _INCIDENTAL and (rival := other.rival_of(rows)):
                yield index, rival
        for index, _, written in self.writes:
            readers = (step for _, step, rows in other.reads if written.may_change(rows))
            if written.table not in _INCIDENTAL and (reader := next(readers, None)):
                yield index, reader


def _is_incidental(step: Step) -> bool:
    return any(rows.table in _INCIDENTAL for rows in [*step.reads, step.write] if rows)


def predict(test: str, recordings: Sequence[Recording]) -> RecordedTest:
    """Return the requests of a test with their candidates, and its targets."""
    recorded = RecordedTest(test, digest=candidate_of(*map(_summary_of, recordings)))
    recorded.surroundings = candidate_of([sorted(recording.surroundings) for recording in recordings])
    analyses = [_Analysis(recording) for recording in recordings]
    analyses = [analysis for analysis in analyses if analysis.may_write]
    for index, analysis in enumerate(analyses):
        if analysis.recording.method not in JOBS:
            target = _add_target(recorded, "race", analysis, _own_candidates(analysis, analyses[index + 1 :]))
            target.numbers = {step.name: step.numbers for _, step, rows in analysis.reads if analysis.rival_of(rows)}
            if _depends_on_rows(analysis) and target.candidates:
                target.witness, target.traits = _witness_of(analysis)
                analysis.witness = target.witness
            _add_target(recorded, "crash", analysis, _crash_candidates(analysis))
        # Of equal pairs the first is kept. For a refused request, the nearest partner is the last one let through.
        for earlier in reversed(analyses[max(0, index - _PARTNER_COUNT_MAX) : index]):
            _add_pairs(recorded, earlier, analysis)
    for analysis in analyses:
        recording = analysis.recording
        if recording.method not in JOBS:
            request = SeenRequest(recording.name, analysis.candidates, analysis.has_written, recording.obstacle)
            request.witness = analysis.witness
            request.statements = analysis.statements
            if not analysis.tables:
                request.numbers = {step.name: step.numbers for step in analysis.steps if step.numbers}
            recorded.requests.append(request)
        recorded.changes += _row_changes(test, analysis)
    return recorded


def _summary_of(recording: Recording) -> tuple[object, ...]:
    """Return what an action does in each run of the same code."""
    steps = [(step.verb, step.text) for step in recording.steps], _transaction_numbers(recording.steps)
    return recording.name, recording.view, recording.status, steps, sorted(recording.schemas)


def _transaction_numbers(steps: Sequence[Step]) -> list[int]:
    numbers: dict[object, int] = {}
    return [numbers.setdefault(step.transaction, len(numbers)) for step in steps]


def _depends_on_rows(analysis: _Analysis) -> bool:
    """Return whether an action has candidates apart from those of its session and its caches."""
    stale = [rows for _, _, rows in analysis.reads if rows.table not in _INCIDENTAL and analysis.rival_of(rows)]
    return bool(stale) or any(step.is_opaque for step in analysis.steps)


def _witness_of(analysis: _Analysis) -> tuple[str, list[str]]:
    """Return it with its traits. Only the steps up to the last effect count. Later ones build the response."""
    steps = analysis.own_steps
    end = max((index for index, step in enumerate(steps, 1) if step.write or step.is_opaque), default=0)
    values = values_of(steps[:end])
    return candidate_of("witness", [step.name for step in steps[:end]], values), _traits_of(values)


def _traits_of(values: Sequence[Sequence[str]]) -> list[str]:
    return [
        f"{index}:{text}" if "=" in text else f"{index}:={text}" for index, own in enumerate(values) for text in own
    ]


def _row_changes(test: str, analysis: _Analysis) -> Iterator[RowChange]:
    """Yield the last update or delete in each table.

    If the request names a row that it changes, its deletes in other tables do not count. They are mostly cascades.
    """
    recording = analysis.recording
    if recording.obstacle:
        return
    is_job = recording.method in JOBS
    reads = [rows for _, _, rows in analysis.reads if rows.table not in _INCIDENTAL]
    keys = {} if is_job or recording.message is None else _keys_in(recording.message, reads)
    last_writes = {
        rows.table: (index, step, rows)
        for index, step, rows in analysis.writes
        if step.verb in ("update", "delete") and rows.table not in _INCIDENTAL
    }
    named_tables = {key.partition(".")[0] for key in keys}.intersection(last_writes)
    for table, (index, step, written) in last_writes.items():
        if named_tables and table not in named_tables and step.verb == "delete":
            continue
        places = [place for place, _, rows in analysis.reads if place < index and rows.table == table]
        yield RowChange(
            analysis.target("race", test),
            recording.message,
            is_job,
            recording.has_cookies,
            keys,
            table,
            name=candidate_of(step.name, places and analysis.guards(places[-1], index)),
            is_delete=step.verb == "delete",
            columns=written.columns or frozenset(),
            changed=changed_columns(analysis.steps, index),
            follows_read=bool(places),
        )


def _keys_in(message: Message, reads: list[Rows]) -> dict[str, str]:
    """Return `RowChange.keys`.

    Two places may have the same value, as in /shops/1/orders/1; the first is read first. Among fields, one whose name
    ends like the column comes first, because an amount may well be equal to an id.
    """
    values = {place: comparable(value) for place, value in message.values().items()}
    keys: dict[str, str] = {}
    for rows in reads:
        for column, wanted in rows.equal.items():
            places = [place for place, value in values.items() if wanted == {value}]
            in_path = [place for place in places if place.startswith("path.")]
            named = [place for place in places if place.lower().endswith((column, "pk"))]
            if places := in_path + named or places:
                unused = [place for place in places if place not in keys.values()]
                keys.setdefault(f"{rows.table}.{column}", unused[0] if unused else places[-1])
    return keys


def _add_target(
    recorded: RecordedTest, kind: Kind, analysis: _Analysis, candidates: set[str], earlier: _Analysis | None = None
) -> Target:
    """Give some actions candidates. The target is kept unless it has an obstacle, or repeats a pair."""
    target = analysis.target(kind, recorded.test)
    target.candidates = candidates
    members = [analysis]
    if earlier is not None:
        members.append(earlier)
        target.earlier = earlier.recording.position
        target.join(earlier.target(kind, recorded.test))
        target.witness = candidate_of("witness", sorted(candidates), sorted([earlier.numbers, analysis.numbers]))
        target.traits = _traits_of([*earlier.numbers, *analysis.numbers])
    for member in members:
        member.candidates[kind] |= candidates
    is_repetition = bool(earlier and candidates) and any(candidates == other.candidates for other in recorded.targets)
    obstacle = next((member.recording.obstacle for member in members if member.recording.obstacle), "")
    if candidates and not is_repetition and not obstacle:
        recorded.targets.append(target)
    elif candidates and not is_repetition and earlier is not None:
        recorded.blocked.append((target, obstacle))
    return target


def _own_candidates(analysis: _Analysis, following: Sequence[_Analysis]) -> set[str]:
    """Return the candidates of a request against itself, as after a double click."""
    name = analysis.recording.name
    if analysis.is_unseen:
        return {candidate_of("unseen", name)}
    if analysis.is_one_atomic_change:
        return set()
    found = {
        candidate_of("opaque", analysis.opaque_name(step), analysis.guards(index, index))
        for index, step in enumerate(analysis.steps)
        if step.is_opaque
    }
    for index, read, rows in analysis.reads:
        if rival := analysis.rival_of(rows):
            found.add(candidate_of("stale", read.name, rival.name, analysis.guards(index, index)))
            for later_index, later, written in analysis.writes:
                if later_index <= index or written.table in _INCIDENTAL or rows.table == CACHE:
                    continue
                # All views use a session through the same lines, so only the write tells what depends on it.
                cause = (SESSIONS,) if rows.table == SESSIONS else (read.name, rival.name)
                found.add(candidate_of(*cause, later.name, analysis.guards(index, later_index)))
    changes_only_session = analysis.has_written and not analysis.tables
    if found and changes_only_session and analysis.recording.has_sent:  # no write tells what depends on the session
        found.add(candidate_of(SESSIONS, name))
    # Only the last request that a limit lets through can break that limit.
    successor = next((other for other in following if other.recording.name == name), None)
    if found and successor is not None and len(successor.writes) < len(analysis.writes):
        found.add(candidate_of("last", name, [step.name for step in successor.steps[-1:]]))
    return found


def _crash_candidates(analysis: _Analysis) -> set[str]:
    """A crash can cut a request only between two commits or calls. Return one candidate for each such gap."""
    if analysis.is_unseen:
        return {candidate_of("crash unseen", analysis.recording.name)}
    firsts: dict[object, str] = {}
    for step in analysis.steps:
        if step.write.table not in _INCIDENTAL if step.write else step.is_opaque:
            firsts.setdefault(step.transaction, step.name)
    names = list(firsts.values())
    found = {candidate_of("crash", *pair) for pair in pairwise(names)}
    # A task, or a callback of `on_commit`, may have several commits of its own.
    hidden = [step for step in analysis.steps if step.is_opaque and not step.write]
    return found | {candidate_of("crash", analysis.opaque_name(step)) for step in hidden}


def _add_pairs(recorded: RecordedTest, earlier: _Analysis, later: _Analysis) -> None:
    """Add the targets of two actions.

    Both usually run on the rows that the earlier one has found, since its effect may hide the race. That is
    impossible if the later one uses a row that the earlier one has created. But an insert can be repeated, and then
    the later action has something to work on, as a checkout has with a second item. So both also run on its result.
    """
    if earlier.recording.method in JOBS and later.recording.method in JOBS:
        return
    candidates = {*_windows(earlier, later), *_windows(later, earlier), *_task_windows(earlier, later)}
    is_dependent = any(earlier.has_created(rows) for step in later.steps for rows in [*step.reads, step.write] if rows)
    can_rewind = earlier.recording.can_be_undone and not is_dependent
    if earlier.recording.can_be_undone:
        # A refused request may read the new row only to tell why, as when a used code refers to its first user.
        before = {*(candidates if can_rewind else ()), *_refusal_windows(earlier, later)}
        target = _add_target(recorded, "race", later, before, earlier)
        target.rewound = sorted(earlier.tables - {ANY_TABLE})
    inserts = [rows for _, step, rows in earlier.writes if step.verb == "insert"]
    is_repeatable = any(rows.may_change(read) for rows in inserts for _, _, read in later.reads)
    if not can_rewind or (is_repeatable and later.tables and earlier.recording.name != later.recording.name):
        _add_target(recorded, "race", later, {candidate_of("after", name) for name in candidates}, earlier)


def _windows(interrupted: _Analysis, other: _Analysis) -> Iterator[str]:
    """Yield a candidate for each write that follows a step on which the other action can have an effect."""
    conflicts = sorted(interrupted.conflicts_with(other), key=lambda conflict: conflict[0])
    if not conflicts or not other.tables:
        return
    first_index, rival = conflicts[0]
    for index in {index for index, _ in conflicts if index > first_index and interrupted.steps[index].write}:
        rival_index = next(place for place, step in enumerate(other.steps) if step is rival)
        guards = (interrupted.guards(first_index, index), other.guards(rival_index, rival_index))
        yield candidate_of("pair", interrupted.steps[index].name, rival.name, guards)


def _task_windows(earlier: _Analysis, later: _Analysis) -> Iterator[str]:
    """Yield a candidate for a task that may do anything. It has not run, because the suite has no worker."""
    for task, request in ((earlier, later), (later, earlier)):
        if task.recording.method == TASK and not task.steps and request.tables:
            yield candidate_of("task", task.recording.name, [step.name for _, step, _ in request.writes])


def _refusal_windows(earlier: _Analysis, later: _Analysis) -> Iterator[str]:
    """Yield a candidate if the earlier action may have stopped the later one, as a payment stops a cancellation."""
    if not later.tables or later.recording.status in _CLIENT_ERRORS:
        for _, read, rows in reversed(later.reads):
            if rows.table not in _INCIDENTAL and (rival := earlier.rival_of(rows)):
                yield candidate_of("refused", later.recording.name, read.name, rival.name)
                return

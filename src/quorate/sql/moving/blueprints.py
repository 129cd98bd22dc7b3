"""A schema on its way from one system to the other. Both take the same definitions, so trying them shows what fails."""

from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

from quorate.kernel.errors import UsageError
from quorate.sql.moving.drift import PrintedSchema, describe_drift, owners_with_more
from quorate.sql.moving.server import in_their_spelling
from quorate.sql.typed.routines.sources import SWITCHES
from quorate.sql.typed.schema.identities import ids_name
from quorate.sql.typed.schema.resolution import column_in
from quorate.sql.typed.sequences import Run, SequenceRow, new_sequence
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.syntax.schema_model import ColumnDefinition, TableDefinition
from quorate.sqlbase.syntax.schema_texts import shortened

PROGRESS_TABLE: Final = "quorate_import"
# Migrations write these tables themselves, so their rows are not a sign that a database is in use.
_OF_MIGRATIONS: Final = (
    "django_migrations",
    "django_content_type",
    "auth_permission",
    "django_site",
    "alembic_version",
)


class MoveReport(Protocol):
    """Where a copy reports to."""

    def note(self, text: str) -> None:
        """Show a line."""

    def progress(self, what: str, done_count: int, estimated_count: int) -> None:
        """Show how many rows of a table are done."""


class Definition(NamedTuple):
    """A statement, which is not needed if the target already has its owner."""

    owner: str
    what: str
    text: str


@dataclass
class Blueprint:
    """One schema. The tables have only their columns and their primary key."""

    tables: dict[str, TableDefinition] = field(default_factory=dict)
    before_tables: list[Definition] = field(default_factory=list)
    after_tables: list[Definition] = field(default_factory=list)
    sequences: dict[str, SequenceRow] = field(default_factory=dict)
    # A table and a column → the sequence that gives its values.
    counters: dict[tuple[str, str], SequenceRow] = field(default_factory=dict)
    # The materialized views that have rows. As with pg_dump, the target computes those again.
    populated: list[str] = field(default_factory=list)
    # What has no definition that the other system could try.
    losses: list[str] = field(default_factory=list)
    # What the other system has only in a similar form.
    notes: list[str] = field(default_factory=list)

    @property
    def names(self) -> set[str]:
        """All that it defines."""
        return {*self.tables, *(one.owner for one in (*self.before_tables, *self.after_tables))}

    def sequence_name(self, table: str, column: str) -> str:
        """Return the name of one of `counters`."""
        definition = self.tables[table]
        return self.counters[table, column].name or ids_name(definition, column_in(definition, column))

    def add_named(self, kind: str, name: str, rest: str = "") -> None:
        """Add an extension, a type, a collation, a sequence or a view."""
        definitions = self.after_tables if kind.endswith("view") else self.before_tables
        definitions.append(Definition(name, f"{kind} {name}", f"CREATE {kind.upper()} {quoted(name)} {rest}"))

    def add_materialized(self, name: str, rest: str, *, is_populated: bool) -> None:
        """Add a materialized view."""
        self.add_named("materialized view", name, f"{rest} WITH NO DATA")
        if is_populated:
            self.populated.append(name)

    def refresh_views(self, attempt: Callable[[str], str], report: MoveReport) -> None:
        """Fill the materialized views of the target. All are emptied first, so that none reads old rows of another."""
        statements = {name: f"REFRESH MATERIALIZED VIEW {quoted(name)}" for name in self.populated}
        waiting = [name for name, text in statements.items() if not attempt(f"{text} WITH NO DATA")]
        while waiting:
            reasons = {name: attempt(statements[name]) for name in waiting}
            if all(reasons.values()):
                raise UsageError(f"cannot refresh the materialized view {waiting[0]}: {reasons[waiting[0]]}")
            for name in (one for one in waiting if not reasons[one]):
                report.note(f"{name}: refreshed from the copied rows")
            waiting = [name for name in waiting if reasons[name]]

    def add_enum(self, name: str, labels: Iterable[str]) -> None:
        """Add an enum type."""
        self.add_named("type", name, f"AS ENUM ({', '.join(map(literal, labels))})")

    def add_sequence(self, row: SequenceRow) -> None:
        """Add a sequence that is not a part of a column."""
        self.sequences[row.name] = row
        self.add_named("sequence", row.name, f"AS {row.type} {sequence_options(row)}")

    def add_ownership(self, sequence: str, table: str, column: str) -> None:
        """Add OWNED BY, on which `pg_get_serial_sequence`, TRUNCATE and DROP rely."""
        statement = f"ALTER SEQUENCE {quoted(sequence)} OWNED BY {quoted(table)}.{quoted(column)}"
        self.after_tables.append(Definition(table, f"own sequence of column {column} of {table}", statement))

    def add_serial_options(self, table: str, column: str, options: str) -> None:
        """Add ALTER SEQUENCE for a serial column. The target chooses the name of its sequence."""
        sequence = f"pg_get_serial_sequence({literal(quoted(table))}, {literal(column)})"
        statement = "DO " + literal(f"BEGIN EXECUTE 'ALTER SEQUENCE ' || {sequence} || ' {options}'; END")
        self.after_tables.append(Definition(table, f"own sequence of column {column} of {table}", statement))

    def add_constraint(self, table: str, name: str, text: str, zone: str = "") -> None:
        """Add a constraint other than the primary key."""
        statement = f"ALTER TABLE {quoted(table)} ADD CONSTRAINT {quoted(name)} {text}"
        self.after_tables.append(Definition(table, f"constraint {name} of {table}", zoned(statement, zone)))

    def add_function(self, name: str, text: str, comment: str | None) -> None:
        """Add a function."""
        self.after_tables.append(Definition(f"{name}()", f"function {name}", text))
        self.add_comment(f"{name}()", f"FUNCTION {quoted(name)}", comment)

    def add_trigger(self, table: str, name: str, text: str, state: str, comment: str | None) -> None:
        """Add a trigger. django-pgtrigger recognizes its own by their comments."""
        self.after_tables.append(Definition(table, f"trigger {name} of {table}", text))
        self.add_comment(table, f"TRIGGER {quoted(name)} ON {quoted(table)}", comment)
        if state != "O":
            switch = next(one for one, own in SWITCHES.items() if own == state)
            statement = f"ALTER TABLE {quoted(table)} {switch} {quoted(name)}"
            self.after_tables.append(Definition(table, f"state of trigger {name} of {table}", statement))

    def add_comment(self, owner: str, what: str, text: str | None) -> None:
        """Add COMMENT ON, if there is a text."""
        if text:
            self.after_tables.append(Definition(owner, f"comment on {what}", f"COMMENT ON {what} IS {literal(text)}"))

    def add_table(self, table: TableDefinition) -> None:
        """Add a table with its comments."""
        self.tables[table.name] = table
        self.add_comments("TABLE", table)

    def add_comments(self, kind: str, table: TableDefinition) -> None:
        """Add the comments of a table or view and of its columns."""
        comments = {f"COLUMN {quoted(table.name)}.{quoted(one.name)}": one.comment for one in table.columns}
        for what, text in {f"{kind} {quoted(table.name)}": table.comment, **comments}.items():
            self.add_comment(table.name, what, text)

    def positions_in(self, target: "Blueprint") -> Iterator[tuple[tuple[str, str] | None, SequenceRow]]:
        """Yield the sequences of the target with the positions that they have here, each after its column if any."""
        names = sorted(self.sequences.keys() & target.sequences.keys())
        columns = sorted(self.counters.keys() & target.counters.keys())
        found: list[tuple[tuple[str, str] | None, SequenceRow]] = [(None, self.sequences[name]) for name in names]
        found += [(one, self.counters[one]._replace(name=target.counters[one].name)) for one in columns]
        # One sequence of the target may stand for several. The furthest position comes last, and so remains.
        yield from sorted(found, key=lambda pair: _progress(pair[1]))


def _progress(row: SequenceRow) -> tuple[int, bool]:
    distance = row.last if row.increment > 0 else -row.last
    return distance, bool(row.is_called)


def sequence_options(row: SequenceRow) -> str:
    """Return the options of CREATE SEQUENCE, without the type."""
    bounds = f"MINVALUE {row.lowest} MAXVALUE {row.highest}"
    return f"START WITH {row.start} INCREMENT BY {row.increment} {bounds}" + " CYCLE" * row.cycles


def zoned(statement: str, zone: str) -> str:
    """Make PostgreSQL read the times in a definition in a zone, which is given as SQL, or empty for UTC."""
    if not zone:
        return statement
    return "DO " + literal(f"BEGIN SET TimeZone = {zone}; {in_their_spelling(statement)}; SET TimeZone = UTC; END")


def fits_serial(row: SequenceRow) -> bool:
    """Return whether a sequence has the options that a serial column gives it."""
    return sequence_options(row) == sequence_options(new_sequence(row.name, f"AS {row.type}"))


def _clauses(column: ColumnDefinition) -> dict[str, str]:
    options = column.identity_options and f"({column.identity_options})"
    clauses = {
        "collation": column.collation and f"COLLATE {quoted(column.collation)}",
        "default": column.default and f"DEFAULT ({column.default})",
        "expression": column.generated and f"GENERATED ALWAYS AS ({column.generated}) STORED",
        "identity": f"GENERATED {column.identity} AS IDENTITY {options}" * (column.identity not in {"", "serial"}),
    }
    return {f"{what} of column {column.name}": text for what, text in clauses.items() if text}


def _table_text(table: TableDefinition, left_out: Container[str] = ()) -> str:
    items = []
    for column in table.columns:
        kind = quoted(column.enum) + "[]" * column.type.is_array if column.enum else str(column.type)
        kind = kind.replace("text", "varchar") if column.is_varchar else kind
        words = [quoted(column.name), kind.replace("int", "serial") if column.identity == "serial" else kind]
        words += [text for what, text in _clauses(column).items() if what not in left_out]
        items.append(" ".join(words) + " NOT NULL" * (not column.is_nullable))
    items += [f"CONSTRAINT {quoted(one.name)} {one.source}" for one in table.constraints if one.kind not in left_out]
    return f"CREATE TABLE {quoted(table.name)} ({', '.join(items)})"


def _tables_without_place(source: Blueprint, target: Blueprint) -> Iterator[str]:
    for name in sorted((source.tables.keys() & target.names) - target.tables.keys()):
        yield f"table {name}: {name} is not a table in the target"


def _long_names(source: Blueprint, target: Blueprint) -> Iterator[str]:
    """Rows and positions find their place by name, and PostgreSQL shortens a long one."""
    given = {*source.tables, *source.sequences}
    for name in sorted(given | target.names):
        short = shortened(name)
        if short != name and (name in given or short in given):
            yield f"the content of {name}: PostgreSQL keeps only 63 bytes of a name; rename it"


class SchemaBuilder:
    """Creates what the target lacks, in its open transaction, and collects what stands in the way of a copy."""

    def __init__(self, source: Blueprint, target: Blueprint, attempt: Callable[[str], str]) -> None:
        """`attempt` runs a statement. If that fails, it has no effect, and the result is the reason."""
        self._source, self._existing, self._attempt = source, target.names, attempt
        for table, column in source.counters.keys() & target.counters.keys():
            self._existing.add(target.sequence_name(table, column))
        self.losses = [*source.losses, *_tables_without_place(source, target), *_long_names(source, target)]
        # Django makes a second index for LIKE, which we do not need.
        named = {one.what for one in target.after_tables}
        others = (one for one in source.after_tables if one.what not in named and not one.what.endswith("_like"))
        self._unmatched = [one for one in others if one.owner in target.tables]
        self._drift: list[str] = []
        self._owners_with_more: set[str] = set()
        self._apps: list[str] = []
        self._skipped_migrations: list[str] = []
        # With these the copy is whole, but some queries give other answers.
        self.differences: list[str] = []
        # The user has to remove these.
        self.obstacles: list[str] = []

    def create_tables(self, name_sequence: Callable[[str, str, str], None]) -> None:
        """Create the tables and what they need. The function takes a table, a column and a name for its sequence."""
        self.define(self._source.before_tables)
        for table in self._source.tables.values():
            if table.name not in self._existing and self._attempt(_table_text(table)):
                self._create_in_part(table)
            # The sequence of a renamed table has its first name, by which defaults and programs find it.
            for column in table.columns:
                is_new = column.identity and table.name not in self._existing
                if is_new and (table.name, column.name) in self._source.counters:
                    name_sequence(table.name, column.name, self._source.sequence_name(table.name, column.name))

    def _create_in_part(self, table: TableDefinition) -> None:
        parts = [*(one.kind for one in table.constraints), *(what for one in table.columns for what in _clauses(one))]
        left_out = set(parts)
        for part in ["", *parts]:
            if not (reason := self._attempt(_table_text(table, left_out - {part}))):
                left_out.discard(part)
                self._attempt(f"DROP TABLE {quoted(table.name)}")
            elif part:
                self.losses.append(f"{part} of {table.name}: {reason}")
            else:
                self.losses.append(f"table {table.name}: {reason}")
                self._existing.add(table.name)
                return
        self._attempt(_table_text(table, left_out))

    def define(self, definitions: list[Definition]) -> list[str]:
        """Return the statements that have run. One may need a later one, so those that fail get further rounds."""
        waiting, done = [one for one in definitions if one.owner not in self._existing], list[str]()
        while True:
            failed = {one: reason for one in waiting if (reason := self._attempt(one.text))}
            done += [one.text for one in waiting if one not in failed]
            if len(failed) == len(waiting):
                self.losses += [f"{one.what}: {reason}" for one, reason in failed.items()]
                return done
            waiting = list(failed)

    def shared_columns(self, target: TableDefinition) -> list[tuple[ColumnDefinition, ColumnDefinition]]:
        """Return the columns of a table whose values are copied, as the source and the target have them."""
        given = {one.name: one for one in self._source.tables[target.name].columns}
        pairs = []
        for column in target.columns:
            if column.name in given:
                pairs.append((given.pop(column.name), column))
            elif not (column.is_nullable or column.default or column.identity or column.generated):
                self.obstacles.append(
                    f"column {column.name} of {target.name} needs a value, but only the target has it"
                )
        self.losses += [f"column {name} of {target.name}: the target's table lacks it" for name in given]
        self.losses += [
            f"column {new.name} of {target.name}: the target computes it"
            for old, new in pairs
            if new.generated and not old.generated
        ]
        return [(old, new) for old, new in pairs if not new.generated]

    def check_unused(self, filled: Iterable[str]) -> None:
        """Note that the copy would remove the rows of some tables."""
        if names := [name for name in filled if name not in _OF_MIGRATIONS]:
            self.obstacles.append(f"the target has rows in {', '.join(names)}; give --replace to overwrite them")

    def compare_definitions(self, source: PrintedSchema, target: PrintedSchema) -> None:
        """Note what the target defines differently, once it has all tables."""
        self._drift = list(describe_drift(source, target, self._existing))
        self._owners_with_more = owners_with_more(source, target) & self._existing

    def check_migrations(self, source: Run, target: Run) -> None:
        """Note migrations that only one side has had. The copied history would not describe the target's tables."""
        for table, name in {"django_migrations": "app || '.' || name", "alembic_version": "version_num"}.items():
            if table in self._existing and table in self._source.tables:
                query = f"SELECT {name} FROM {table}"
                if ahead := sorted(row[0] for row in {*target(query)} - {*source(query)}):
                    self.obstacles.append(f"only the target has had the migration {ahead[0]}; run it on the source too")
        if "django_migrations" in self._existing and "django_migrations" in self._source.tables:
            # A long history also has migrations whose files or apps were removed, so only the last ones count.
            query = "SELECT app, name FROM django_migrations"
            last = dict(sorted(source(query)))
            self._apps = list(last)
            self._skipped_migrations = [
                f"{app}.{last[app]}" for app, name in dict(sorted(target(query))).items() if last.get(app, "") > name
            ]

    def _may_lack_effects(self, app: str) -> bool:
        """Return whether the target lacks a definition, other than of a table that has the prefix of another app."""
        others = tuple(f"{one.lower()}_" for one in self._apps if one != app)
        return any(one.startswith(f"{app.lower()}_") or not one.startswith(others) for one in self._owners_with_more)

    def conclude(
        self, report: MoveReport, tables: Container[str], *, is_partial: bool, may_differ: bool = False
    ) -> None:
        """List the findings for a copy that begins on some tables, and raise UsageError unless it may go on."""
        # This does not stop it: after a migration has renamed a table, the same constraint often has two names.
        for one in self._unmatched:
            if one.owner in tables:
                report.note(f"note: the target keeps its own definition of {one.owner}, which has no {one.what}")
        for name in self._skipped_migrations:
            if self._may_lack_effects(name.partition(".")[0]):
                self.losses.append(f"the migration {name}: only the source has had it; run it on the target too")
        for text in self.losses:
            report.note(f"cannot copy {text}")
        for text in self.differences:
            report.note(f"cannot keep {text}")
        for text in self.obstacles:
            report.note(text)
        needs_partial = self.losses and not is_partial
        needs_consent = self.differences and not (may_differ or is_partial)
        if self.obstacles:
            if needs_partial:
                report.note("note: --partial leaves out what cannot be copied")
            elif needs_consent:
                report.note("note: --accept-differences allows what cannot be kept")
            raise UsageError("correct what is listed above, and run the command again. Nothing was changed")
        if needs_partial:
            raise UsageError("to copy the database without what is listed above, give --partial. Nothing was changed")
        if needs_consent:
            raise UsageError(
                "all data can be copied, but queries would sort or compute as listed above; "
                "to allow that, give --accept-differences. Nothing was changed"
            )
        for text in self._source.notes + self._drift:
            report.note(f"note: {text}")

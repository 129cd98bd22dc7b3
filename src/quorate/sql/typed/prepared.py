"""Keeps parsed and compiled statements. All connections of a client share them, so each is compiled once."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

import apsw

from quorate.base.common.sql_errors import ProgrammingError
from quorate.sql.dbapi.results import Outcome
from quorate.sql.dbapi.statements import Statement
from quorate.sql.typed.changes import StepPlan
from quorate.sql.typed.compiler import Compiled, compile_tree
from quorate.sql.typed.effects import effects_of
from quorate.sql.typed.explanations import wants_analysis
from quorate.sql.typed.exported_decimals import with_exact_decimals
from quorate.sql.typed.float_literals import decided_types, parameter_type
from quorate.sql.typed.last_values import IdUse, id_use
from quorate.sql.typed.local_times import in_zone
from quorate.sql.typed.loose_names import loose_names_of
from quorate.sql.typed.own_functions import LATER_FUNCTIONS, with_own_functions
from quorate.sql.typed.path_checks import check_statement
from quorate.sql.typed.planned_tables import planned_tables
from quorate.sql.typed.referential_actions import SchemaLinks
from quorate.sql.typed.routines.bindings import Bindings
from quorate.sql.typed.routines.compiling import RoutinePlan, compile_with_routines, needs_routines
from quorate.sql.typed.routines.row_checks import RowCheck, unseen_checks
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.schema.local_defaults import with_local_defaults
from quorate.sql.typed.schema.stored import NO_COLUMN
from quorate.sql.typed.search_paths import USUAL_PATH, SearchPath
from quorate.sql.typed.spelled_json import spelled_parameters
from quorate.sql.typed.wire.declared_parameters import StoredParameters
from quorate.sql.typed.wire.values import WireColumn, text_column, wire_column
from quorate.sqlbase.core import folded, quoted
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.parser import Parser
from quorate.sqlbase.syntax.relations import Effects, Relation, TypedColumn
from quorate.sqlbase.syntax.strict_rules import with_strict_rules
from quorate.sqlbase.syntax.term_parser import refuse_bit_string
from quorate.sqlbase.values import DYNAMIC, SqlType, library

_PARSED_LENGTH_MAX: Final = 8_000
_BATCH_LENGTH_MAX: Final = 200_000
_KEPT_LENGTH_MAX: Final = 4 << 20
_VARIANT_COUNT_MAX: Final = 16


class Parsed(NamedTuple):
    """A statement as it was written."""

    text: str
    tree: nodes.Query | nodes.Change
    # See `TermParser`.
    keys: tuple[int | str, ...]
    position_count: int
    mark_count: int
    # "explain", "explain query plan", or the empty text.
    explanation: str
    # The statement that EXPLAIN ANALYZE runs.
    analyzed: str = ""
    # The variables of the routine that it belongs to.
    bindings: Bindings | None = None
    # See `fast/aggregates.py`.
    allows_lists: bool = True
    # See `parse_for`.
    own_functions: frozenset[str] = frozenset()
    path: SearchPath = USUAL_PATH
    # See `strict_rules.py`.
    is_strict: bool = True

    @property
    def is_plain_insert(self) -> bool:
        """Whether its parameters are all just the values of new rows."""
        body = self.tree.rows.body if isinstance(self.tree, nodes.Change) and self.tree.rows else None
        terms = [term for row in body.rows for term in row] if isinstance(body, nodes.ValueRows) else []
        bare = (one.term if isinstance(one, nodes.Cast) else one for one in terms)
        return sum(isinstance(one, nodes.Parameter) for one in bare) == self.mark_count

    def bind(self, parameters: Any) -> tuple[tuple[SqlType | None, ...], list[Any]]:
        """Return the types and values of the parameters as `Unit` takes them."""
        if type(parameters) is StoredParameters:
            return parameters
        try:
            is_complete = isinstance(parameters, Mapping) or len(parameters) == self.position_count
            given = [parameters[key] for key in self.keys]
        except LookupError, TypeError:
            is_complete = False
        if not is_complete:
            wanted = (
                ", ".join(f":{one}" for one in self.keys if isinstance(one, str))
                or f"a sequence of {self.position_count}"
            )
            raise ProgrammingError(f"the parameters do not match the statement, which needs {wanted}")
        return tuple([None if one is None else parameter_type(one) for one in given]), list(map(library.encode, given))


def _parse_with_rules(text: str) -> Parsed:
    parser = Parser(text)
    explanation = parser.take("explain query plan", "explain")
    analyzed = ""
    if explanation == "explain" and wants_analysis(parser):
        analyzed = parser.source(parser.place, len(parser.words))
    tree = parser.statement()
    if isinstance(tree, nodes.Query) and isinstance(tree.body, nodes.Select):
        for place, (term, alias) in enumerate(tree.body.items):
            refuse_bit_string(term)
            if not alias and any(one is term for one in parser.after_plus):  # views and subqueries keep the name
                tree.body.items[place] = (term, "?column?")
    return Parsed(text, tree, tuple(parser.parameters), parser.position_count, parser.mark_count, explanation, analyzed)


def _parse(text: str, *, is_strict: bool) -> Parsed:
    with with_strict_rules(are_on=is_strict):
        return _parse_with_rules(text)._replace(is_strict=is_strict)


_parse_once: Final = lru_cache(1024)(_parse)
# The batches of a bulk write repeat one long text.
_parse_batch: Final = lru_cache(2)(_parse)


def parse(text: str, *, is_strict: bool = True) -> Parsed:
    """Parse a query or a change."""
    if len(text) <= _PARSED_LENGTH_MAX:
        return _parse_once(text, is_strict=is_strict)
    if len(text) <= _BATCH_LENGTH_MAX:
        return _parse_batch(text, is_strict=is_strict)
    return _parse(text, is_strict=is_strict)


def parse_for(text: str, own_words: set[str], *, is_strict: bool) -> Parsed:
    """Parse a statement for a connection whose own functions may have the names of later built-in ones."""
    parsed = parse(text, is_strict=is_strict)
    if LATER_FUNCTIONS.isdisjoint(own_words):
        return parsed
    return parsed._replace(own_functions=LATER_FUNCTIONS & own_words)


class Prepared:
    """A compiled statement, and what turns its rows into the values of Python."""

    def __init__(self, engine: apsw.Connection, parsed: Parsed, compiled: Compiled, ids: IdUse | None = None) -> None:
        self.statement = Statement(engine, "EXPLAIN QUERY PLAN " * bool(parsed.explanation) + compiled.text)
        self.statement.shown = parsed.text
        self.statement.has_effects = compiled.has_effects
        self.loose_names = loose_names_of(compiled.unit)
        self.order = compiled.order
        self.has_lists = compiled.has_lists
        self._pinned = compiled.pinned
        self._equalities = compiled.equalities
        self.depends_on_values = bool(compiled.pinned or compiled.equalities)
        self.ids, self.skipped = None if parsed.explanation else ids, compiled.skipped
        self.spelled: frozenset[int] = frozenset()
        self.decimals: Sequence[int] = ()
        self.steps = compiled.steps
        self.checks: Sequence[RowCheck] = ()
        self.routines: RoutinePlan | None = None
        self.source: Prepared | None = Prepared(engine, parsed, compiled.source) if compiled.source else None
        self.columns: tuple[tuple[str, str], ...] = tuple((one.name, one.type.name) for one in compiled.columns)
        decoders = [(at, decode) for at, one in enumerate(compiled.columns) if (decode := library.decoder(one.type))]

        def decoded(row: Sequence[Any]) -> tuple[Any, ...]:
            values = list(row)
            for place, decode in decoders:
                if (value := row[place]) is not None:
                    values[place] = decode(value)
            return tuple(values)

        self.decode: Callable[[Any], Any] | None = decoded if decoders else None
        # SQLite needs a column even in a table that has none, and `*` finds it.
        shown = [at for at, one in enumerate(compiled.columns) if one.name != NO_COLUMN]
        self._typed_columns = [compiled.columns[at] for at in shown]
        self._wire_columns: list[WireColumn] | None = None
        # Like `decode`, but the values keep their forms.
        self._trim: Callable[[Any], Any] | None = None
        if len(shown) < len(self.columns):
            self._trim = lambda row: [row[at] for at in shown]
            self.columns = tuple(self.columns[at] for at in shown)
            self.decode = lambda row: tuple(map(decoded(row).__getitem__, shown))
        if parsed.explanation:
            names = ["QUERY PLAN"] if parsed.explanation == "explain" else ["id", "parent", "notused", "detail"]
            self.columns, self.decode = tuple((name, DYNAMIC.name) for name in names), lambda row: row[-len(names) :]
            self._wire_columns = list(map(text_column, names))
            self._trim = self.decode

    def wire_columns(self, schema: "TypedSchema") -> list[WireColumn]:
        """Return its columns, given the schema for which it was compiled."""
        if self._wire_columns is None:
            self._wire_columns = [wire_column(one, schema.catalog) for one in self._typed_columns]
        return self._wire_columns

    def stored_outcome(self, schema: "TypedSchema", rows: Iterable[Any], changed_count: int) -> Outcome:
        """See `StoredParameters`."""
        columns: Any = self.wire_columns(schema)
        return Outcome(map(self._trim, rows) if self._trim else rows, columns, changed_count)

    def fits(self, values: list[Any]) -> bool:
        """Return whether some parameters meet the assumptions of the text."""
        if any(of(values[number]) != value for (number, of), value in self._pinned.items()):
            return False
        return all((values[a] == values[b]) == is_equal for (a, b), is_equal in self._equalities.items())


class NeedsEngineError(Exception):
    """Only SQLite can tell whether a table exists, and its columns. The argument is the name."""


class TypedSchema:
    """One version of a schema, and the statements for it. See `Workspace.expected_schema` for its tag and number."""

    def __init__(self, tag: bytes, number: int, catalog: Catalog) -> None:
        self.tag, self.number, self.catalog, self.enums = tag, number, catalog, catalog.enums
        self.links = SchemaLinks(catalog)
        self._of_engine: dict[str, Relation | None] = {}
        self._statements: dict[object, list[Prepared]] = {}
        self._shapes: dict[object, Any] = {}
        self._length = 0

    def kept(self, text: str, oids: tuple[int, ...], describe: Callable[["TypedSchema"], Any]) -> Any:
        """Return the shape of a statement, which is computed once."""
        if (shape := self._shapes.get((text, oids))) is None:
            shape = describe(self)
            self._make_room(len(text) + 50 * len(oids))
            self._shapes[text, oids] = shape
        return shape

    def _make_room(self, length: int) -> None:
        if self._length > _KEPT_LENGTH_MAX:
            self._statements = {}
            self._shapes = {}
            self._length = 0
        self._length += length + 500

    def relation(self, name: str) -> Relation | None:
        """See `Relations`."""
        if (found := self.catalog.relation(name)) is not None and found.columns:
            table = self.catalog.describe(name)
            return with_local_defaults(found, table) if table else found
        if name not in self._of_engine:
            raise NeedsEngineError(name)
        return self._of_engine[name]

    def learn(self, engine: apsw.Connection, name: str) -> None:
        """Ask an engine that shows this schema about a virtual or attached table."""
        schema, _, table = name.rpartition(".")
        prefix = f"{quoted(schema)}." if schema else ""
        rows: list[Any] = []
        if not schema or schema in map(folded, engine.db_names()):
            rows = engine.execute(f"PRAGMA {prefix}table_xinfo({quoted(table)})", can_cache=False).fetchall()
        columns = {folded(row[1]): TypedColumn(row[1], DYNAMIC) for row in rows if row[6] != 1}
        columns = with_exact_decimals(engine, prefix + quoted(table), columns)
        self._of_engine[name] = Relation(table, columns) if rows else None

    def compiled(
        self, parsed: Parsed, types: Sequence[SqlType | None], values: Sequence[Any]
    ) -> tuple[Compiled, RoutinePlan | None]:
        """Compile a statement."""
        tree = parsed.tree
        routines = None
        with with_strict_rules(are_on=parsed.is_strict):
            if parsed.bindings is not None or needs_routines(tree, self.catalog):
                compiled, routines = compile_with_routines(
                    tree, self, self.catalog, types, values, parsed.bindings, allows_lists=parsed.allows_lists
                )
            else:
                effects = effects_of(tree, self.catalog)
                compiled = compile_tree(tree, self, types, values, effects=effects, allows_lists=parsed.allows_lists)
        if compiled.has_lists and compiled.has_effects:  # it must not run twice
            return self.compiled(parsed._replace(allows_lists=False), types, values)
        if parsed.path != USUAL_PATH:
            check_statement(parsed.path, compiled.unit, self.catalog, parsed.bindings)
        return compiled, routines

    def prepared(
        self, engine: apsw.Connection, parsed: Parsed, types: tuple[SqlType | None, ...], values: list[Any], zone: str
    ) -> Prepared:
        """Return a statement for some parameters."""
        options = (parsed.allows_lists, parsed.own_functions, parsed.path, parsed.is_strict)
        key = (parsed.text, types, zone, parsed.bindings, options)
        for one in (variants := self._statements.get(key, [])):
            if not one.depends_on_values or one.fits(values):
                return one
        with in_zone(zone), with_own_functions(parsed.own_functions):
            decided, decimals = decided_types(parsed.tree, self, types)
            compiled, routines = self.compiled(parsed, decided, values)
            checks = unseen_checks(parsed.tree, self.catalog) if isinstance(parsed.tree, nodes.Change) else []
        if parsed.explanation:
            compiled = compiled.source or compiled
        one = Prepared(engine, parsed, compiled, id_use(parsed.tree, self.catalog))
        if routines is not None and not parsed.explanation:
            one.routines = routines
            one.statement.reads_content = routines.reads_content
        (one.source or one).statement.planned_tables = planned_tables(parsed.tree, self.catalog)
        if checks and not parsed.explanation:
            one.checks = checks
            one.steps = one.steps or StepPlan(Effects())
        one.decimals = decimals
        one.spelled = spelled_parameters(parsed.tree, self.catalog)
        self._make_room(len((one.source or one).statement.text))
        self._statements[key] = [one, *variants[:_VARIANT_COUNT_MAX]]
        return one

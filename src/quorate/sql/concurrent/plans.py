"""What the driver has to know about a statement before it runs. It depends only on the text and the schema."""

import contextlib
import copy
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

import apsw

from quorate.base.common.sql_errors import NotSupportedError
from quorate.sql.concurrent.cached_ids import cache_count_of
from quorate.sql.concurrent.locked_views import LockedView, with_queries
from quorate.sql.concurrent.locking_clauses import LockingRewrite, Target, has_clause, without_clauses
from quorate.sql.concurrent.long_inserts import GAP, without_middle_rows
from quorate.sql.concurrent.new_ids import (
    end_of_rows,
    is_blind_target,
    leaves_out_one_id,
    rewrite_insert,
    triggers_choose_ids,
)
from quorate.sql.concurrent.row_keys import RowKeys
from quorate.sql.concurrent.temporary_names import means_temporary
from quorate.sql.concurrent.upserts import rewrite_upsert, tables_of_trigger_upserts
from quorate.sqlbase.core import Schema, TableFacts, Tokens, folded, messages

WRITE_VERBS: Final = ("insert", "replace", "update", "delete")
VERBS: Final = (*WRITE_VERBS, "select", "values")
# The numbers that SQLite gives to its databases.
MAIN: Final = 0
TEMPORARY: Final = 1
# The second operand of an instruction that ends a statement as OR FAIL does.
_FAIL: Final = 3
_KEPT_LENGTH_MAX: Final = 2 << 20
# With one of these words, a search by key may stand for several.
_WIDENING: Final = frozenset(["in", "or", "is", "isnull", "join", "with"])
_SEARCH: Final = re.compile(
    r"SEARCH \S++ USING (?:(?:INTEGER )?PRIMARY KEY|(?:COVERING )?INDEX (\S++)) \(((?:\w++=\?(?: AND )?)++)\)"
)
_LENIENT: Final = re.compile(r"\bconflict\b", re.IGNORECASE)


@dataclass(slots=True)
class Plan:
    """A statement that writes or locks rows."""

    # As SQLite is to run it.
    text: str
    # Those that it may read or write, also in triggers and for foreign keys.
    tables: tuple[str, ...]
    columns: tuple[tuple[str, str | None], ...] = ()
    # The table that it names after its verb, if that is a stored one.
    changed_table: str = ""
    is_loggable: bool = True
    has_triggers: bool = False
    has_foreign_keys: bool = False
    has_virtual_tables: bool = False
    may_fail_halfway: bool = False
    reads_temporary: bool = False
    writes_temporary: bool = False
    reads_catalog: bool = False
    # Whether its outcome depends only on the keys that it locks: always, or if it finds its one row.
    is_blind: bool = False
    is_by_key: bool = False
    # Whether it may skip or replace rows for a duplicate, instead of failing.
    is_lenient: bool = False
    # Whether it may do so without locking the row in its way, as DO NOTHING does.
    may_skip: bool = False
    # The same statement, changed to remove the rows that are in its way.
    displacing_text: str = ""
    # See `new_ids.py`: the table for the function with its CACHE, and those whose rows get their ids afterwards.
    inserted: TableFacts | None = None
    cache_count: int = 1
    renumbered: list[TableFacts] = field(default_factory=list)
    # Whether it takes exactly one id of `inserted`, and whether that row needs no further lock before the commit.
    takes_one_id: bool = False
    has_plain_row: bool = False
    # See `LockingRewrite`.
    targets: list[Target] = field(default_factory=list)
    outer: list[int] = field(default_factory=list)
    # Those that it has to lock as a whole.
    locked_tables: list[str] = field(default_factory=list)

    @property
    def needed_tables(self) -> tuple[str, ...]:
        """See `Workspace.need`. The catalog shows sequences, and the sizes of tables."""
        return (*self.tables, messages.DATABASE) if self.reads_catalog else self.tables

    @property
    def logs_all_locks(self) -> bool:
        """Whether a replay notices each change of a row that it has locked. FOR KEY SHARE leaves no entry."""
        return all(target.row_mode for target in self.targets)


def instructions(engine: apsw.Connection, text: str, parameters: Any) -> Iterator[Any]:
    """Yield the instructions of a statement and its triggers, except for blobs, which come as invalid text."""
    rows = engine.execute(text, parameters, can_cache=False, explain=1)
    while True:
        with contextlib.suppress(UnicodeDecodeError):
            yield from rows
            return


def _parameters(text: str) -> list[str]:
    tokens = Tokens(text)
    return [tokens.spelled(place) for place, word in enumerate(tokens.words) if word.startswith(("?", ":", "@", "$"))]


class Planner:
    """The plans for one version of a schema. All connections of a client share it; each passes its own engine."""

    def __init__(self, schema: Schema, has_own_ids: Callable[[str], bool] = lambda _: False) -> None:
        self.schema = schema
        # Whether SQLite is to choose the ids of a table, instead of the coordinator.
        self._has_own_ids = has_own_ids
        self.keys = RowKeys(self.schema)
        # Table → the id after the last one that this client has got.
        self.likely_ids: dict[str, int] = {}
        # The tables for which that guess has been wrong, because other clients insert too.
        self.contended_tables: set[str] = set()
        self._known: dict[tuple[str, bool | None], Plan] = {}
        self._known_length = 0

    @cached_property
    def _by_root(self) -> dict[int, str]:
        return {one.root_page: one.table for one in self.schema.entries.values()}

    def without_plans(self) -> "Planner":
        """Return one for a connection with temporary tables, on which a text may mean something else."""
        own = copy.copy(self)
        own._known = {}
        own._known_length = 0
        return own

    def reads_of(self, engine: apsw.Connection, text: str, parameters: Any) -> Plan:
        """Return a plan that only tells what a statement may read."""
        return self._known.get((text, None)) or self._keep((text, None), self._explained(engine, text, parameters)[0])

    def plan(self, engine: apsw.Connection, text: str, parameters: Any, *, has_foreign_keys: bool) -> Plan:
        """Return the plan of a statement. Raise the errors of its compilation."""
        key = (text, has_foreign_keys)
        return self._known.get(key) or self._keep(key, self._new_plan(engine, text, parameters))

    def _keep(self, key: tuple[str, bool | None], plan: Plan) -> Plan:
        if self._known_length > _KEPT_LENGTH_MAX:
            self._known, self._known_length = {}, 0
        self._known[key] = plan
        self._known_length += len(key[0]) + 500
        return plan

    def _explained(self, engine: apsw.Connection, text: str, parameters: Any) -> tuple[Plan, list[TableFacts]]:
        """Return what the program of a statement shows, and the tables that it may write."""
        plan, names, written = Plan(text, ()), dict[str, None](), dict[TableFacts, None]()
        for _, code, first, root, database, operand, *_ in instructions(engine, text, parameters):
            if (
                code in ("OpenRead", "OpenWrite", "ReopenIdx")
                and database == MAIN
                and root in self._by_root
                and (name := self.schema.stored_table(self._by_root[root]))
            ):
                table = self.schema.table(engine, name)
                if name != "sqlite_sequence" or name in folded(text):
                    names[messages.DATABASE if name == "sqlite_sequence" else table.owner or name] = None
                    written |= {table: None} if code == "OpenWrite" else {}
            elif code == "Transaction" and first == TEMPORARY:
                plan.reads_temporary = True
                plan.writes_temporary |= bool(root)  # the second operand says whether it writes
            elif code in ("Halt", "HaltIfNull") and first and root == _FAIL:
                plan.may_fail_halfway = True
            elif code in ("VOpen", "VUpdate") and not self._is_function(engine, operand, "json_each", "[]"):
                if self._is_function(engine, operand, "pg_catalog", "pg_class"):
                    plan.reads_catalog = True
                else:
                    names[messages.DATABASE], plan.has_virtual_tables = None, True
            elif code == "Function" and operand.startswith("pg_catalog("):
                plan.reads_catalog = True
        plan.tables = tuple(names)
        plan.is_loggable &= all(table.is_loggable for table in written)
        plan.has_triggers = any(table.has_triggers for table in written)
        plan.has_foreign_keys = any(table.references or table.referrers for table in written)
        return plan, list(written)

    def _is_function(self, engine: apsw.Connection, address: str, name: str, argument: str) -> bool:
        """Return whether a virtual table is a certain function."""
        if name not in self.schema.entries:
            with suppress(apsw.SQLError):  # only an engine with the library has the catalog
                return address in [row[5] for row in instructions(engine, f"SELECT 1 FROM {name}('{argument}')", ())]
        return False

    def _new_plan(self, engine: apsw.Connection, text: str, parameters: Any) -> Plan:
        from apsw.ext import query_info

        if shortened := without_middle_rows(text):
            short, rows = shortened
            plan = self._new_plan(engine, short, [None] * query_info(engine, without_clauses(short)).bindings_count)
            plan.text = plan.text.replace(GAP, rows)
            plan.displacing_text = plan.displacing_text.replace(GAP, rows)
            return plan
        tokens = Tokens(text)
        verb, is_locking = tokens.find(VERBS), has_clause(tokens)
        plain = without_clauses(text) if is_locking else text
        plan, written = self._explained(engine, plain, parameters)
        if tokens[verb] == "select" or "returning" in tokens.words:
            plan.columns = query_info(engine, plain).description
        table = None
        if is_locking:
            rewrite = LockingRewrite(engine, self.schema, tokens, verb)
            if rewrite.views:
                return self._through_views(engine, plan, text, parameters, rewrite.views)
            plan.targets, plan.outer = rewrite.targets, rewrite.outer
            if len(plan.targets) > len(plan.outer):  # without its clause, SQLite may have dropped an unused subquery
                plan.tables = self._explained(engine, tokens.text(), parameters)[0].tables
            plan.is_loggable &= all(target.table.is_loggable for target in plan.targets)
            # FOR KEY SHARE does not keep the other columns of its row unchanged.
            table = plan.targets[0].table if plan.outer and plan.targets[0].row_mode else None
        if tokens[verb] in WRITE_VERBS and plan.is_loggable:
            table = self._plan_write(engine, plan, tokens, verb)
        if plan.has_triggers or plan.writes_temporary:
            schemas = [self.schema, Schema(engine, "temp")] if plan.reads_temporary else [self.schema]
            triggers = [one for schema in schemas for one in schema.triggers]
            plan.locked_tables = tables_of_trigger_upserts(engine, self.schema, plain, triggers)
            named = set(map(tokens.name, range(len(tokens))))
            shared = [one for one in written if not self._has_own_ids(one.name)]
            plan.renumbered = [one for one in shared if folded(one.name) not in named and is_blind_target(schemas, one)]
        elif table is not None and not plan.is_lenient and not plan.has_virtual_tables:
            is_plain = tokens.words.count("select") == (tokens[verb] == "select") and _WIDENING.isdisjoint(tokens.words)
            plan.is_blind = is_plain and tokens[verb] == "insert"
            if is_plain and not plan.is_blind and not (tokens[verb] == "update" and "from" in tokens.words):
                plan.is_by_key = self._searches_one_key(engine, table, plain, parameters)
        plan.text = tokens.text()
        return plan

    def _through_views(
        self, engine: apsw.Connection, unlocked: Plan, text: str, parameters: Any, views: list[LockedView]
    ) -> Plan:
        """Return the plan that locks the rows behind some views. `unlocked` is that without the locking clauses."""
        try:
            plan = self._new_plan(engine, with_queries(engine, text, views), parameters)
        except NotSupportedError, apsw.SQLError:
            if not all(one.is_temporary for one in views):
                raise
            # Programs may lock any temporary view, even one that groups. Only locks on its tables cover that.
            unlocked.is_loggable = False
            return unlocked
        plan.columns = unlocked.columns
        return plan

    def _plan_write(self, engine: apsw.Connection, plan: Plan, tokens: Tokens, verb: int) -> TableFacts | None:
        """Return the table that a statement names, unless that is a view, a virtual or a temporary one."""
        has_option = tokens[verb + 1] == "or"
        place = verb + 2 * has_option + (1 if tokens[verb] == "update" else 2)
        place += 2 * (tokens[place + 1] == ".")
        is_temporary = means_temporary(engine, tokens, place)
        if is_temporary or (name := self.schema.stored_table(tokens.name(place))) is None:
            plan.has_triggers = True
            plan.is_loggable = is_temporary or plan.writes_temporary or tokens.name(place) in self.schema.entries
            return None
        table = self.schema.table(engine, name)
        plan.changed_table = table.name
        if tokens[verb] == "delete":
            return table
        end = end_of_rows(tokens, place)
        has_rule = _LENIENT.search(self.schema.entries[folded(name)].sql) is not None
        does_nothing = tokens.find(("nothing",), end) < len(tokens)
        plan.may_skip = has_option or has_rule or tokens[verb] == "replace" or does_nothing
        plan.is_lenient = plan.may_skip or tokens[end] == "on"
        needs_ids = tokens[verb] != "update" and not (table.primary_key or table.owner or self._has_own_ids(name))
        if needs_ids and not (plan.has_triggers and triggers_choose_ids(engine, table, plan.text)):
            plan.takes_one_id = leaves_out_one_id(tokens, table, place)
            has_only_deferred_parents = all(key.is_deferred for key in table.references)
            plan.has_plain_row = has_only_deferred_parents and not self.keys.unique_indexes(engine, table)
            rewrite_insert(tokens, table, place)
            plan.inserted = table
            plan.cache_count = cache_count_of(table, self.schema.entries[folded(name)].sql)
        head = f"{tokens.text(0, verb)} {'UPDATE' if tokens[verb] == 'update' else 'INSERT'} OR REPLACE "
        plan.displacing_text = head + tokens.text(verb + 1 + 2 * has_option, end)
        # Of the rest only the parameters stay, because their number must not change.
        if marks := _parameters(tokens.text(end)):
            plan.displacing_text += f" RETURNING 0 IN ({', '.join(marks)})"
        if tokens[end] == "on":
            rewrite_upsert(tokens, table, self.keys.key_columns(engine, table), plan.targets)
        return table

    def _searches_one_key(self, engine: apsw.Connection, table: TableFacts, text: str, parameters: Any) -> bool:
        steps: list[Any] = engine.execute(text, parameters, can_cache=False, explain=2).fetchall()
        # After a write's own search, the plan lists those for the children of the row.
        if not steps or (len(steps) > 1 and folded(text).split()[0] not in WRITE_VERBS):
            return False
        if (found := _SEARCH.fullmatch(steps[0][3])) is None:
            return False
        widths = {
            index.name: len(index.columns) for index in self.keys.unique_indexes(engine, table) if not index.query
        }
        return found[2].count("=?") == (widths.get(found[1]) if found[1] else len(table.identity))

"""Whole scripts: a schema with rows, and then transactions on one topic."""

from collections.abc import Callable
from dataclasses import replace
from enum import Enum
from typing import NamedTuple

from tests.contract.postgresql.generator import (
    calls,
    changes,
    definitions,
    effects,
    forms,
    names,
    paths,
    queries,
    routines,
    spelling,
)
from tests.contract.postgresql.generator.fragments import ORDERED, listed, some_of, sql, words
from tests.contract.postgresql.generator.scopes import Dice, Relation, Scope
from tests.contract.postgresql.generator.vocabulary import EXTENSIONS, TYPES

TRANSACTION_COUNT = 12


class Role(Enum):
    STATEMENT = "one statement, with parameters and a count of rows"
    TEXT = "a definition or several statements, without parameters"
    INDEX = "a definition that must not change any answer"
    CHECK = "a query that shows what a statement has left"
    PROBE = "a query of a second connection that shows what is locked"


class Step(NamedTuple):
    sql: object
    role: Role = Role.STATEMENT


class Transaction(NamedTuple):
    """Steps that end at the first error. Without an ending there is no BEGIN either, and all steps run."""

    steps: list
    ending: str = ""


def _contents(scope):
    return [Step(f"SELECT * FROM {table.name}", Role.CHECK) for table in scope.tables]


_LOG = Step("SELECT * FROM log", Role.CHECK)


def _query(scope):
    if scope.dice.chance(0.2):
        return [Transaction([Step(queries.sorted_query(scope))])]
    return [Transaction([Step(queries.query(scope, queries.any_columns(scope), mark=ORDERED))])]


def _join(scope):
    return [Transaction([Step(queries.star_query(scope))])]


def _group(scope):
    return [Transaction([Step(queries.grouped(scope, queries.any_columns(scope)))])]


def _change(scope):
    """Mostly roll back, so that the tables do not become empty."""
    ending = scope.dice.choice(["", "COMMIT", "ROLLBACK", "ROLLBACK"])
    return [Transaction([Step(changes.change(scope)), *_contents(scope)], ending)]


def _common_insert(scope):
    return [
        Transaction([Step(changes.with_insert(scope)), *_contents(scope), _LOG], scope.dice.choice(["", "ROLLBACK"]))
    ]


def _upsert(scope):
    return [Transaction([Step(changes.change(scope, changes.upsert)), *_contents(scope)])]


def _with_savepoint(dice, steps):
    if dice.chance(0.8):
        return steps
    start, end = sorted(dice.sample(range(len(steps) + 1), 2))
    ending = Step(dice.choice(["ROLLBACK TO s", "RELEASE s"]), Role.TEXT)
    return [*steps[:start], Step("SAVEPOINT s", Role.TEXT), *steps[start:end], ending, *steps[end:]]


def _after_definition(scope, definition, statements):
    """Define first, because PostgreSQL refuses to alter a table that has pending checks."""
    dice = scope.dice
    steps = []
    if dice.chance(0.7):
        steps.append(Step(definition(scope, dice.choice(scope.tables)), Role.TEXT))
    if dice.chance(0.3):
        steps.append(Step("SET CONSTRAINTS ALL DEFERRED", Role.TEXT))
    steps += map(Step, statements)
    if dice.chance(0.2):
        steps.append(Step("SET CONSTRAINTS ALL IMMEDIATE", Role.TEXT))
    return [Transaction(_with_savepoint(dice, steps), "COMMIT"), Transaction(_contents(scope))]


def _migration(scope):
    return _after_definition(scope, definitions.alteration, [changes.change(scope) for _ in scope.dice.times(1, 3)])


def _references(scope):
    """Generate writes of which only the first can update an old orphan without changing its key.

    PostgreSQL checks an unchanged key if the same transaction has written that row before. Quorate does not; the manual
    lists this difference.
    """
    dice = scope.dice
    statements = [changes.change(scope) for _ in dice.times(0, 1)]
    statements += [changes.change(scope, changes.change_of_reference) for _ in dice.times(1, 3)]
    definition = dice.choice([definitions.add_column, definitions.add_index, definitions.copy_table])
    return _after_definition(scope, definition, statements)


def _effect(scope):
    free = listed(f"pg_try_advisory_xact_lock({key})" for key in range(effects.LOCK_COUNT))
    steps = [Step(effects.with_effect(scope)), Step(f"SELECT {effects.NEXT}", Role.CHECK), _LOG]
    return [Transaction([*steps, Step(words("SELECT", free), Role.PROBE)], scope.dice.choice(["COMMIT", "ROLLBACK"]))]


def _lock(scope):
    dice = scope.dice
    steps = [Step(dice.choice([changes.change, effects.locking_query])(scope)) for _ in dice.times(1, 2)]
    mode = dice.choice(effects.LOCK_MODES)
    # When a row is written twice, PostgreSQL checks its unchanged key again, and so locks its parent FOR KEY SHARE.
    # Quorate does not; the manual lists this difference. Only FOR UPDATE conflicts with that lock.
    if len(steps) > 1 and mode == "UPDATE":
        mode = "NO KEY UPDATE"
    probes = [Step(f"SELECT id FROM {table.name} FOR {mode} SKIP LOCKED", Role.PROBE) for table in scope.tables]
    return [Transaction(_with_savepoint(dice, steps) + probes, "ROLLBACK")]


def _composite(scope):
    """Generate one write, either in a migration or with a look at its locks."""
    dice = scope.dice
    writes = [changes.change_form, changes.update_key, changes.composite_upsert, changes.change_of_pair]
    statement = changes.change(scope, dice.choice(writes))
    if dice.chance(0.3):
        return _after_definition(scope, definitions.add_column, [statement])
    mode = dice.choice([one for one in effects.LOCK_MODES if one != "UPDATE"])  # see `_lock`
    probes = [Step(f"SELECT id FROM {table.name} FOR {mode} SKIP LOCKED", Role.PROBE) for table in scope.tables]
    return [Transaction([Step(statement), *_contents(scope), *probes], dice.choice(["COMMIT", "ROLLBACK"]))]


def _commented_statement(dice):
    text = spelling.quoted(dice, spelling.awkward_text(dice))
    name = '"' + spelling.awkward_text(dice)[:20].replace('"', '""') + '"'
    row_id = dice.randint(1, 3)
    statements = [
        ["INSERT", "INTO log (id, note) VALUES (", row_id, ",", text, ")"],
        ["UPDATE", "log SET note =", text, "WHERE", f"id = {row_id}"],
        ["DELETE", "FROM log", "WHERE note =", text],
        ["SELECT", text, "AS", name],
        ["INSERT", f"INTO a (id) VALUES ({dice.randint(3, 12)})"],  # this can fail, and then undoes the whole text
    ]
    parts = dice.choice(statements)
    for _ in range(dice.choice([0, 0, 1, 2])):
        parts.insert(dice.randint(0, len(parts)), spelling.comment(dice))
    return words(*parts)


def _text(scope):
    dice = scope.dice
    text = some_of([_commented_statement(dice) for _ in dice.times(1, 3)], dice.choice(["; ", ";\n", ";;"]))
    return [Transaction([Step(words(text, dice.choice(["", ";"])), Role.TEXT), _LOG])]


def _query_or_change(scope):
    return scope.dice.choice([_query, _query, _group, _change])(scope)


def _whole_rows(scope):
    return [Transaction([Step(forms.whole_rows(scope))])]


def _json_tests(scope):
    return [Transaction([Step(words("SELECT", some_of([forms.json_test(scope.dice) for _ in range(10)])))])]


def _materialized(scope):
    """Show a view after a change of its tables, and again after a refresh."""
    dice = scope.dice
    view = Relation(dice.name("m"), queries.any_columns(scope))
    rows = Step(f"SELECT * FROM {view.name}", Role.CHECK)
    definition = words(f"CREATE MATERIALIZED VIEW {view.name} AS", queries.query(scope, view.columns))
    steps = [
        Step(words(definition, dice.choice(["", "WITH DATA", "WITH NO DATA"])), Role.TEXT),
        Step(changes.change(scope)),
        rows,
        Step(f"REFRESH MATERIALIZED VIEW {view.name}", Role.TEXT),
        rows,
        Step(queries.query(scope.with_relation(view), queries.any_columns(scope), mark=ORDERED)),
    ]
    return [Transaction(steps)]


def _table_lock(scope):
    dice = scope.dice
    held = dice.choice(forms.TABLE_MODES)
    wanted = dice.choice([one for one in forms.TABLE_MODES if {held, one} not in forms.STRICTER_PAIRS])
    steps = [Step(f"LOCK {dice.choice(scope.tables).name} IN {held} MODE", Role.TEXT)]
    probe = Step(f"LOCK TABLE log, a IN {wanted} MODE NOWAIT; SELECT 1", Role.PROBE)
    return [Transaction([*_with_savepoint(dice, steps), probe], "COMMIT")]


def _analysis(scope):
    """Compare only what EXPLAIN has changed. A text has the result of its last statement."""
    options = scope.dice.choice(["", "ANALYZE", "(ANALYZE, TIMING off)", "(ANALYZE false)", "ANALYZE VERBOSE"])
    step = Step(words("EXPLAIN", options, changes.change(scope), "; SELECT 1"), Role.TEXT)
    return [Transaction([step, *_contents(scope)], "ROLLBACK")]


def _function(scope):
    definition, query = routines.function_and_query(scope)
    return [Transaction([Step(definition, Role.TEXT), Step(query)], "COMMIT")]


def _call(scope):
    definition = Step("; ".join(calls.definitions(scope.dice)), Role.TEXT)
    statement = Step(scope.dice.choice(calls.STATEMENTS))
    return [Transaction([definition, statement, Step(calls.STATE, Role.CHECK)], "ROLLBACK")]


def _names(scope):
    form = scope.dice.choice([names.with_similar_names, names.after_a_change])
    return [Transaction([Step(names.TABLES, Role.TEXT), Step(form(scope.dice), Role.TEXT)], "ROLLBACK")]


def _path(scope):
    return [Transaction([Step(paths.OBJECTS, Role.TEXT), Step(paths.call(scope.dice), Role.TEXT)], "ROLLBACK")]


def _block(scope):
    return [Transaction([Step(routines.do_block(scope), Role.TEXT), *_contents(scope), _LOG], "ROLLBACK")]


def _triggered(scope):
    """Generate no subqueries in RETURNING and ON CONFLICT, which are mostly refused beside triggers."""
    dice = scope.dice
    steps = [Step(changes.change(replace(scope, query_depth=0))) for _ in dice.times(1, 2)]
    if dice.chance(0.3):
        steps.append(Step(changes.change(scope, routines.plain_update)))
    steps = [*_with_savepoint(dice, steps), *_contents(scope), _LOG]
    if dice.chance(0.2):
        steps.insert(0, Step(definitions.copy_table(scope, scope.tables[0]), Role.TEXT))
    ending = dice.choice(["COMMIT", "ROLLBACK"])
    return [Transaction(steps, ending), Transaction([Step("DELETE FROM log RETURNING *", Role.CHECK)])]


class Topic(NamedTuple):
    transactions: Callable
    query_depth: int = 1
    # The shares of tables that have a foreign key, and of those keys that old rows violate.
    key_share: float = 0
    orphan_share: float = 0
    has_composite_keys: bool = False
    index_count: int = 2
    trigger_count: int = 0
    # A script has integers, booleans and two of these.
    types: tuple = tuple(name for name in TYPES if name not in ("int", "bool", *EXTENSIONS))
    # The first version of PostgreSQL that has its forms.
    version: int = 15
    refused_share_max: float = 0.03


TOPICS = {
    "queries": Topic(_query, query_depth=2),
    "joins": Topic(_join),
    "groups": Topic(_group),
    "changes": Topic(_change, key_share=0.2),
    "upserts": Topic(_upsert, query_depth=0, index_count=3, types=("text", "json", "array")),
    "cascades": Topic(_change, key_share=1, index_count=1),
    "common-inserts": Topic(_common_insert, key_share=0.6, index_count=1),
    "migrations": Topic(_migration, query_depth=0, key_share=0.7, index_count=1),
    "orphans": Topic(_references, query_depth=0, key_share=1, orphan_share=0.8, index_count=1),
    "composites": Topic(_composite, query_depth=0, orphan_share=0.2, has_composite_keys=True, index_count=1),
    "effects": Topic(_effect, index_count=1),
    "locks": Topic(_lock, key_share=0.3, index_count=1),
    "extensions": Topic(_query_or_change, types=tuple(EXTENSIONS)),
    "rows": Topic(_whole_rows, index_count=0),
    "json-tests": Topic(_json_tests, query_depth=0, index_count=0, version=16),
    "materialized": Topic(_materialized, index_count=0),
    "table-locks": Topic(_table_lock, query_depth=0, index_count=0),
    "analyses": Topic(_analysis, key_share=0.3, index_count=0),
    "functions": Topic(_function, index_count=0),
    "calls": Topic(_call, query_depth=0, index_count=0, refused_share_max=0.3),
    "names": Topic(_names, query_depth=0, index_count=0, refused_share_max=0.3),
    "paths": Topic(_path, query_depth=0, index_count=0, refused_share_max=0.15),
    "blocks": Topic(_block, index_count=0),
    "triggers": Topic(_triggered, index_count=0, trigger_count=3),
    "triggered-cascades": Topic(_triggered, key_share=1, index_count=0, trigger_count=2),
    "texts": Topic(_text, query_depth=0, index_count=0),
}


def _schema(scope, topic):
    dice = scope.dice
    steps = [
        *(Step(f"CREATE EXTENSION {EXTENSIONS[one]}", Role.TEXT) for one in scope.types if one in EXTENSIONS),
        Step("CREATE SEQUENCE counter", Role.TEXT),
        Step("CREATE TABLE log (id integer, n bigint, note text)", Role.TEXT),
        Step("INSERT INTO log (id) VALUES (1), (2)"),
    ]
    for table in scope.tables:
        has_orphans = dice.chance(topic.orphan_share)
        steps.append(Step(definitions.create_table(dice, table), Role.TEXT))
        steps.append(Step(definitions.first_rows(dice, table, has_orphans=has_orphans)))
        if topic.has_composite_keys:
            steps += [Step(one, Role.TEXT) for one in definitions.composite_keys(dice, table, has_orphans=has_orphans)]
        elif dice.chance(topic.key_share):
            steps.append(Step(definitions.foreign_key(dice, table, has_orphans=has_orphans), Role.TEXT))
    for _ in range(topic.index_count):
        table = dice.choice(scope.tables)
        steps.append(Step(definitions.create_index(dice, table), Role.INDEX))
    for table in scope.tables * topic.trigger_count:
        steps.append(Step(routines.trigger(scope, table, has_keys=topic.key_share > 0), Role.TEXT))
    return steps


def generate(topic_name, seed):
    """Return the transactions of a script. It has few types and tables, so that its statements meet its indexes."""
    topic = TOPICS[topic_name]
    dice = Dice(f"{topic_name} {seed}")
    types = ("int", "bool", *dice.sample(topic.types, 2))
    tables = [definitions.new_table(dice, name, types) for name in definitions.TABLE_NAMES[: dice.randint(1, 3)]]
    scope = Scope(dice, types, tuple(tables), query_depth=topic.query_depth)
    steps = _schema(scope, topic)
    if topic.query_depth and dice.chance(0.4):
        view = Relation("v", queries.any_columns(scope))
        steps.append(Step(sql("CREATE VIEW v AS {}", queries.query(scope.for_subquery(), view.columns)), Role.TEXT))
        scope = replace(scope, relations=(*tables, view))
    script = [Transaction(steps)]
    for _ in range(TRANSACTION_COUNT):
        script += topic.transactions(scope)
    return script

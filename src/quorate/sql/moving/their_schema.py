"""Reads the blueprint of the current schema of a PostgreSQL database, from version 12 on."""

import re
import sqlite3
from collections import defaultdict
from typing import Any, Final

from msgspec.structs import replace

from quorate.sql.moving.blueprints import Blueprint, Definition, fits_serial, sequence_options
from quorate.sql.typed.sequences import Run, SequenceRow
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.reader import TYPE_NAMES, Reader, literal
from quorate.sqlbase.syntax.schema_model import EXTENSIONS, ColumnDefinition, ConstraintDefinition, TableDefinition
from quorate.sqlbase.values import DYNAMIC, TEXT, SqlType

_INTERVAL_FIELDS: Final = re.compile(r"(?<=^interval) [a-z ]++")
_SEARCH_PATH: Final = re.compile(r"\n SET search_path TO .*")
_KINDS_OF_TEXT: Final = ('"char"', "name", "regclass", "regconfig")
# `relations` are those of the application in all schemas, and `tables` are those that are copied.
_START: Final = """WITH RECURSIVE here AS (SELECT oid FROM pg_namespace WHERE nspname = current_schema()),
spaces AS (SELECT oid FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'),
extended AS (SELECT classid, objid FROM pg_depend WHERE deptype = 'e'),
relations AS (SELECT *, relnamespace IN (TABLE here) AS is_here FROM pg_class
  WHERE relnamespace IN (TABLE spaces) AND (tableoid, oid) NOT IN (TABLE extended) AND NOT relispartition),
tables AS (SELECT * FROM relations WHERE is_here AND relkind IN ('r', 'p')),
parts AS (SELECT oid FROM pg_class WHERE relispartition),
bases (domain, base, modifier) AS (SELECT oid, oid, -1 FROM pg_type WHERE typtype <> 'd' UNION ALL
  SELECT oid, base, greatest(modifier, typtypmod) FROM pg_type JOIN bases ON typbasetype = domain)
"""
_TABLES: Final = """SELECT relname, coalesce(obj_description(t.oid, 'pg_class'), ''), conname, condeferrable,
  ARRAY(SELECT attname::text FROM unnest(conkey) WITH ORDINALITY k JOIN pg_attribute ON attrelid = t.oid AND attnum = k
    ORDER BY ordinality)
FROM tables t LEFT JOIN pg_constraint ON conrelid = t.oid AND contype = 'p' ORDER BY 1"""
_SOURCES: Final = """SELECT relname, CASE relkind WHEN 'r' THEN 'ONLY ' ELSE '' END || oid::regclass,
greatest(reltuples, 0)::int8 FROM tables"""
# The padding of tickets has no content. It only changes how PostgreSQL stores them.
_COLUMNS: Final = """SELECT relname, attname, format_type(base, greatest(atttypmod, modifier)), NOT attnotnull,
  coalesce(pg_get_expr(adbin, adrelid), ''), attgenerated <> '', attidentity::text, coalesce(collname, ''),
  coalesce((SELECT typname FROM pg_type WHERE oid IN (base, y.typelem) AND typtype = 'e'), ''),
  coalesce(col_description(t.oid, attnum), '')
FROM tables t JOIN pg_attribute ON attrelid = t.oid JOIN bases ON domain = atttypid JOIN pg_type y ON y.oid = base
LEFT JOIN pg_attrdef ON adrelid = t.oid AND adnum = attnum
LEFT JOIN pg_collation c ON c.oid = attcollation AND attcollation <> typcollation
WHERE attnum > 0 AND NOT attisdropped AND (relname, attname) <> ('quorate_tickets', 'padding') ORDER BY attnum"""
_SEQUENCES: Final = """SELECT s.relname, typname, seqincrement, seqmin, seqmax, seqstart, seqcycle,
  s.oid::regclass::text, t.relname, attname
FROM relations s JOIN pg_sequence ON seqrelid = s.oid JOIN pg_type y ON y.oid = seqtypid
LEFT JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = s.oid AND deptype IN ('a', 'i')
LEFT JOIN tables t ON t.oid = refobjid LEFT JOIN pg_attribute ON attrelid = t.oid AND attnum = refobjsubid
WHERE s.is_here ORDER BY 1"""
_ENUMS: Final = """SELECT typname,
  ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = y.oid ORDER BY enumsortorder)
FROM pg_type y WHERE typtype = 'e' AND typnamespace IN (TABLE here) ORDER BY 1"""
_COLLATIONS: Final = """SELECT collname, collisdeterministic,
  coalesce(to_jsonb(c) ->> 'colllocale', to_jsonb(c) ->> 'colliculocale', collcollate)
FROM pg_collation c WHERE collnamespace IN (TABLE here) ORDER BY 1"""
# Foreign keys act in the order of their creation.
_CONSTRAINTS: Final = """SELECT relname, conname, pg_get_constraintdef(c.oid) FROM tables t JOIN pg_constraint c
ON conrelid = t.oid WHERE contype IN ('c', 'u', 'x', 'f') AND conparentid = 0 ORDER BY contype = 'f', c.oid"""
_INDEXES: Final = """SELECT relname, (SELECT relname FROM pg_class WHERE oid = indexrelid),
  pg_get_indexdef(indexrelid, 0, true)
FROM relations t JOIN pg_index ON indrelid = t.oid AND is_here
WHERE indisvalid AND indexrelid NOT IN (SELECT conindid FROM pg_constraint WHERE contype <> 'f') ORDER BY 1, 2"""
_VIEWS: Final = "SELECT relname, pg_get_viewdef(oid) FROM relations WHERE is_here AND relkind = 'v' ORDER BY oid"
_MATERIALIZED: Final = """SELECT relname, pg_get_viewdef(oid), relispopulated
FROM relations WHERE is_here AND relkind = 'm' ORDER BY oid"""
_FUNCTIONS: Final = """SELECT proname, pg_get_functiondef(oid), quote_ident(current_schema()),
  obj_description(oid, 'pg_proc') FROM pg_proc
WHERE prokind = 'f' AND pronamespace IN (TABLE here) AND (tableoid, oid) NOT IN (TABLE extended) ORDER BY oid"""
_TRIGGERS: Final = """SELECT relname, tgname, pg_get_triggerdef(g.oid, true), tgenabled::text,
  obj_description(g.oid, 'pg_trigger')
FROM relations t JOIN pg_trigger g ON tgrelid = t.oid WHERE is_here AND NOT tgisinternal ORDER BY 1, 2"""
_COMMENTS: Final = """SELECT relname, CASE relkind WHEN 'v' THEN 'VIEW {0}' ELSE 'MATERIALIZED VIEW {0}' END, relname,
  obj_description(oid, 'pg_class') FROM relations WHERE is_here AND relkind IN ('v', 'm')
UNION ALL SELECT relname, 'COLUMN {0}.{1}', attname, col_description(attrelid, attnum)
  FROM relations JOIN pg_attribute ON attrelid = oid WHERE is_here AND relkind IN ('v', 'm')
UNION ALL SELECT relname, 'CONSTRAINT {1} ON {0}', conname, obj_description(c.oid, 'pg_constraint')
  FROM tables t JOIN pg_constraint c ON conrelid = t.oid WHERE contype IN ('p', 'c', 'u', 'x', 'f')
UNION ALL SELECT t.relname, 'INDEX {1}', i.relname, obj_description(i.oid, 'pg_class')
  FROM relations t JOIN pg_index ON indrelid = t.oid AND is_here JOIN pg_class i ON i.oid = indexrelid
  WHERE indisvalid AND indexrelid NOT IN (SELECT conindid FROM pg_constraint WHERE contype <> 'f')"""
_LOSSES: Final = """SELECT pg_describe_object(class, id, 0) || ': ' || reason FROM (
  SELECT 'pg_class'::regclass::oid, oid, CASE WHEN is_here THEN 'not supported' ELSE 'it is in another schema' END
    FROM relations WHERE relkind = 'f' OR NOT is_here AND relkind IN ('r', 'p', 'v', 'm')
  UNION ALL SELECT tableoid, oid, 'not supported' FROM pg_proc
    WHERE prokind <> 'f' AND pronamespace IN (TABLE here) AND (tableoid, oid) NOT IN (TABLE extended)
  UNION ALL SELECT tableoid, oid, 'partitions become one table' FROM pg_trigger
    WHERE NOT tgisinternal AND tgrelid IN (TABLE parts)
  UNION ALL SELECT tableoid, oid, 'not supported' FROM pg_policy WHERE polrelid IN (SELECT oid FROM tables)
  UNION ALL SELECT tableoid, oid, 'not supported' FROM pg_rewrite
    WHERE rulename <> '_RETURN' AND ev_class IN (SELECT oid FROM relations WHERE is_here)
  UNION ALL SELECT tableoid, oid, 'columns get the base type of a domain, without its checks and default' FROM pg_type
    WHERE typtype = 'd' AND typnamespace IN (TABLE here) AND (tableoid, oid) NOT IN (TABLE extended)
  UNION ALL SELECT tableoid, oid, 'partitions become one table' FROM pg_constraint
    WHERE conislocal AND contype <> 'n' AND conrelid IN (TABLE parts)
  UNION ALL SELECT c.tableoid, c.oid, 'partitions become one table' FROM pg_index JOIN pg_class c ON oid = indexrelid
    WHERE NOT relispartition AND indrelid IN (TABLE parts) AND oid NOT IN (SELECT conindid FROM pg_constraint)
) found (class, id, reason)
UNION ALL SELECT 'the inheritance of ' || relname || ': each table gets only its own rows'
  FROM tables WHERE oid IN (SELECT inhrelid FROM pg_inherits)
UNION ALL SELECT 'large objects: use bytea' WHERE EXISTS (TABLE pg_largeobject_metadata) ORDER BY 1"""


def row_sources(run: Run) -> dict[str, tuple[str, int]]:
    """Return for each table what FROM takes for it, and an estimate of its rows."""
    return {name: (source, count) for name, source, count in run(_START + _SOURCES)}


def stored_functions(run: Run) -> set[str]:
    """Return the names of the application's own functions."""
    query = "SELECT proname FROM pg_proc WHERE pronamespace IN (TABLE here) AND (tableoid, oid) NOT IN (TABLE extended)"
    return {name for (name,) in run(_START + query)}


def _our_type(spelled: str) -> SqlType | None:
    try:
        found = Reader(spelled).type()
    except sqlite3.Error:
        return None
    return None if found.element == DYNAMIC else found


def _similar_type(spelled: str) -> str:
    """Return a type of ours that has all values of one that we lack. Return any other type unchanged."""
    element = spelled.removesuffix("[]")
    if element in _KINDS_OF_TEXT:
        return spelled.replace(element, "text")
    return _INTERVAL_FIELDS.sub("", spelled)


def _column(plan: Blueprint, row: tuple[Any, ...]) -> ColumnDefinition:
    table, name, spelled, is_nullable, expression, is_generated, identity, collation, enum, comment = row
    similar = _similar_type(spelled)
    if similar != spelled:
        change = f"column {name} of {table} is copied as {similar}"
        plan.notes.append(f"{change}; new values are not read, checked or cut as {spelled}")
    if (kind := None if enum else _our_type(similar)) is None:
        kind = TEXT.array if spelled.endswith("[]") else TEXT
        plan.losses += [f"the type {spelled} of column {name} of {table}: its values become text"] * (not enum)
    if enum in TYPE_NAMES:
        plan.losses.append(f"the enum {enum} of column {name} of {table}: a built-in type has its name; rename it")
    column = ColumnDefinition(name, kind, is_nullable=is_nullable, collation=collation, enum=enum, comment=comment)
    column = replace(column, is_varchar=spelled.removesuffix("[]") == "character varying")
    if identity:
        return replace(column, identity="always" if identity == "a" else "by default")
    return replace(column, generated=expression) if is_generated else replace(column, default=expression)


def _read_sequences(run: Run, plan: Blueprint, columns: dict[tuple[str, str], ColumnDefinition]) -> None:
    for *options, spelled, table, name in run(_START + _SEQUENCES):
        row = SequenceRow(*options, *run(f"SELECT last_value, is_called FROM {spelled}")[0])
        call, owner = f"nextval({literal(spelled)}::regclass)", columns.get((table, name))
        users = [key for key, column in columns.items() if call in column.default]
        plan.counters |= {key: row for key in users if columns[key].default == call}
        is_plain = fits_serial(row)
        if owner and owner.identity:
            plan.counters[table, name] = row
            columns[table, name] = replace(owner, identity_options=sequence_options(row))
        elif owner and owner.default == call and len(users) == 1 and is_plain and owner.type.name[:-1] == "int":
            columns[table, name] = replace(owner, identity="serial", default="")
        else:
            plan.add_sequence(row)
            if owner:
                plan.add_ownership(row.name, table, name)


def their_blueprint(run: Run) -> Blueprint:
    """Return the blueprint. An extension that we lack is not a loss by itself; each of its uses is."""
    plan = Blueprint(losses=[text for (text,) in run(_START + _LOSSES)])
    for (name,) in run("SELECT extname FROM pg_extension WHERE extname <> 'plpgsql' ORDER BY 1"):
        if name in EXTENSIONS:
            plan.add_named("extension", name)
    for name, labels in run(_START + _ENUMS):
        plan.add_enum(name, labels)
    for name, is_deterministic, locale in run(_START + _COLLATIONS):
        plan.add_named(
            "collation", name, f"(locale = {literal(locale)}{', deterministic = false' * (not is_deterministic)})"
        )
    columns, by_table = {row[:2]: _column(plan, row) for row in run(_START + _COLUMNS)}, defaultdict(list)
    _read_sequences(run, plan, columns)
    for (table, _), column in columns.items():
        by_table[table].append(column)
    for name, comment, key, is_deferrable, parts in run(_START + _TABLES):
        keys = [ConstraintDefinition(key, "primary key", tuple(parts))] if key else []
        plan.losses += [f"DEFERRABLE of constraint {key} of {name}: a primary key is checked at once"] * bool(
            is_deferrable
        )
        plan.add_table(TableDefinition(name, columns=tuple(by_table[name]), constraints=tuple(keys), comment=comment))
    plan.after_tables += [Definition(table, f"index {name}", text) for table, name, text in run(_START + _INDEXES)]
    for row in run(_START + _CONSTRAINTS):
        plan.add_constraint(*row)
    for name, query, is_populated in run(_START + _MATERIALIZED):
        plan.add_materialized(name, f"AS {query.removesuffix(';')}", is_populated=is_populated)
    for name, query in run(_START + _VIEWS):
        plan.add_named("view", name, f"AS {query.removesuffix(';')}")
    for name, text, schema, comment in run(_START + _FUNCTIONS):
        plan.add_function(name, _in_public(text, schema), comment)
    for row in run(_START + _TRIGGERS):
        plan.add_trigger(*row)
    for owner, form, part, comment in run(_START + _COMMENTS):
        plan.add_comment(owner, form.format(quoted(owner), quoted(part)), comment)
    return plan


def _in_public(function: str, schema: str) -> str:
    """Return the definition of a function whose schema becomes `public`, also in its `search_path`."""
    text = "CREATE FUNCTION " + function.removeprefix(f"CREATE OR REPLACE FUNCTION {schema}.")
    old = literal(Reader(schema).name())
    return _SEARCH_PATH.sub(lambda line: line[0].replace(old, "'public'"), text, count=1)

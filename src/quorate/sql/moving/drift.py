"""Finds what both sides define under one name, but differently.

The target keeps what its migrations have made. A database in production often has more: a corrected function, a wider
column or a stricter check. Both sides answer the same queries of the catalog, so their texts can be compared. Two
spellings of one expression count as different, so a finding is a note that shows both.
"""

import os.path
import sqlite3
from collections.abc import Container, Iterator
from typing import Final, TypeAlias

from quorate.sql.typed.sequences import Run

_CONTEXT_LENGTH: Final = 40
_HERE: Final = "(SELECT oid FROM pg_namespace WHERE nspname = current_schema())"
_RELATIONS: Final = f"(SELECT oid, relname, relkind, reloptions FROM pg_class WHERE relnamespace = {_HERE}) r"
_COLUMNS: Final = f"""{_RELATIONS} JOIN pg_attribute ON attrelid = r.oid AND attnum > 0 AND NOT attisdropped
  AND relkind IN ('r', 'p') LEFT JOIN pg_attrdef ON adrelid = r.oid AND adnum = attnum"""
_STEP: Final = "concat('INCREMENT ', seqincrement, CASE WHEN seqcycle THEN ' CYCLE' END)"
# A row has an owner as in `Definition`, what is defined, and how. Without an owner, even a new copy may differ.
_QUERIES: Final = (
    # A serial column of an older Django is as good as the identity of a newer one.
    f"""SELECT relname, concat('column ', attname, ' of ', relname), concat(format_type(atttypid, atttypmod),
      CASE WHEN attnotnull THEN ' NOT NULL' END,
      CASE WHEN attidentity <> '' OR pg_get_expr(adbin, adrelid) LIKE 'nextval(%' THEN ' from a sequence'
        ELSE ' = ' || pg_get_expr(adbin, adrelid) END) FROM {_COLUMNS}""",
    f"""SELECT '', concat('the sequence of column ', attname, ' of ', relname), concat(seqrelid::regclass, ' ', {_STEP})
      FROM {_COLUMNS} JOIN pg_depend ON refobjid = r.oid AND refobjsubid = attnum AND classid = 'pg_class'::regclass
      JOIN pg_sequence ON seqrelid = objid""",
    f"SELECT relname, 'sequence ' || relname, {_STEP} FROM {_RELATIONS} JOIN pg_sequence ON seqrelid = r.oid",
    f"""SELECT relname, concat('constraint ', conname, ' of ', relname), pg_get_constraintdef(c.oid)
      FROM {_RELATIONS} JOIN pg_constraint c ON conrelid = r.oid""",
    f"""SELECT relname, concat('index ', indexrelid::regclass), pg_get_indexdef(indexrelid, 0, true)
      FROM {_RELATIONS} JOIN pg_index ON indrelid = r.oid""",
    f"""SELECT relname, concat('trigger ', tgname, ' of ', relname),
      concat(pg_get_triggerdef(t.oid, true), CASE WHEN tgenabled IN ('D', 'R') THEN ' (disabled)' END)
      FROM {_RELATIONS} JOIN pg_trigger t ON tgrelid = r.oid WHERE NOT tgisinternal""",
    f"""SELECT '', 'the list of options of view ' || relname, array_to_string(reloptions, ', ')
      FROM {_RELATIONS} WHERE relkind = 'v'""",
    f"""SELECT proname || '()', 'function ' || proname, concat('(', pg_get_function_arguments(oid), ') ',
      pg_get_function_result(oid), CASE WHEN proisstrict THEN ' STRICT' END, ' AS ',
      coalesce(nullif(prosrc, ''), pg_get_functiondef(oid)))
      FROM pg_proc WHERE pronamespace = {_HERE}""",
    f"""SELECT typname, 'type ' || typname, string_agg(enumlabel, ', ' ORDER BY enumsortorder)
      FROM pg_type t JOIN pg_enum ON enumtypid = t.oid WHERE typnamespace = {_HERE} GROUP BY typname""",
)

PrintedSchema: TypeAlias = dict[tuple[str, str], str]


def printed_schema(run: Run) -> PrintedSchema:
    """Return the definitions of one side. `run` takes statements of PostgreSQL."""
    rows = [row for query in _QUERIES for row in run(query)]
    for name, oid in run(f"SELECT relname, oid FROM {_RELATIONS} WHERE relkind IN ('v', 'm')"):
        try:
            [(text,)] = run(f"SELECT pg_get_viewdef({oid})")
        except sqlite3.NotSupportedError as error:
            text = str(error)
        rows.append((name, f"view {name}", text))
    return {(owner, what): " ".join((text or "").split()) for owner, what, text in rows}


def describe_drift(source: PrintedSchema, target: PrintedSchema, kept: Container[str]) -> Iterator[str]:
    """Yield a line for each difference. `kept` has the owners that were in the target before the copy."""
    for owner, what in sorted(source.keys() & target.keys()):
        old = source[owner, what]
        new = target[owner, what]
        if old != new and (not owner or owner in kept):
            place = len(os.path.commonprefix([old, new]))  # noqa: RUF071  (these are not paths)
            near = slice(max(place - _CONTEXT_LENGTH, 0), place + _CONTEXT_LENGTH)
            yield f"{what} has `{old[near]}` in the source, but `{new[near]}` in the target"


def owners_with_more(source: PrintedSchema, target: PrintedSchema) -> set[str]:
    """Return the owners that have a definition in the source which the target lacks, also under another name."""
    return {owner for owner, _ in _without_names(source) - _without_names(target) if owner}


def _without_names(schema: PrintedSchema) -> set[tuple[str, str]]:
    found = set()
    for (owner, what), text in schema.items():
        kind, _, name = what.partition(" ")
        if kind == "constraint":
            found.add((owner, text))
        elif kind != "index":
            found.add((owner, f"{what} {text}"))
        elif not name.rstrip('"').endswith("_like"):  # Django makes it only on PostgreSQL
            found.add((owner, text.replace(f" {name} ", " ", 1)))
    return found

"""The functions of a source that would stop a move. PostgreSQL records nothing about their bodies, so they are read.

A stream and a restore have an empty search path, and from version 17 on so has the refresh of a materialized view.
A function that they call then fails at a name without its schema, perhaps only with the first row after the switch.
"""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from quorate.postgresql.imports.copy import listed
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.obstacles import Obstacle
from quorate.postgresql.moves.record import Scope
from quorate.postgresql.moves.side import in_scope
from quorate.postgresql.session import quoted_name

# A body in SQL's own syntax has no text, and its names are resolved already.
_FUNCTIONS: Final = """WITH RECURSIVE refreshed (rule) AS (
  SELECT w.oid FROM pg_rewrite w JOIN pg_class c ON c.oid = ev_class WHERE relkind = 'm' AND relispopulated
  UNION SELECT w.oid FROM refreshed JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = rule
    JOIN pg_rewrite w ON refclassid = 'pg_class'::regclass AND ev_class = refobjid AND rulename = '_RETURN')
SELECT p.oid::regprocedure::text, proname, prosrc, coalesce(pg_get_function_sqlbody(p.oid), ''),
  EXISTS (SELECT FROM unnest(proconfig) AS setting WHERE setting ^@ 'search_path='),
  EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_proc'::regclass AND refobjid = p.oid AND (
    classid = 'pg_constraint'::regclass OR classid = 'pg_rewrite'::regclass AND objid IN (TABLE refreshed)
    OR classid = 'pg_class'::regclass AND (SELECT relkind <> 'm' FROM pg_class WHERE oid = objid)
    OR classid = 'pg_attrdef'::regclass AND (SELECT attgenerated <> '' FROM pg_attrdef d
      JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE d.oid = objid)))
FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace JOIN pg_language l ON l.oid = prolang
WHERE lanname IN ('sql', 'plpgsql') AND {}"""
# The names that only a search path finds, each with how a body uses it.
_NAMES: Final = """SELECT kind, name, min(nspname::text) FROM (
  SELECT 'call', proname, pronamespace FROM pg_proc
  UNION ALL SELECT 'table', relname, relnamespace FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f')
  UNION ALL SELECT 'type', typname, typnamespace FROM pg_type WHERE typrelid = 0) AS names (kind, name, schema)
JOIN pg_namespace n ON n.oid = schema WHERE nspname <> 'information_schema'
GROUP BY 1, 2 HAVING NOT bool_or(nspname ~ '^pg_')"""
# A function in C is often only another name for one of an extension, with the promise that it is immutable.
_UNTRUSTED: Final = """SELECT p.oid::regprocedure::text, (SELECT format(
    'CREATE OR REPLACE FUNCTION %I.%I(%s) RETURNS %s LANGUAGE sql %s%s PARALLEL %s AS %L', nspname, p.proname,
    pg_get_function_arguments(p.oid), pg_get_function_result(p.oid),
    CASE p.provolatile WHEN 'i' THEN 'IMMUTABLE' WHEN 's' THEN 'STABLE' ELSE 'VOLATILE' END,
    CASE WHEN p.proisstrict THEN ' STRICT' END,
    CASE p.proparallel WHEN 's' THEN 'SAFE' WHEN 'r' THEN 'RESTRICTED' ELSE 'UNSAFE' END,
    format('SELECT %s.%I(%s)', twin.pronamespace::regnamespace, twin.proname,
      (SELECT string_agg('$' || place, ', ' ORDER BY place) FROM generate_series(1, p.pronargs) AS place)))
  FROM pg_proc twin WHERE (twin.prolang, twin.prosrc, twin.probin, twin.proargtypes, twin.prorettype, twin.provariadic)
      IS NOT DISTINCT FROM (p.prolang, p.prosrc, p.probin, p.proargtypes, p.prorettype, 0::oid)
    AND lanname IN ('c', 'internal') AND p.prorettype <> 'trigger'::regtype AND p.proargmodes IS NULL
    AND (twin.pronamespace = 'pg_catalog'::regnamespace
      OR EXISTS (SELECT FROM pg_depend WHERE classid = twin.tableoid AND objid = twin.oid AND deptype = 'e'))
  ORDER BY twin.oid LIMIT 1)
FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace JOIN pg_language l ON l.oid = p.prolang
WHERE NOT lanpltrusted AND p.prokind <> 'a' AND {}
  AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'i') ORDER BY 1"""
_EVENT_TRIGGERS: Final = """SELECT evtname, prosrc FROM pg_event_trigger JOIN pg_proc p ON p.oid = evtfoid
WHERE evtenabled IN ('O', 'A') AND evtevent <> 'login' ORDER BY 1"""
_TABLE_NAMES: Final = """SELECT relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p') AND {}"""
_COMMENT_OR_TEXT: Final = re.compile(r"(?s)--[^\n]*|/\*.*?(?:\*/|\Z)|'[^']*'?")
_NAME: Final = re.compile(
    r"(?i)(?P<table>\b(?:from|join|into|update)\s+)?"
    r'(?P<schema>(?:\w+|"[^"]+")\.)?(?:(?P<bare>\w+)|"(?P<quoted>[^"]+)")(?P<call>\s*\()?'
)


class _Function(NamedTuple):
    signature: str
    name: str
    text: str
    resolved_body: str
    has_search_path: bool
    is_called_by_table: bool


class Mention(NamedTuple):
    """A name in a body."""

    # "call", "table", or "type" for any other word.
    kind: str
    name: str
    has_schema: bool


def mentions_in(body: str) -> Iterator[Mention]:
    """Yield the names outside comments and strings."""
    for match in _NAME.finditer(_COMMENT_OR_TEXT.sub(" ", body)):
        kind = "table" if match["table"] else "call" if match["call"] else "type"
        yield Mention(kind, match["quoted"] or match["bare"].lower(), bool(match["schema"]))


def of_functions(source: Link, scope: Scope) -> Iterator[Obstacle]:
    """Yield those that stop any import."""
    if untrusted := source.rows(_UNTRUSTED.format(in_scope(scope, "pg_proc", "p.oid"))):
        yield Obstacle(
            f"only a superuser can create {listed([name for name, _statement in untrusted])}, and no SQL of the source "
            "runs as one. Write them in SQL or PL/pgSQL, or drop them. Then check again, for the rest of the schema",
            [statement for _name, statement in untrusted if statement],
        )
    yield from _of_search_paths(source, scope)


def _of_search_paths(source: Link, scope: Scope) -> Iterator[Obstacle]:
    """Yield one for the functions that a stream calls, and that need a search path."""
    functions = [_Function(*row) for row in source.rows(_FUNCTIONS.format(in_scope(scope, "pg_proc", "p.oid")))]
    if not (waiting := [function for function in functions if function.is_called_by_table]):
        return
    schemas = {(kind, name): schema for kind, name, schema in source.rows(_NAMES)}
    needs: dict[str, set[str]] = {}
    while waiting:
        if (function := waiting.pop()).has_search_path or function.signature in needs:
            continue
        mentions = [*mentions_in(function.text)]
        needs[function.signature] = {schemas[one[:2]] for one in mentions if not one.has_schema and one[:2] in schemas}
        called = {one.name for one in (*mentions, *mentions_in(function.resolved_body)) if one.kind != "type"}
        waiting += [other for other in functions if other.name in called]
    if names := sorted(name for name, needed in needs.items() if needed):
        path = session_path(source)
        yield Obstacle(
            f"checks, indexes, generated columns or materialized views call {listed(names)}, which use names without "
            "their schemas. A copy has no search path. Give each function its own, with ALTER FUNCTION … SET "
            "search_path",
            [path_statement(name, [*path, *sorted(needs[name])]) for name in names],
        )


def session_path(source: Link) -> list[str]:
    """Return the schemas in which a session of the login finds names, and so did the functions until now."""
    schemas: list[str] = json.loads(
        source.run("SET LOCAL search_path TO DEFAULT", "SELECT pg_catalog.to_json(pg_catalog.current_schemas(false))")
    )
    return schemas


def path_statement(function: str, schemas: Iterable[str]) -> str:
    """Return the one that gives a function a search path."""
    return f"ALTER FUNCTION {function} SET search_path = {', '.join(map(quoted_name, dict.fromkeys(schemas)))}"


def of_event_triggers(source: Link, scope: Scope) -> Iterator[Obstacle]:
    """Yield one for those that use a table of the move. A switch changes definitions while the fence is shut."""
    tables = set(source.column(_TABLE_NAMES.format(in_scope(scope))))
    if names := [
        name
        for name, body in source.rows(_EVENT_TRIGGERS)
        if any(one.kind == "table" and one.name in tables for one in mentions_in(body))
    ]:
        yield Obstacle(
            f"the event triggers {listed(names)} use tables of the move, which accept no writes during a switch. "
            "Disable them until the move is finished",
            [f"ALTER EVENT TRIGGER {quoted_name(name)} DISABLE" for name in names],
        )

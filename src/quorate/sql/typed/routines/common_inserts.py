"""Compiles the one kind of write that WITH can have: an INSERT without RETURNING, before another write.

One query computes the rows of both writes. So they have one snapshot, and share the queries of WITH. Then
`triggered_writes.py` writes the rows of the main statement and those of the INSERT, in that order, as PostgreSQL does
(`ExecPostprocessPlan`). Foreign keys and AFTER triggers wait for both.
"""

from collections.abc import Iterator
from dataclasses import replace
from itertools import tee

from quorate.sql.typed.changes import compile_change
from quorate.sql.typed.effects import effects_of, read_tables, written_tables
from quorate.sql.typed.queries import compile_common
from quorate.sql.typed.routines.grammar import program_of
from quorate.sql.typed.routines.reach import reach_of
from quorate.sql.typed.routines.write_plans import WritePlan, plan_write
from quorate.sql.typed.schema.catalog import Catalog
from quorate.sql.typed.scopes import Scope
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax import nodes
from quorate.sqlbase.syntax.relations import Effects
from quorate.sqlbase.syntax.tree_search import named_tables, walk
from quorate.sqlbase.values import needs_postgresql


def plan_with_insert(change: nodes.Change, outer: Scope, catalog: Catalog, marks: Iterator[str]) -> WritePlan:
    """Like `plan_write`. See `WritePlan.insert` for the rows of the source."""
    insert = change.insert
    assert insert is not None, "the caller has checked that"
    prefix, scope = compile_common(change.common, outer)
    if compile_change(insert, scope, Effects()).skipped:
        raise _refusal("that skips the conflicts of an exclusion constraint")
    _require_independent(replace(change, insert=None), insert, catalog)
    marks, insert_marks = tee(marks)
    first = plan_write(replace(change, common=[], insert=None), scope, catalog, marks)
    second = plan_write(insert, scope, catalog, insert_marks)
    main_rows = ", ".join(["0", *("NULL" for _ in range(second.width)), "*"])
    new_rows = ", ".join(["1", "*", *("NULL" for _ in range(first.width))])
    source = f"{prefix}SELECT {main_rows} FROM ({first.source}) UNION ALL SELECT {new_rows} FROM ({second.source})"
    return first._replace(source=source, insert=second, reads_tables=True, has_effects=second.has_effects)


def _require_independent(main: nodes.Change, insert: nodes.Change, catalog: Catalog) -> None:
    """Refuse a statement in which one write could notice the other, or a later snapshot."""
    used = read_tables(named_tables(main), [], catalog) | {name for name, _ in written_tables(main, catalog)}
    if folded(str(insert.target.origin)) in used:
        raise _refusal("into a table that the rest of the statement uses")
    if named_tables([main.returning, main.conflicts, insert.conflicts]):
        raise _refusal("beside a subquery in RETURNING or ON CONFLICT")
    for write in (main, insert):
        table = catalog.describe(str(write.target.origin))
        if table is None or table.kind != "table" or effects_of(write, catalog).triggers:
            raise _refusal(f'with a write to "{write.target.origin}"')
    for node in walk([main, insert]):
        if isinstance(node, nodes.FunctionCall) and (function := catalog.routines.functions.get(folded(node.name))):
            reach = reach_of(program_of(function), catalog.routines)
            if reach.tables or reach.writes:
                raise _refusal(f"beside {node.name}(), which uses tables,")


def _refusal(case: str) -> Exception:
    return needs_postgresql(f"INSERT inside WITH {case}", "run it as a statement of its own")

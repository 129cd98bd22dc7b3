"""CREATE and DROP. Indexes are filled and emptied in steps, which may be separate transactions.

Every transaction reads the schema, so all writers maintain an index from its creation on. Queries use it only when it
is complete.
"""

from typing import Final

from quorate.base.common.sql_errors import DataError, OperationalError
from quorate.sql.tables.schema import AFTER, ORDERED_BYTES_MAX, Index, Schema, Table, tables_of
from quorate.sql.tables.work import SCHEMA_KEY, Work

STEP_ROW_COUNT: Final = 1_000
_CURSOR: Final = b"sql:cursor:"


def change_schema(work: Work, verb: str, statement: str) -> list[tuple[str, bool]]:
    """Run CREATE, DROP or REINDEX. Return the items of `Schema.pending` that `maybe_step` must finish for it."""
    schema = Schema.from_stored(work.schema())
    model = schema.to_model()
    old = _by_index(tables_of(model))
    model.execute(statement)
    new = _by_index(tables_of(model))
    for name in new:
        if name not in old and name in schema.pending:
            raise OperationalError(f"the DROP of {name} has not finished; if it was interrupted, run REINDEX")
        if name not in old and len(new[name][1].key()) > ORDERED_BYTES_MAX:
            raise DataError(f"the name of a table or index is too long for its keys: {name}")
    if old.keys() == new.keys():
        return list(schema.pending.items()) if verb == "REINDEX" else []
    started = {name: False for name in old if name not in new}
    started |= {name: True for name, (table, _index) in new.items() if name not in old and table.name in old}
    statements = model.execute("SELECT sql FROM sqlite_schema WHERE sql NOT NULL ORDER BY type DESC, name")
    work.put(SCHEMA_KEY, Schema([text for (text,) in statements], schema.pending | started).to_stored())
    for name in started:
        work.put(_CURSOR + name.encode(), None)
    return list(started.items())


def maybe_step(work: Work, name: str, row_count: int, *, is_built: bool) -> bool:
    """Fill or empty a part of an index; return whether more steps are needed."""
    schema, cursor_key = Schema.from_stored(work.schema()), _CURSOR + name.encode()
    indexes = _by_index(tables_of(schema.to_model()))
    if is_built and name not in indexes:
        raise OperationalError(f"another connection dropped the index {name} before it was complete")
    if schema.pending.get(name) != is_built:
        return False
    prefix = Index(indexes[name][0].name if is_built else name, [], is_unique=False).key()
    page, reached = work.page(work.get([cursor_key])[0] or prefix, prefix + AFTER, row_count)
    if is_built:
        table, index = indexes[name]
        table.fill(work, index, page)
    else:
        for key in page:
            work.put(key, None)
    is_done = reached == prefix + AFTER
    work.put(cursor_key, None if is_done else reached)
    if is_done:
        del schema.pending[name]
        work.put(SCHEMA_KEY, schema.to_stored())
    return not is_done


def run_all_steps(work: Work, name: str, *, is_built: bool) -> None:
    """Fill or empty an index within one transaction, which holds all of its entries in memory."""
    done_count = 0
    while maybe_step(work, name, STEP_ROW_COUNT, is_built=is_built):
        done_count += STEP_ROW_COUNT
        work.require_row_count(done_count)


def _by_index(tables: list[Table]) -> dict[str, tuple[Table, Index]]:
    return {index.name: (table, index) for table in tables for index in table.indexes}

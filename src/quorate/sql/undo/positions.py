"""Reads and advances the positions of ids and sequences. Jobs, files and other systems may refer to any used number."""

from collections.abc import Iterator
from typing import NamedTuple

import apsw

from quorate.sql.plain.schema import catalog_of
from quorate.sql.typed import sequences
from quorate.sql.typed.schema.columns import INTEGER_BITS
from quorate.sql.typed.sequences import SequenceRow
from quorate.sqlbase.core import Schema, TableFacts, Tokens, folded, quoted


class IdPosition(NamedTuple):
    """The highest id that a table is known to have given."""

    table: TableFacts
    root_page: int
    last: int


class Positions(NamedTuple):
    """Those of one version of a database."""

    # By the folded names of the tables.
    ids: dict[str, IdPosition]
    sequences: dict[str, SequenceRow]


def _runner(engine: apsw.Connection) -> sequences.Run:
    return lambda *call: engine.execute(*call).fetchall()


def read_positions(engine: apsw.Connection) -> Positions:
    """Return the positions that an engine sees."""
    schema = Schema(engine)
    ids = {}
    for key, entry in schema.entries.items():
        if schema.stored_table(key) is None or schema.owner_of(key):
            continue
        table = schema.table(engine, entry.name)
        if table.alias is None:
            continue
        last = engine.execute(f"SELECT max({table.identity[0]}) FROM {quoted(table.name)} NOT INDEXED").get or 0
        if table.is_autoincrement:
            noted = engine.execute("SELECT max(CAST(seq AS INT)) FROM sqlite_sequence WHERE name = ?", (table.name,))
            last = max(last, noted.get or 0)
        ids[key] = IdPosition(table, entry.root_page, last)
    return Positions(ids, sequences.all_sequences(_runner(engine)))


def advance_to(engine: apsw.Connection, used: Positions) -> list[str]:
    """Make ids and sequences continue after those of another version. Return notes for the operator."""
    own = read_positions(engine)
    notes: list[str] = []
    # A renamed table keeps its root page. If the match is a coincidence, it only leaves a gap.
    unmatched = {one.root_page: one for key, one in used.ids.items() if key not in own.ids}
    for key, position in own.ids.items():
        other = used.ids.get(key) or unmatched.get(position.root_page)
        if other is not None and other.last > position.last:
            notes += _set_last_id(engine, position.table, other.last)
    for name, row in own.sequences.items():
        if name in used.sequences and _is_ahead(used.sequences[name], row):
            _set_sequence(engine, row, used.sequences[name].last, is_called=used.sequences[name].is_called)
    return notes


def is_behind(engine: apsw.Connection, used: Positions) -> bool:
    """Return whether `advance_to` would change the position of a table or sequence of the same name."""
    own = read_positions(engine)
    if any(key in own.ids and other.last > own.ids[key].last for key, other in used.ids.items()):
        return True
    pairs = ((other, own.sequences.get(name, other)) for name, other in used.sequences.items())
    return any(other != row and _is_ahead(other, row) for other, row in pairs)


def noted_ids(engine: apsw.Connection) -> dict[str, int]:
    """Return the content of `sqlite_sequence`, with the rows that `reserve_ids` has left."""
    if not engine.table_exists("main", "sqlite_sequence"):
        return {}
    query = "SELECT name, max(CAST(seq AS INT)) FROM sqlite_sequence WHERE seq > 0 GROUP BY name"
    return {row[0]: row[1] for row in engine.execute(query)}


def reserve_ids(engine: apsw.Connection, used: Positions, noted: dict[str, int]) -> None:
    """Keep the positions of tables that this version lacks. SQLite uses them if a migration creates the tables again.

    A table that only has its earlier name is left out, because renaming it again would give it two positions.
    """
    own_pages = {one.root_page for key, one in read_positions(engine).ids.items() if key not in used.ids}
    renamed = {one.table.name for one in used.ids.values() if one.root_page in own_pages}
    own = noted_ids(engine)
    reserved = {name: last for name, last in noted.items() if name not in renamed and last > own.get(name, 0)}
    if reserved:
        _create_sqlite_sequence(engine)
    for name, last in reserved.items():
        sequences.set_last_id(_runner(engine), name, last)


def skip_ahead(engine: apsw.Connection, count: int) -> list[str]:
    """Leave out this many values of all ids and sequences. Return notes for the operator."""
    own = read_positions(engine)
    catalog = catalog_of(engine)
    notes: list[str] = []
    for table, _, last in own.ids.values():
        definition = catalog.describe(table.name)
        assert definition is not None, "both have read one schema"
        assert table.alias is not None, "it has a position"
        bit_count = INTEGER_BITS.get(definition.columns[table.alias.place].type.name, 64)
        if last + count < 2 ** (bit_count - 1) - 1:
            notes += _set_last_id(engine, table, last + count)
        else:
            notes.append(f"the ids of {table.name} have no room to skip {count:,}, so they may repeat")
    for row in own.sequences.values():
        last = row.last + count * row.increment
        if row.lowest < last < row.highest:
            _set_sequence(engine, row, last, is_called=row.is_called)
        else:
            notes.append(f"the sequence {row.name} has no room to skip {count:,}, so its numbers may repeat")
    return notes


def _is_ahead(other: SequenceRow, own: SequenceRow) -> bool:
    if own.cycles:  # its values do not tell which position is the later one
        return True
    if other.last == own.last:
        return bool(other.is_called)
    return (other.last > own.last) == (own.increment > 0)


def _set_sequence(engine: apsw.Connection, row: SequenceRow, last: int, *, is_called: bool) -> None:
    """A position beyond the bounds exhausts the sequence, which is an error instead of a repeated number."""
    bounded = min(max(last, row.lowest), row.highest)
    sequences.move(_runner(engine), row.name, bounded, is_called or bounded != last)


def _set_last_id(engine: apsw.Connection, table: TableFacts, last: int) -> Iterator[str]:
    if not table.is_autoincrement:
        _add_autoincrement(engine, table.name)
        yield f"{table.name} now has AUTOINCREMENT, because SQLite would otherwise give its ids again"
    sequences.set_last_id(_runner(engine), table.name, last)


def _create_sqlite_sequence(engine: apsw.Connection) -> None:
    """Create it unless it exists, and make all other connections read the schema again."""
    engine.execute("CREATE TABLE quorate_undo (id INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE quorate_undo")


def _add_autoincrement(engine: apsw.Connection, name: str) -> None:
    """Edit the stored definition. The keyword has no effect on how rows are stored."""
    tokens = Tokens(Schema(engine).entries[folded(name)].sql)
    place = next(at for at in range(len(tokens)) if tokens.has(at, "primary key")) + 2
    if tokens[place] == "(":
        place = tokens.closing[place]
    else:
        if tokens[place] == "asc":
            place += 1
        if tokens.has(place, "on conflict"):
            place += 3
    tokens.texts[place - 1] += " AUTOINCREMENT"
    _create_sqlite_sequence(engine)
    engine.pragma("writable_schema", "on")
    try:
        text = tokens.text(0, len(tokens))
        engine.execute("UPDATE sqlite_schema SET sql = ? WHERE type = 'table' AND name = ?", (text, name))
    finally:
        engine.pragma("writable_schema", "reset")

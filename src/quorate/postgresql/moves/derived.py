"""What no stream carries: the values of sequences, and the rows of materialized views."""

import time
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from quorate.postgresql.moves.link import Link, batches
from quorate.postgresql.moves.record import Scope
from quorate.postgresql.moves.side import Relation, Side, in_scope, text_array
from quorate.postgresql.session import quoted_name, quoted_text

# Each sequence of a transaction needs an entry in the server's table of locks.
_SEQUENCES_PER_STATEMENT: Final = 200
_SEQUENCES: Final = """SELECT nspname, relname, seqincrement, seqmin, seqmax FROM pg_sequence
JOIN pg_class c ON c.oid = seqrelid JOIN pg_namespace n ON n.oid = relnamespace WHERE {} ORDER BY 1, 2"""
# The integer columns that a sequence fills, if an index can find their highest value at once.
_FILLED_COLUMNS: Final = """SELECT DISTINCT sn.nspname, s.relname, tn.nspname, t.relname, attname FROM (
  SELECT objid, refobjid, refobjsubid FROM pg_depend
    WHERE classid = 'pg_class'::regclass AND refclassid = classid AND deptype IN ('a', 'i')
  UNION SELECT refobjid, adrelid, adnum FROM pg_depend JOIN pg_attrdef d ON d.oid = objid
    WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass) AS uses (sequence, relation, number)
JOIN pg_class s ON s.oid = sequence AND s.relkind = 'S' JOIN pg_namespace sn ON sn.oid = s.relnamespace
JOIN pg_class t ON t.oid = relation JOIN pg_namespace tn ON tn.oid = t.relnamespace
JOIN pg_attribute ON attrelid = relation AND attnum = number JOIN pg_index ON indrelid = relation AND indkey[0] = number
JOIN pg_class i ON i.oid = indexrelid JOIN pg_am ON pg_am.oid = i.relam AND amname = 'btree'
WHERE atttypid IN ('int2'::regtype, 'int4'::regtype, 'int8'::regtype) AND indpred IS NULL AND indisvalid"""
# A view comes after all views that it reads, also through ordinary ones.
_VIEWS: Final = """WITH RECURSIVE uses AS (SELECT DISTINCT ev_class AS reader, refobjid AS source FROM pg_rewrite w
    JOIN pg_depend ON classid = 'pg_rewrite'::regclass AND objid = w.oid AND refclassid = 'pg_class'::regclass
    WHERE rulename = '_RETURN' AND refobjid <> ev_class),
  depths (oid, depth) AS (SELECT oid, 0 FROM pg_class WHERE relkind = 'm'
    UNION SELECT reader, depth + 1 FROM depths JOIN uses ON source = oid WHERE depth < 100)
SELECT nspname, relname, relispopulated FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind = 'm' AND {} ORDER BY (SELECT max(depth) FROM depths WHERE oid = c.oid), c.oid"""


class SequenceValue(NamedTuple):
    """As `setval` takes it."""

    last_value: int
    is_called: bool


def sequences_of(side: Side) -> list[Relation]:
    """Return those that move."""
    return [Relation(*row[:2]) for row in side.link.rows(_SEQUENCES.format(in_scope(side.record.scope)))]


def read_sequences(side: Side, sequences: Sequence[Relation]) -> dict[Relation, SequenceValue]:
    """Return their values. The fast function has none for a sequence that is new or was restarted."""
    values: dict[Relation, SequenceValue] = {}
    for batch in batches(sequences, _SEQUENCES_PER_STATEMENT):
        names = text_array([sequence.sql for sequence in batch])
        used = side.owner.column(f"SELECT pg_sequence_last_value(name::regclass) FROM unnest({names}) AS name")
        pairs = list(zip(batch, used, strict=True))
        values |= {sequence: SequenceValue(value, is_called=True) for sequence, value in pairs if value is not None}
        if unused := [sequence for sequence, value in pairs if value is None]:
            lines = side.owner.run(*(f"SELECT last_value, is_called FROM {sequence.sql}" for sequence in unused))
            for sequence, line in zip(unused, lines.splitlines(), strict=True):
                last_value, is_called = line.split("|")
                values[sequence] = SequenceValue(int(last_value), is_called == "t")
    return values


def write_sequences(
    side: Side, values: Mapping[Relation, SequenceValue], known: Mapping[Relation, SequenceValue]
) -> None:
    """Set the sequences whose value is not the known one."""
    changed = [(sequence, value) for sequence, value in values.items() if known.get(sequence) != value]
    for batch in batches(changed, _SEQUENCES_PER_STATEMENT):
        side.owner.run(
            *(
                f"SELECT setval({quoted_text(sequence.sql)}, '{value.last_value}', {value.is_called})"
                for sequence, value in batch
            )
        )


def copy_sequences(writer: Side, follower: Side) -> dict[Relation, SequenceValue]:
    """Give the follower the writer's values, and return them. The caller holds the locks."""
    sequences = sorted(set(sequences_of(writer)) & set(sequences_of(follower)))
    values = read_sequences(writer, sequences)
    write_sequences(follower, values, read_sequences(follower, sequences))
    return values


def skip_ids(side: Side, count: int) -> int:
    """Move each sequence past its columns, and then ahead by a count or half of what is left. Return their number."""
    rows = side.link.rows(_SEQUENCES.format(in_scope(side.record.scope)))
    limits = {Relation(schema, name): (step, low, high) for schema, name, step, low, high in rows}
    known = read_sequences(side, list(limits))
    used = {sequence: [value.last_value] for sequence, value in known.items()}
    for schema, name, *table, column in side.link.rows(_FILLED_COLUMNS):
        if (sequence := Relation(schema, name)) in limits:
            step, low, high = limits[sequence]
            column_sql = quoted_name(column)
            extreme = "max" if step > 0 else "min"
            used[sequence] += side.owner.column(
                f"SELECT {extreme}({column_sql}) FROM {Relation(*table).sql} "
                f"WHERE {column_sql} BETWEEN {low} AND {high} HAVING {extreme}({column_sql}) IS NOT NULL"
            )
    values = {}
    for sequence, (step, low, high) in limits.items():
        last, end = (max(used[sequence]), high) if step > 0 else (min(used[sequence]), low)
        # It keeps its remainder, which may be what sets it apart from the sequence of another shard.
        last += (known[sequence].last_value - last) % step
        last += step * max(0, min(count, (end - last) // step // 2))
        values[sequence] = SequenceValue(max(low, min(high, last)), is_called=True)
    write_sequences(side, values, known)
    return len(values)


def views_of(link: Link, scope: Scope) -> dict[Relation, bool]:
    """Return whether each materialized view has rows, in the order in which they can be refreshed."""
    return {Relation(schema, name): has_rows for schema, name, has_rows in link.rows(_VIEWS.format(in_scope(scope)))}


def refresh_views(side: Side, *, like: Side) -> int:
    """Compute the materialized views that have rows on some side, and empty the others. Return their number."""
    statements = [
        f"REFRESH MATERIALIZED VIEW {view.sql} WITH {'DATA' if has_rows else 'NO DATA'};\n"
        for view, has_rows in views_of(like.link, like.record.scope).items()
    ]
    if statements:
        # A new session, because their queries may depend on the database's time zone and search path.
        settings = "SET default_transaction_read_only = off; SET statement_timeout = 0; SET lock_timeout = '60s';\n"
        side.owner.clients.query(side.owner.place, settings + "".join(statements))
    return len(statements)


def note_followed(follower: Side, time_s: float) -> None:
    """Store that it has all commits before a time since 1970. A sequence holds that without a table."""
    follower.link.run(f"SELECT setval('quorate_move.followed_until', {int(time_s)})")


def followed_until(follower: Side) -> str:
    """Return that time in words."""
    time_s = follower.link.value("SELECT last_value FROM quorate_move.followed_until")
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(time_s)) if time_s else "the last switch"

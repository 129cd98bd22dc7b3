"""Sequences. Each is a row of one table, so backups and copies have its position.

A definition locks only that row. The steps of the other sequences go on, and its branch replays them.
"""

from collections.abc import Callable, Container
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from quorate.sql.concurrent.own_sequences import SEQUENCES
from quorate.sql.concurrent.row_keys import key_of_named_row
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.values import sql_error

TABLE: Final = SEQUENCES
Run: TypeAlias = Callable[..., list[Any]]
"""Runs a statement of SQLite with its parameters."""

_BITS: Final = {"int2": 16, "int4": 32, "int8": 64}
_NUMBERS: Final = {
    "increment": "increment",
    "minvalue": "lowest",
    "maxvalue": "highest",
    "start": "start",
    "cache": "cache",
}
_HAS_ROOM: Final = "iif(increment > 0, last <= highest - increment, last >= lowest - increment)"
_NEXT: Final = f"iif(NOT is_called, last, {_HAS_ROOM}, last + increment, increment > 0, lowest, highest)"


class SequenceRow(NamedTuple):
    """A row of the table."""

    name: str
    type: str = "int8"
    increment: int = 1
    lowest: int = 1
    highest: int = 2**63 - 1
    start: int = 1
    cycles: bool = False
    last: int = 1
    is_called: bool = False


class SequenceChange(NamedTuple):
    """What a definition has done to one sequence. It has no old name after CREATE, and no name after DROP."""

    old_name: str
    name: str
    # A table and a column, or nothing for NONE. None without OWNED BY.
    owned_by: tuple[str, ...] | None = None
    cache_count: int | None = None


class IdsChange(NamedTuple):
    """What ALTER SEQUENCE asks of the ids of rows. The caller does it, because their table defines their start."""

    table: str
    start: int | None
    restarts: bool
    # None for the start.
    next_id: int | None
    cache_count: int | None
    # Whether ids cannot follow its step or its bounds.
    is_irregular: bool
    new_name: str | None
    owned_by: tuple[str, ...] | None


class SequenceStore(Protocol):
    """The table of the sequences, as one definition uses it."""

    # See `DefinitionSite`.
    is_strict: bool

    def read(self) -> dict[str, SequenceRow]:
        """See `all_sequences`."""

    def maybe_lock(self, *names: str) -> bool:
        """Lock some sequences. Return False if another definition may have committed since `read`."""

    def write(self, name: str, row: SequenceRow | None, *, restarts: bool) -> None:
        """Create or replace a locked sequence, or for None drop it. Unless it restarts, it keeps its position."""


DEFINITION: Final = (
    f"CREATE TABLE IF NOT EXISTS {TABLE} ({', '.join(SequenceRow._fields)}, PRIMARY KEY (name)) WITHOUT ROWID"
)


def key_of_sequence(name: str) -> str:
    """Return what its steps and its definitions lock."""
    return key_of_named_row(TABLE, name)


def all_sequences(run: Run) -> dict[str, SequenceRow]:
    """Return the sequences by their names, without those of keys that are the ids of rows."""
    exists = run("SELECT 1 FROM main.sqlite_schema WHERE name = ?", (TABLE,))
    return {row[0]: SequenceRow(*row) for row in (run(f"SELECT * FROM {TABLE} ORDER BY name") if exists else ())}


def advance(run: Run, name: str) -> int | None:
    """Return the next value; None if there is no such sequence."""
    where = f"name = ? AND (cycles OR NOT is_called OR {_HAS_ROOM})"
    rows = run(f"UPDATE {TABLE} SET last = {_NEXT}, is_called = 1 WHERE {where} RETURNING last", (name,))
    if not rows and name in all_sequences(run):
        raise exhausted(name)
    return int(rows[0][0]) if rows else None


def reserve(run: Run, name: str, count: int) -> range:
    """Return the next values of a sequence that was called; none if it ends before the last one."""
    end = "last + ?2 * increment"
    where = f"name = ?1 AND is_called AND typeof({end}) = 'integer' AND {end} BETWEEN lowest AND highest"
    for last, step in run(f"UPDATE {TABLE} SET last = {end} WHERE {where} RETURNING last, increment", (name, count)):
        return range(last - (count - 1) * step, last + step, step)
    return range(0)


def move(run: Run, name: str, value: int, is_called: int) -> int | None:
    """Like `advance`, for `setval`."""
    text = f"UPDATE {TABLE} SET last = ?2, is_called = ?3 WHERE name = ?1 AND ?2 BETWEEN lowest AND highest RETURNING 1"
    if not (rows := run(text, (name, value, is_called))) and name in all_sequences(run):
        raise sql_error("22003", f'setval: value {value} is out of bounds for sequence "{name}"')
    return value if rows else None


def exhausted(name: str) -> Exception:
    """Return the error for a sequence without a next value. The name is empty if it is unknown."""
    if not name:
        return sql_error("2200H", "nextval: reached the end of the sequence of a key")
    return sql_error("2200H", f'nextval: reached the end of sequence "{name}"')


def missing_sequence(name: str) -> Exception:
    """Return the error for a name that no sequence has."""
    return sql_error("42P01", f'sequence "{name}" does not exist')


def set_last_id(run: Run, table: str, last: int, schema: str = "main") -> None:
    """Move the sequence of a key that is the id of its row. New ids are also above all that exist."""
    if not run(f"UPDATE {schema}.sqlite_sequence SET seq = ?2 WHERE name = ?1 RETURNING 1", (table, last)):
        run(f"INSERT INTO {schema}.sqlite_sequence VALUES (?, ?)", (table, last))


def define_sequence(
    store: SequenceStore, text: str, table_of: Callable[[str], str | None], dropped: Container[str]
) -> list[SequenceChange | IdsChange]:
    """Run CREATE, ALTER or DROP SEQUENCE. The function returns the table whose ids have a name.

    DROP also accepts the names in `dropped`.
    """
    changes: list[SequenceChange | IdsChange] = []
    reader, known = Reader(text), store.read()
    verb, _ = reader.expect("create", "alter", "drop"), reader.expect("sequence")
    is_lenient = reader.take("if not exists" if verb == "create" else "if exists")
    for name in reader.listed(reader.table_name) if verb == "drop" else [reader.table_name()]:
        table = None if name in known else table_of(name)
        if verb == "drop" and name in dropped and name not in known:
            changes.append(SequenceChange(name, ""))
        elif (name in known or table is not None) == (verb == "create") or (table and verb == "drop"):
            # The sequence of ids has followed its table to the new name already.
            if not is_lenient and not (reader.take("rename to") and table_of(reader.name())):
                raise (
                    sql_error("42P07", f'sequence "{name}" already exists')
                    if verb == "create"
                    else missing_sequence(name)
                )
        elif table is not None:
            changes.append(_change_of_ids(reader, name, table))
        else:
            if verb == "drop":
                row = None
                changes.append(SequenceChange(name, ""))
            else:
                given = _options(reader)
                row = _with_options(given, known.get(name), name)
                changes.append(
                    SequenceChange(name if verb == "alter" else "", row.name, given.get("owned_by"), given.get("cache"))
                )
                if row.name != name and (row.name in known or (store.is_strict and table_of(row.name))):
                    raise sql_error("42P07", f'relation "{row.name}" already exists')
            if not store.maybe_lock(name, name if row is None else row.name):
                return define_sequence(store, text, table_of, dropped)
            store.write(name, row, restarts="restart" in reader.words)
    return changes


def _change_of_ids(reader: Reader, name: str, table: str) -> IdsChange:
    given = _options(reader)
    row = _with_options(given, SequenceRow(name), name)
    has_bounds = row.lowest != 1 or row.highest not in {2 ** (bits - 1) - 1 for bits in _BITS.values()}
    return IdsChange(
        table,
        start=given.get("start"),
        restarts="last" in given,
        next_id=given.get("last"),
        cache_count=given.get("cache"),
        is_irregular=row.increment != 1 or row.cycles or has_bounds,
        new_name=given.get("name"),
        owned_by=given.get("owned_by"),
    )


def new_sequence(name: str, options: str) -> SequenceRow:
    """Return the row that CREATE SEQUENCE would store."""
    return _with_options(_options(Reader(options)), None, name)


def cache_size(options: str) -> int:
    """Return what the options of a sequence say after CACHE."""
    return int(_options(Reader(options)).get("cache", 1))


def _options(reader: Reader) -> dict[str, Any]:
    given: dict[str, Any] = {}
    while reader.word:
        word = reader.expect(
            *_NUMBERS, "restart", "no minvalue", "no maxvalue", "no cycle", "cycle", "as", "rename to", "owned by"
        )
        if word in _NUMBERS or word == "restart":
            has_number = reader.take("by", "with") or word != "restart" or (reader.word and not reader.is_name)
            given[_NUMBERS.get(word, "last")] = reader.integer() if has_number else None
        elif word.endswith("cycle"):
            given["cycles"] = word == "cycle"
        elif word.startswith("no "):
            given[_NUMBERS[word[3:]]] = None
        elif word == "owned by":
            given["owned_by"] = _owner(reader)
        else:
            given |= {"type": reader.type().name} if word == "as" else {"name": reader.name()}
    if given.get("cache", 1) < 1:
        raise sql_error("22023", f"CACHE ({given['cache']}) must be greater than zero")
    return given


def _owner(reader: Reader) -> tuple[str, ...]:
    if reader.take("none"):
        return ()
    names = [reader.name()]
    while reader.take("."):
        names.append(reader.name())
    if len(names) < 2:
        raise sql_error("42601", "OWNED BY needs table.column or NONE")
    return tuple(names[-2:])


def _with_options(given: dict[str, Any], old: SequenceRow | None, name: str) -> SequenceRow:
    row = (old or SequenceRow(name))._asdict()
    row.update(dict.fromkeys(() if old else ("lowest", "highest", "start", "last")))
    limit = 1 << _BITS[row["type"]] - 1
    if given.get("type") in _BITS:  # a bound at the end of the old type moves to the end of the new one
        new_limit = 1 << _BITS[given["type"]] - 1
        if row["lowest"] == -limit:
            row["lowest"] = -new_limit
        if row["highest"] == limit - 1:
            row["highest"] = new_limit - 1
    row |= given | ({"is_called": False} if "last" in given else {})
    if row["type"] not in _BITS or not row["increment"]:
        raise sql_error("22023", "a sequence needs an integer type, and an INCREMENT other than zero")
    limit, rises = 1 << _BITS[row["type"]] - 1, row["increment"] > 0
    defaults = {"lowest": 1 if rises else -limit, "highest": limit - 1 if rises else -1}
    row |= {key: value for key, value in defaults.items() if row[key] is None}
    for key, source in (("start", "lowest" if rises else "highest"), ("last", "start")):
        row[key] = row[source] if row[key] is None else row[key]
        if not -limit <= row["lowest"] <= row[key] <= row["highest"] < limit:
            raise sql_error(
                "22023",
                f'sequence "{name}" needs {row["lowest"]} <= {row[key]} <= {row["highest"]} within {row["type"]}',
            )
    return SequenceRow(*(row[field] for field in SequenceRow._fields))

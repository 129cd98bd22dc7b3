"""Reads a COPY statement, with its options in parentheses or in the syntax before PostgreSQL 9."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from quorate.sql.typed.wire.copy_formats import BinaryFormat, CopyFormat, CopyLayout, CsvFormat, TextFormat
from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax.reader import Reader, unsupported
from quorate.sqlbase.values import FORMS, sql_error

_OF_COLUMNS: Final = ("force_quote", "force_not_null", "force_null")
_OF_BINARY: Final = ("format", "freeze", "encoding")
_OF_TEXT: Final = (*_OF_BINARY, "delimiter", "null", "header")
_OPTIONS: Final = {"binary": _OF_BINARY, "text": _OF_TEXT, "csv": (*_OF_TEXT, "quote", "escape", *_OF_COLUMNS)}


@dataclass
class CopyStatement:
    """What a statement says. It has either a table or a query."""

    is_input: bool = False
    table: str = ""
    # The table as it was written.
    target: str = ""
    column_names: list[str] = field(default_factory=list)
    query: str = ""
    # Only those in `_OF_COLUMNS` have several values.
    options: dict[str, list[str]] = field(default_factory=dict)

    def option(self, name: str, default: str = "") -> str:
        """Return the value of an option."""
        return self.options.get(name, [default])[0]

    def add_option(self, name: str, values: list[str]) -> None:
        """Set an option that has no value yet."""
        if name in self.options:
            raise sql_error("42601", "conflicting or redundant options")
        self.options[name] = values

    def format_for(self, names: Sequence[str]) -> CopyFormat:
        """Return a new reader or writer for some columns."""
        if self.option("format") == "binary":
            return BinaryFormat()
        is_csv = self.option("format") == "csv"
        quote = self.option("quote", '"')
        layout = CopyLayout(
            self.option("delimiter", "," if is_csv else "\t").encode(),
            self.option("null", "" if is_csv else "\\N").encode(),
            quote.encode(),
            self.option("escape", quote).encode(),
            *(_places(self.options.get(one, []), names) for one in _OF_COLUMNS),
        )
        _check_layout(layout, is_csv=is_csv)
        return CsvFormat(layout) if is_csv else TextFormat(layout)


def _places(chosen: list[str], names: Sequence[str]) -> frozenset[int]:
    places = {folded(name): place for place, name in enumerate(names)}
    if chosen == ["*"]:
        return frozenset(range(len(names)))
    for name in chosen:
        if folded(name) not in places:
            raise sql_error("42703", f'column "{name}" is not among those of COPY')
    return frozenset(places[folded(name)] for name in chosen)


def _check_layout(layout: CopyLayout, *, is_csv: bool) -> None:
    if any(len(one) != 1 for one in (layout.delimiter, layout.quote, layout.escape)):
        raise sql_error("0A000", "COPY delimiter, quote and escape must each be a single one-byte character")
    if set(layout.delimiter + layout.null + layout.quote + layout.escape) & set(b"\r\n"):
        raise sql_error("22023", "the options of COPY cannot use newline or carriage return")
    reserved = layout.quote if is_csv else b"\\.abcdefghijklmnopqrstuvwxyz0123456789"
    if layout.delimiter in reserved:
        raise sql_error("22023", f'COPY delimiter cannot be "{layout.delimiter.decode()}"')
    if layout.delimiter in layout.null or (is_csv and layout.quote in layout.null):
        raise sql_error("0A000", "COPY delimiter and quote must not appear in the NULL specification")


def parse_copy(text: str) -> CopyStatement:
    """Read a plain statement."""
    reader = Reader(text)
    copy = CopyStatement()
    reader.expect("copy")
    if reader.take("binary"):
        copy.add_option("format", ["binary"])
    if reader.take("("):
        copy.query = ", ".join(reader.listed(reader.item))
        reader.expect(") to")
    else:
        start = reader.place
        copy.table = reader.table_name()
        copy.target = reader.source(start)
        if reader.word == "(":
            copy.column_names = reader.enclosed(reader.name)
        copy.is_input = reader.expect("from", "to") == "from"
    if reader.is_string or reader.word == "program":
        raise sql_error("42501", "COPY cannot use a file or a program; use STDIN or STDOUT, as psql's \\copy does")
    reader.expect("stdin", "stdout")
    reader.take("with")
    if reader.word == "(":
        reader.enclosed(lambda: copy.add_option(*_option(reader)))
    while reader.word:
        copy.add_option(*_old_option(reader))
    _check_options(copy)
    return copy


def _option(reader: Reader) -> tuple[str, list[str]]:
    name = reader.expect(*_OPTIONS["csv"])
    if name in _OF_COLUMNS:
        return name, ["*"] if reader.take("*") else reader.enclosed(reader.name)
    if name in ("header", "freeze") and reader.word in (",", ")"):
        return name, ["true"]
    return name, [reader.option_value()]


def _old_option(reader: Reader) -> tuple[str, list[str]]:
    if reader.word == "where":
        raise unsupported("COPY with WHERE", "copy into another table, and insert from there")
    if name := reader.take("binary", "csv"):
        return "format", [name]
    if name := reader.take("header", "freeze"):
        return name, ["true"]
    if name := reader.take("force quote", "force not null", "force null"):
        return name.replace(" ", "_"), ["*"] if reader.take("*") else reader.listed(reader.name)
    name = reader.expect("delimiter", "null", "quote", "escape", "encoding")
    reader.take("as")
    return name, [reader.string()]


def _check_options(copy: CopyStatement) -> None:
    kind = copy.option("format", "text")
    if kind not in _OPTIONS:
        raise sql_error("22023", f'COPY format "{kind}" not recognized')
    if copy.option("header").lower() == "match":
        if not copy.is_input:
            raise unsupported("HEADER MATCH in COPY TO")
    elif not FORMS["bool"].parse(copy.option("header", "false")):
        copy.options.pop("header", None)
    misplaced = ["force_quote"] if copy.is_input else ["force_not_null", "force_null"]
    for name in copy.options:
        if name not in _OPTIONS[kind] or name in misplaced:
            raise unsupported(f"the option {name} in this format or direction of COPY")
    if copy.option("encoding", "utf8").lower() not in ("utf8", "utf-8", "unicode"):
        raise unsupported("COPY with another encoding than UTF8", "convert the file with iconv")

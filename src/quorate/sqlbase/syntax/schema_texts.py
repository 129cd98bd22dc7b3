"""Names in source texts, and notes: comments in stored definitions with what SQLite has no place for.

A note follows the name of what it describes. SQLite keeps it there when any connection alters the table.
"""

import re
from collections.abc import Container, Iterator, Mapping, Sequence
from itertools import count
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from quorate.sqlbase.core import Tokens, folded, quoted
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.syntax.schema_model import IndexDefinition, Part

P = TypeVar("P", bound=Part)

INTERNAL: Final = "quorate_"
QUERY_PREFIX: Final = f"{INTERNAL}query_"
"""Before the name of a materialized view: that of the view with its query."""
_NOTE: Final = re.compile(r"\A\s*/\*pg (\{.*?\})\*/")
_NAME_BYTES_MAX: Final = 63
# A table may have columns with the names of these words.
_KEYWORDS: Final = (
    *("at time zone", "with time zone", "without time zone", "similar to", "is unknown", "is not unknown"),
    *("is", "in", "distinct", "collate", "array [", "trim ( both", "trim ( leading", "trim ( trailing"),
    *("case", "when", "then", "else", "end", "and", "or", "not", "null", "true", "false", "from", "for", "as"),
)
_OPERATORS: Final = ("between", "like", "ilike", "escape")


def noted(name: str, part: Part) -> str:
    """Return a name as SQL, with a note."""
    note = msgspec.json.encode(part).decode().replace("*/", r"*\/")
    return f"{quoted(name)} /*pg {note}*/"


def note_after(tokens: Tokens, place: int, kind: type[P]) -> P | None:
    """Return the note of the name at a place."""
    found = _NOTE.match(tokens.text(place + 1, place + 2))
    return None if found is None else msgspec.json.decode(found[1], type=kind)


def name_place(tokens: Tokens) -> int:
    """Return where a stored definition has its name. SQLite stores neither TEMP, IF NOT EXISTS nor a schema."""
    return 3 if tokens[1] in ("unique", "virtual") else 2


def with_note(definition: str, name: str, part: Part) -> str:
    """Return a stored definition with another name and note."""
    place = name_place(tokens := Tokens(definition))
    rest = _NOTE.sub("", tokens.texts[place + 1], 1) + tokens.text(place + 2)
    return f"{tokens.text(0, place)} {noted(name, part)}{rest}"


def _names(reader: Reader) -> Iterator[tuple[int, str]]:
    """Yield the names that may be those of columns or tables, with their places."""
    while reader.word:
        if reader.take("is json", "is not json"):
            reader.json_test()
            continue
        place, words = reader.place, reader.words
        if words[place - 1] != "." and (reader.word != "end" or "case" in words) and reader.take(*_KEYWORDS):
            continue
        if not reader.is_name:
            reader.next()
            continue
        name = folded(reader.name())
        is_other = words[place - 1] in ("::", "as", "collate") or words[place - 2 : place] == ["extract", "("]
        is_other |= _is_syntax(words[place - 1], words[place], reader.word)
        if words[place - 1] == "into" or not (is_other or reader.word == "(" or reader.is_string):
            yield place, name


def _is_syntax(before: str, word: str, after: str) -> bool:
    """Return whether a word that may be a column elsewhere is a part of a type or an operator here."""
    if word in ("year", "month", "day", "hour", "minute", "second"):
        return before.startswith("'")
    if word in _OPERATORS:
        return (
            (after[:1].isalnum() or after.startswith('"')) and after not in (*_KEYWORDS, *_OPERATORS) and before != "."
        )
    return (before, word) in (("double", "precision"), ("character", "varying"))


def mentioned(*texts: str, with_qualifiers: bool = False) -> set[str]:
    """Return the folded names in some source texts, except those of functions and types."""
    readers = map(Reader, filter(None, texts))
    return {name for one in readers for place, name in _names(one) if with_qualifiers or one.words[place + 1] != "."}


def renamed(text: str, names: Mapping[str, str], only: Container[int] | None = None) -> str:
    """Replace folded names in a source text, or only some of their occurrences, which are numbered from 0."""
    reader, start, pieces = Reader(text), 0, []
    for number, (place, name) in enumerate([one for one in _names(reader) if one[1] in names]):
        if only is None or number in only:
            pieces += [reader.source(start, place), quoted(names[name])]
            start = place + 1
    return " ".join([*pieces, reader.source(start)]).strip()


def type_places(text: str, name: str) -> list[int]:
    """Return the places where a source text has a name as the type of a cast or of a literal."""
    reader = Reader(text)
    places = []
    # The word before each open parenthesis. AS is followed by a type only directly inside of CAST.
    callers = [""]
    before = ""
    while reader.word:
        reader.take("public .")
        place = reader.place
        word = reader.word
        if reader.is_name:
            is_cast = before == "::" or (before == "as" and callers[-1] == "cast")
            if reader.name() == name and (is_cast or reader.is_string):
                places.append(place)
        else:
            reader.next()
        if word == "(":
            callers.append(before)
        elif word == ")":
            callers.pop()
        before = word
    return places


def with_words_replaced(text: str, places: Sequence[int], new: str) -> str:
    """Replace the words at some places of a source text."""
    for place in places:
        reader = Reader(text)
        text = f"{reader.source(0, place)} {new} {reader.source(place + 1, len(reader.words))}".strip()
    return text


def columns_of(index: IndexDefinition) -> set[str]:
    """Return the folded names that an index depends on."""
    return mentioned(index.condition, *(part.value for part in index.parts)).union(map(folded, index.include))


def with_renamed_columns(index: IndexDefinition, names: Mapping[str, str]) -> IndexDefinition:
    """Replace folded names in an index."""
    parts = tuple(
        replace(one, column=names.get(folded(one.column), one.column), expression=renamed(one.expression, names))
        for one in index.parts
    )
    include = tuple(names.get(folded(one), one) for one in index.include)
    return replace(index, parts=parts, include=include, condition=renamed(index.condition, names))


def shortened(name: str) -> str:
    """Return what PostgreSQL keeps of a name. See `long_names.py`."""
    return name.encode()[:_NAME_BYTES_MAX].decode(errors="ignore")


def chosen_name(table: str, columns: Sequence[str], kind: str, taken: Container[str] = ()) -> str:
    """Return the name that PostgreSQL gives to a constraint, an index or a sequence. `taken` has folded names."""
    end = {"primary key": "pkey", "unique": "key", "foreign key": "fkey", "exclude": "excl"}.get(kind, kind)
    middle = "" if end == "pkey" or (end == "check" and len(columns) > 1) else "_".join(columns)

    def numbered(number: int) -> str:
        parts = [table, middle, f"{end}{number or ''}"]
        while len((name := "_".join(filter(None, parts))).encode()) > _NAME_BYTES_MAX:
            longer = int(len(parts[1]) >= len(parts[0]))
            parts[longer] = parts[longer][:-1]
        return name

    return next(name for name in map(numbered, count()) if folded(name) not in taken)

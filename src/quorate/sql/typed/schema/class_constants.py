"""Constants of the type regclass in defaults and views. They are stored as text, which must be the one that prints."""

from collections.abc import Iterator
from typing import Final

from quorate.sqlbase.core import folded
from quorate.sqlbase.syntax.reader import Reader, literal
from quorate.sqlbase.syntax.schema_texts import with_words_replaced
from quorate.sqlbase.values import quote_ident

_CASTS: Final = (":: regclass", "as regclass", ":: pg_catalog . regclass", "as pg_catalog . regclass")
_CALLS: Final = tuple(f"{name} ({rest}" for name in ("nextval", "currval", "setval") for rest in (" cast (", " (", ""))
_COMPARISONS: Final = frozenset(("=", "<>", "!="))


def class_constants(source: str) -> Iterator[tuple[int, str]]:
    """Yield the place and the relation of each constant whose text can show.

    That leaves out the sequence of `nextval`, and what is compared with a column, which has a name as it was written.
    """
    if "regclass" not in folded(source):
        return
    reader = Reader(source)
    while reader.word:
        if reader.take(*_CALLS) or not reader.is_string:
            reader.next()
            continue
        place = reader.place
        before = reader.words[place - 1]
        text = reader.string()
        if not (reader.take(*_CASTS) or before == "regclass") or reader.word == "[":
            continue
        if reader.words[place + 1] == "as" and reader.take(")"):
            before = reader.words[place - 3]
        if reader.word == "::" or _COMPARISONS.isdisjoint((before, reader.word)):
            name = Reader(text)
            name.take("public .", '"public" .', "pg_catalog .", "pg_temp .")
            if name.is_name and not name.peek():
                yield place, name.name()


def with_printed_classes(source: str, old: str = "", new: str = "") -> str:
    """Spell the constants as PostgreSQL prints them. One relation may have got a new name."""
    for place, name in list(class_constants(source)):
        printed = literal(quote_ident(new if name == old else name))
        if Reader(source).source(place, place + 1) != printed:
            source = with_words_replaced(source, [place], printed)
    return source

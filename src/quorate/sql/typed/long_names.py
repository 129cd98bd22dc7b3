"""Shortens names to 63 bytes, as PostgreSQL does.

Connections under the released engine names store them whole. So a long name that the schema has stays as it is.
"""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from quorate.sql.typed.schema.catalog import Catalog
from quorate.sqlbase.core import POSTGRESQL, folded, lex, quoted
from quorate.sqlbase.syntax.reader import Reader
from quorate.sqlbase.syntax.schema_texts import shortened

_KEPT_LENGTH_MAX: Final = 16_384
_SHORT_AND_ASCII: Final = re.compile(
    r"""(?:[^'"\w$\x80-\U0010ffff]++|[\w$]{1,63}+(?![\w$])|"[ !#-~]{0,63}+"(?!")|'[^']*+')*+""", re.ASCII
)
_match_once: Final = lru_cache(1024)(_SHORT_AND_ASCII.fullmatch)


def may_have_long_names(plain: str) -> bool:
    """Test the text of a `PlainStatement`. This is much faster than the lexer."""
    match = _match_once if len(plain) <= _KEPT_LENGTH_MAX else _SHORT_AND_ASCII.fullmatch
    return match(plain) is None


def with_short_names(text: str, stays_whole: Callable[[str], bool]) -> str:
    """Shorten the names in a statement, or in the body of a routine."""
    pieces = []
    copied = 0
    for token in lex(text, POSTGRESQL):
        if token.kind in ("word", "name") and shortened(token.text) != token.text:
            name = Reader(token.text).name()
            if shortened(name) != name and not stays_whole(name):
                pieces += [text[copied : token.start], quoted(shortened(name))]
                copied = token.end
    return "".join([*pieces, text[copied:]])


def is_defined(catalog: Catalog, name: str) -> bool:
    """Return whether anything but a sequence has a name."""
    names = {*catalog.by_name, *catalog.enums(), *catalog.named("collation"), *catalog.routines.functions}
    names.update(one.name for one in catalog.special)
    names.update(one.name for one in catalog.routines.triggers)
    for entry in catalog.mentioning(name, "table") + catalog.mentioning(name, "view"):
        if table := catalog.describe(entry.name):
            names.update(one.name for one in table.columns)
            names.update(one.name for one in table.constraints)
    return folded(name) in map(folded, names)

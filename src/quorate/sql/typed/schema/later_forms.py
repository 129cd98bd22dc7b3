"""Finds the functions and collations in a stored definition that the library has only since SQL format 3."""

from typing import Final

from quorate.sqlbase.core import Tokens

TYPES_OF_FORMAT_3: Final = ("citext", "hstore", "jsonpath", "record")
# How their names begin after `pg_`.
_STEMS: Final = (*TYPES_OF_FORMAT_3, "ascii_initcap", "ascii_pattern", "is_json", "tsquery_order", "zone_picture")


def form_of_format_3(definition: str) -> str:
    """Return a name for the first of them, or the empty text."""
    if not any(stem in definition for stem in _STEMS):
        return ""
    tokens = Tokens(definition)
    for place, word in enumerate(tokens.words):
        names = []
        if word == "pg_cast" and tokens[place + 1] == "(":  # its last argument names two types
            names = tokens[tokens.closing[place + 1] - 1].strip("'").split()
        elif tokens[place + 1] == "(" or tokens[place - 1] == "collate":
            names = tokens.name(place).split("pg_", 1)[1:]
        if found := [name for name in names if name.startswith(_STEMS)]:
            return found[0]
    return ""

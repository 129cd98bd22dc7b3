"""The configurations of text search, which turn tokens into lexemes."""

import importlib
import re
from collections.abc import Iterator
from functools import cache, lru_cache
from typing import Any, Final

from quorate.sqlbase.values import letters
from quorate.sqlbase.values.search_tokens import SearchToken, plain_words, tokens_of
from quorate.sqlbase.values.signatures import function
from quorate.sqlbase.values.stop_words import STOP_WORDS
from quorate.sqlbase.values.types import sql_error

DEFAULT_CONFIGURATION: Final = "english"
CURRENT_CONFIGURATION: Final = "pg_search_configuration()"
POSITION_MAX: Final = 16_383

_STEMMED_BYTES_MAX: Final = 1000
_WITHOUT_POSITION: Final = ("space", "tag", "markup")
_HAS_DIGIT: Final = re.compile("[0-9]").search
# Indexes store stems, and other versions have other ones.
_STEMMER_VERSION: Final = "2.2.0"
_LANGUAGES: Final = (
    *("arabic", "armenian", "basque", "catalan", "danish", "dutch", "english", "finnish", "french"),
    *("german", "greek", "hindi", "hungarian", "indonesian", "irish", "italian", "lithuanian", "norwegian"),
    *("portuguese", "romanian", "russian", "serbian", "spanish", "swedish", "tamil", "turkish", "yiddish"),
)


@function()
def _search_configuration() -> str:
    """A connection that has settings replaces it."""
    return DEFAULT_CONFIGURATION


@cache
def _stemmer_class(language: str) -> Any:
    from importlib import metadata

    if metadata.version("snowballstemmer") != _STEMMER_VERSION:
        remedy = f"install snowballstemmer=={_STEMMER_VERSION}"
        raise sql_error("55000", f"text search needs other stemmers than the installed ones; {remedy}")
    return getattr(importlib.import_module(f"snowballstemmer.{language}_stemmer"), f"{language.title()}Stemmer")


@lru_cache(maxsize=64)
def configuration_named(name: str) -> str:
    """Return the plain name of a configuration, or refuse it."""
    plain = name.strip().lower().removeprefix("pg_catalog.").strip('"')
    if plain != "simple" and plain not in _LANGUAGES:
        known = ", ".join(["simple", *_LANGUAGES])
        raise sql_error("0A000", f'the text search configuration "{name}" is not supported; use one of {known}')
    return plain


def lowered(text: str) -> str:
    """Return text in lower case. Unlike `lower`, text search maps each character by itself, and to one character."""
    return text.lower() if text.isascii() else text.translate(letters.table("simple lower"))


@lru_cache(maxsize=20_000)
def _lexeme(language: str, kind: str, text: str) -> str:
    word = lowered(text)
    if language == "simple" or kind not in ("word", "compound") or _HAS_DIGIT(word):
        return word
    if language in ("russian", "hindi") and text.isascii():
        language = "english"
    if word in STOP_WORDS.get(language, ()):
        return ""
    if len(text.encode()) > _STEMMED_BYTES_MAX:
        return word
    return _stemmer_class(language)().stemWord(word) or word  # a stemmer has state, so threads cannot share one


def analyzed(configuration: str, text: str) -> Iterator[tuple[SearchToken, str, int]]:
    """Yield each token with its lexeme, which may be empty, and its position. A stop word takes a position too."""
    language, position = configuration_named(configuration), 0
    for token in tokens_of(text):
        if token.kind in _WITHOUT_POSITION:
            yield token, "", position
        else:
            position = min(position + 1, POSITION_MAX)
            yield token, _lexeme(language, *token), position


def lexemes_of(configuration: str, text: str) -> list[str]:
    """Return the lexeme at each position, as `analyzed` finds them."""
    language = configuration_named(configuration)
    if (words := plain_words(text)) is not None:
        return [_lexeme(language, "word", one) for one in words]
    return [_lexeme(language, *one) for one in tokens_of(text) if one.kind not in _WITHOUT_POSITION]

"""The configurations of text search, which turn tokens into lexemes."""

import hashlib
import importlib
import inspect
import re
from collections.abc import Iterator
from functools import cache, lru_cache
from typing import Any, Final

from quorate.sqlvalues import letters
from quorate.sqlvalues.search_tokens import SearchToken, plain_words, tokens_of
from quorate.sqlvalues.signatures import function
from quorate.sqlvalues.stop_words import STOP_WORDS
from quorate.sqlvalues.types import sql_error

DEFAULT_CONFIGURATION: Final = "english"
CURRENT_CONFIGURATION: Final = "pg_search_configuration()"
POSITION_MAX: Final = 16_383

_STEMMED_BYTES_MAX: Final = 1000
_WITHOUT_POSITION: Final = ("space", "tag", "markup")
_HAS_DIGIT: Final = re.compile("[0-9]").search
# Indexes store stems, so a stemmer is used only if its source is that of snowballstemmer 2.2.0.
_DIGESTS: Final = {
    "arabic": "642f6b85a85587ad",
    "armenian": "be60dde37a70b78d",
    "basque": "7144f1bb7dd990e8",
    "catalan": "c087d09edc83ead0",
    "danish": "e1c11f89e51bbd67",
    "dutch": "e444426adee92b0b",
    "english": "e26cec4c343475bd",
    "finnish": "6a4a86a97cdcbec6",
    "french": "62eb402ef0b6cd83",
    "german": "5b39ce4943ee85b2",
    "greek": "9976c8281f14867a",
    "hindi": "6b0c9133d7d088b6",
    "hungarian": "c91d1b18089c9a68",
    "indonesian": "24cc2f5e814cb9b9",
    "irish": "3efde40016ed1102",
    "italian": "84df0c71ae6c96b5",
    "lithuanian": "1c0128bcf315b929",
    "norwegian": "6decb78f76faab65",
    "portuguese": "33a7d7029edb741b",
    "romanian": "0df652544559506e",
    "russian": "35dcf2995e781eab",
    "serbian": "e6c5fa905ca563cf",
    "spanish": "3bf43a71d1c1ff88",
    "swedish": "9773e1694695a643",
    "tamil": "571a1132a8e98fed",
    "turkish": "596498436ca2ef0e",
    "yiddish": "a53b6ac01ccfadba",
}


@function()
def _search_configuration() -> str:
    """A connection that has settings replaces it."""
    return DEFAULT_CONFIGURATION


@cache
def _stemmer_class(language: str) -> Any:
    modules = [importlib.import_module(f"snowballstemmer.{name}") for name in ("basestemmer", f"{language}_stemmer")]
    if not hashlib.sha256("".join(map(inspect.getsource, modules)).encode()).hexdigest().startswith(_DIGESTS[language]):
        raise sql_error(
            "55000", "text search needs other stemmers than the installed ones; install snowballstemmer==2.2.0"
        )
    return getattr(modules[1], f"{language.title()}Stemmer")


@lru_cache(maxsize=64)
def configuration_named(name: str) -> str:
    """Return the plain name of a configuration, or refuse it."""
    plain = name.strip().lower().removeprefix("pg_catalog.").strip('"')
    if plain != "simple" and plain not in _DIGESTS:
        known = ", ".join(["simple", *_DIGESTS])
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

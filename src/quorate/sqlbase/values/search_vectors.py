"""The type tsvector: the lexemes of a document, each with its positions and their weights."""

import re
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice
from typing import Any, Final, TypeAlias

from quorate.sqlbase.values.array_text import dumped, flattened, unpacked
from quorate.sqlbase.values.forms import FORMS, ValueForm
from quorate.sqlbase.values.json_text import parsed
from quorate.sqlbase.values.search_tokens import LEXEME_BYTES_MAX, SPACES
from quorate.sqlbase.values.search_words import CURRENT_CONFIGURATION, POSITION_MAX, lexemes_of
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.types import sql_error

# Lexeme → position → index in WEIGHTS.
Lexemes: TypeAlias = dict[str, dict[int, int]]

WEIGHTS: Final = "DCBA"
QUOTED: Final = r"'(?:[^'\\]++|''|\\.)++'"

_POSITIONS_COUNT_MAX: Final = 256
_ENTRY: Final = re.compile(
    rf"({QUOTED}|(?:[^{SPACES}'\\]|\\.)(?:[^{SPACES}:\\]|\\.)*+)"
    rf"(?::((?:\d{{1,9}}[a-d*]?,)*+\d{{1,9}}[a-d*]?)(?![^{SPACES}])|(?!:))|[^{SPACES}]",
    re.DOTALL | re.ASCII | re.IGNORECASE,
)


def quoted_lexeme(lexeme: str) -> str:
    """Return a lexeme as vectors and queries print it."""
    return "'" + lexeme.replace("\\", "\\\\").replace("'", "''") + "'"


def read_lexeme(text: str) -> str:
    """Remove the quotes and escapes of a lexeme."""
    if text[0] != "'":
        return re.sub(r"(?s)\\(.)", r"\1", text)
    text = text[1:-1]
    return re.sub(r"(?s)[\\'](.)", r"\1", text) if "'" in text or "\\" in text else text


@lru_cache(maxsize=8)
def read_vector(text: str) -> Lexemes:
    """Return the entries of a vector. Callers share them, and must not change them."""
    lexemes: Lexemes = {}
    for word, places in _ENTRY.findall(text):
        if not word:
            raise sql_error("42601", f'syntax error in tsvector: "{text[:200]}"')
        positions = lexemes.setdefault(read_lexeme(word), {})
        if places.isdigit() and 0 < (position := int(places)) <= POSITION_MAX:
            positions.setdefault(position, 0)
            continue
        for place in places.upper().replace("*", "A").split(",") if places else ():
            if not (position := min(int(place.rstrip(WEIGHTS)), POSITION_MAX)):
                raise sql_error("42601", f'wrong position info in tsvector: "{text[:200]}"')
            positions[position] = max(positions.get(position, 0), WEIGHTS.find(place[-1]))
    return lexemes


def _printed(lexemes: Lexemes, count_max: int = _POSITIONS_COUNT_MAX) -> str:
    entries = []
    for lexeme, positions in sorted(lexemes.items()):
        if len(lexeme.encode()) > LEXEME_BYTES_MAX:
            raise sql_error("54000", f"word is too long (max {LEXEME_BYTES_MAX} bytes)")
        if len(positions) == 1 and count_max:
            ((position, weight),) = positions.items()
            entries.append(f"{quoted_lexeme(lexeme)}:{position}{WEIGHTS[weight] if weight else ''}")
            continue
        kept = islice(sorted(positions.items()), count_max)
        places = ",".join([f"{position}{WEIGHTS[weight] if weight else ''}" for position, weight in kept])
        entries.append(quoted_lexeme(lexeme) + ":" * bool(places) + places)
    return " ".join(entries)


def _sort_key(text: str) -> Any:
    """PostgreSQL orders vectors first by the size that they have in its files."""
    size, entries = 0, []
    for lexeme, positions in read_vector(text).items():
        size += 4 + len(lexeme.encode())
        size += size % 2 + 2 + 2 * len(positions) if positions else 0
        entries.append((not positions, lexeme, -len(positions), *[(-at, -weight) for at, weight in positions.items()]))
    return size, len(entries), *entries


FORMS["tsvector"] = ValueForm(lambda text: _printed(read_vector(text)), sort_key=_sort_key)


@function("to_tsvector(text, text) -> tsvector")
@lru_cache(maxsize=8)  # a ranked search needs the vector of a row twice
def _to_tsvector(configuration: str, *texts: str) -> str:
    lexemes: Lexemes = {}
    offset = 0
    for text in texts:
        position = gap = 0
        for position, lexeme in enumerate(lexemes_of(configuration, text), 1):
            if lexeme:
                lexemes.setdefault(lexeme, {})[min(offset + position, POSITION_MAX)] = 0
                gap = 1  # no phrase continues in the next text
        offset += position + gap
    return _printed(lexemes, _POSITIONS_COUNT_MAX - 1)


def _strings_in(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, list | dict):
        for one in value.values() if isinstance(value, dict) else value:
            yield from _strings_in(one)


@function("to_tsvector(text, json) -> tsvector", "to_tsvector(text, jsonb) -> tsvector")
def _json_to_tsvector(configuration: str, text: str) -> str:
    return _to_tsvector(configuration, *_strings_in(parsed(text)))


declare("to_tsvector(text) -> tsvector", f"pg_to_tsvector({CURRENT_CONFIGURATION}, {{0}})")
declare("to_tsvector(json) -> tsvector", f"pg_json_to_tsvector({CURRENT_CONFIGURATION}, {{0}})")
declare("to_tsvector(jsonb) -> tsvector", f"pg_json_to_tsvector({CURRENT_CONFIGURATION}, {{0}})")
declare("get_current_ts_config() -> text", CURRENT_CONFIGURATION)


@function("|| tsvector_concat(tsvector, tsvector) -> tsvector")
def _tsvector_concat(left: str, right: str) -> str:
    lexemes = {lexeme: dict(positions) for lexeme, positions in read_vector(left).items()}
    offset = max((position for positions in lexemes.values() for position in positions), default=0)
    for lexeme, added in read_vector(right).items():
        positions = lexemes.setdefault(lexeme, {})
        for position, weight in added.items():
            positions.setdefault(min(offset + position, POSITION_MAX), weight)
    return _printed(lexemes)


def _weight_of(letter: str | None) -> int:
    if not letter or letter[0] not in "ABCDabcd":
        raise sql_error("22023", f"unrecognized weight {letter!r}; use A, B, C or D")
    return WEIGHTS.index(letter[0].upper())


@function("setweight(tsvector, text) -> tsvector", "setweight(tsvector, text, text[]) -> tsvector")
def _setweight(vector: str, letter: str, only: str = "") -> str:
    lexemes, weight = read_vector(vector), _weight_of(letter)
    chosen = flattened(unpacked(only)) if only else lexemes
    return _printed(lexemes | {one: dict.fromkeys(lexemes[one], weight) for one in chosen if one in lexemes})


@function("ts_filter(tsvector, text[]) -> tsvector")
def _ts_filter(vector: str, letters: str) -> str:
    wanted = set(map(_weight_of, flattened(unpacked(letters))))
    lexemes: Lexemes = {}
    for lexeme, positions in read_vector(vector).items():
        if kept := {position: weight for position, weight in positions.items() if weight in wanted}:
            lexemes[lexeme] = kept
    return _printed(lexemes)


@function("ts_delete(tsvector, text) -> tsvector")
def _ts_delete(vector: str, *unwanted: str) -> str:
    return _printed({lexeme: positions for lexeme, positions in read_vector(vector).items() if lexeme not in unwanted})


@function("ts_delete(tsvector, text[]) -> tsvector")
def _ts_delete_all(vector: str, unwanted: str) -> str:
    return _ts_delete(vector, *flattened(unpacked(unwanted)))


@function("strip(tsvector) -> tsvector")
def _tsvector_strip(vector: str) -> str:
    return _printed(read_vector(vector), 0)


@function("length(tsvector) -> int4")
def _tsvector_length(vector: str) -> int:
    return len(read_vector(vector))


@function("tsvector_to_array(tsvector) -> text[]")
def _tsvector_to_array(vector: str) -> str:
    return dumped(list(read_vector(vector)))


@function("array_to_tsvector(text[]) -> tsvector")
def _array_to_tsvector(form: str) -> str:
    if not all(lexemes := flattened(unpacked(form))):
        raise sql_error("22004", "lexeme array may not contain nulls or empty strings")
    return _printed({lexeme: {} for lexeme in lexemes})

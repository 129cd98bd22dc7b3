"""The terms by which an index finds rows, where PostgreSQL has a GIN or GiST index.

Every row that matches meets all needs of the query. The condition itself is checked afterwards, so
different values may share a term. A value without other terms has the empty one.
"""

import json
import math
import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import islice, product
from typing import Any, Final, NamedTuple

from quorate.sqlbase.values.array_text import dumped, flattened, unpacked
from quorate.sqlbase.values.hstores import hstore_to_json
from quorate.sqlbase.values.json_queries import top_keys
from quorate.sqlbase.values.json_text import parsed, printed
from quorate.sqlbase.values.search_queries import QueryItem, read_query, reduced
from quorate.sqlbase.values.search_vectors import read_vector
from quorate.sqlbase.values.signatures import function
from quorate.sqlbase.values.trigrams import THRESHOLDS, trigrams_of

_NEED_COUNT_MAX: Final = 64
_TERM_LENGTH_MAX: Final = 100
_HIGHEST: Final = "\U0010ffff" * _TERM_LENGTH_MAX
_FRACTION: Final = re.compile(r"-?[0-9]+\.[0-9]+")
# Equal intervals, and equal documents, can have very different texts.
_HAS_MANY_FORMS: Final = re.compile(r"\A[\[{]|\A-?[0-9]+(?: year| mon| day|:[0-9]{2}:)").match
_BY_FREQUENCY: Final = " etaoinsrhldcumfpgwyb"


class _Need(NamedTuple):
    """A row needs this many terms in some ranges."""

    ranges: list[tuple[str, str]]
    least: int = 1


def _term_of(element: Any) -> str:
    """Return the same term for equal elements, whatever their type is."""
    text = str(element or 0).rstrip(" ") if element != "" else ""
    return text.rstrip("0").rstrip(".") if _FRACTION.fullmatch(text) else "" if _HAS_MANY_FORMS(text) else text


def _elements(form: str) -> list[str]:
    return [_term_of(one) for one in flattened(unpacked(form)) if one is not None]


def _leaves(value: Any, path: str = "") -> Iterator[str]:
    if isinstance(value, dict):
        for key, one in value.items():
            yield from _leaves(one, f".{key}{path}"[:_TERM_LENGTH_MAX])
    elif isinstance(value, list):
        for one in value:
            yield from _leaves(one, path)
    else:
        yield f"={_term_of(printed(value))}{path}"


@function()
def _terms(kind: str, value: str) -> str:
    terms: Iterable[str]
    if kind == "hstore":
        return _terms("jsonb", hstore_to_json(value))
    if kind == "jsonb":
        terms = [*_leaves(parsed(value)), *(f"?{key}" for key in top_keys(value))]
    else:
        terms = (
            read_vector(value) if kind == "tsvector" else _elements(value) if kind == "array" else trigrams_of(value)
        )
    return dumped(sorted({term[:_TERM_LENGTH_MAX] for term in terms}) or [""])


def _any_of(terms: Iterable[str], least: int = 1) -> list[_Need]:
    return [_Need([(term, term) for term in terms], least)]


def _rarity(term: str) -> tuple[int, str]:
    """Guess how few rows have a term. There are no statistics."""
    return sum(_BY_FREQUENCY.find(character) % (len(_BY_FREQUENCY) + 1) for character in term), term


def _all_of(terms: Iterable[str]) -> list[_Need]:
    return [_Need([(term, term)]) for term in dict.fromkeys(terms)]


def _lexeme_needs(item: QueryItem, *operands: list[_Need]) -> list[_Need]:
    if not operands:
        return [_Need([(item.lexeme, item.lexeme + _HIGHEST * item.is_prefix)])]
    if item.operator == "!":
        return []
    if item.operator == "|":
        return [_Need(left.ranges + right.ranges) for left, right in islice(product(*operands), _NEED_COUNT_MAX)]
    return operands[0] + operands[1]


def _trigram_needs(operator: str, query: str, threshold: float | None) -> list[_Need]:
    if operator in ("~~", "~~*", "="):
        # With ILIKE, İ equals i with a combining dot, and Σ equals ς. Their trigrams differ.
        parts = re.split(r"[%_\\]", query)
        return _all_of(one for part in parts for one in trigrams_of(part) if " " not in one and _is_stable(one, query))
    name = {"%": "similarity", "%>": "word_similarity", "%>>": "strict_word_similarity"}.get(operator)
    trigrams = sorted(set(trigrams_of(query)), key=_rarity)
    if name is None:
        return _any_of(trigrams) if operator in ("<%", "<<%") else []
    if threshold == 0:
        return []
    # A similar text shares at least this many, so it has one that is not among the most common ones.
    shared_count = max(math.floor(len(trigrams) * (threshold or THRESHOLDS[name])), 1)
    return _any_of(trigrams[shared_count - 1 :]) + _any_of(trigrams, shared_count)


def _is_stable(trigram: str, query: str) -> bool:
    return "σ" not in trigram and "ς" not in trigram and not ("i" in trigram and "İ" in query)


def _needs_of(kind: str, operator: str, query: str, threshold: float | None = None) -> list[_Need]:
    match kind, operator:
        case "tsvector", "@@":
            return reduced(read_query(query), _lexeme_needs) if query else _any_of([])
        case "trigram", _:
            return _trigram_needs(operator, query, threshold)
        case "array", "@>" | "=":
            return _all_of(_elements(query))
        case "array", "&&" | "<@":
            return _any_of(_elements(query) + [""] * (operator == "<@"))
        case "jsonb", "@>" | "=":
            return _all_of(_leaves(parsed(query)))
        case "hstore", "@>":
            return _needs_of("jsonb", operator, hstore_to_json(query))
        case "jsonb" | "hstore", "?":
            return _any_of([f"?{query}"])
        case "jsonb" | "hstore", "?|" | "?&":
            keys = [f"?{key}" for key in flattened(unpacked(query)) if key is not None]
            return _any_of(keys) if operator == "?|" else _all_of(keys)
    return []


def _sorted_needs(kind: str, operator: str, query: str, threshold: float | None = None) -> list[_Need]:
    """Return at least one need. The first is probably the rarest of those that one term meets."""
    needs = [
        _Need(sorted({(low[:_TERM_LENGTH_MAX], high[:_TERM_LENGTH_MAX]) for low, high in ranges}), least)
        for ranges, least in _needs_of(kind, operator, query, threshold) or [_Need([("", _HIGHEST)])]
    ]
    needs.sort(
        key=lambda one: (-one.least, min((_rarity(low) for low, _ in one.ranges), default=(0, ""))), reverse=True
    )
    return needs[:_NEED_COUNT_MAX]


@function()
def _term_ranges(kind: str, operator: str, query: str) -> str:
    """Return the ranges of one need, for the lookups that a schema stores. The indexed value is the left operand."""
    return dumped(_sorted_needs(kind, operator, query)[0].ranges)


@function(is_storable=False)
@lru_cache(32)
def _term_search(part: str, kind: str, operator: str, query: str, threshold: float | None = None) -> str:
    """Return a part of the plan for a lookup with all needs.

    The lookup reads the rows of all needs in "read", and of the rarest one among the "choices". That makes "count"
    needs. For each row that has them all, it searches the terms of the "probes". A prefix cannot be searched so.
    """
    needs = _sorted_needs(kind, operator, query, threshold)
    exact = [one for one in needs if len(needs) > 1 and all(low == high for low, high in one.ranges)]
    read = [one.ranges for one in needs if one not in exact]
    choices = [one.ranges for one in exact if one.least == 1]
    probes = [[one.least, [term for term, _ in one.ranges]] for one in exact]
    plan = {"read": read, "choices": choices, "count": len(read + choices[:1]), "probes": probes}
    return json.dumps(plan[part], ensure_ascii=False)

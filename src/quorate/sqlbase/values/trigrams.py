"""The similarity of texts, as the extension pg_trgm computes it with its default thresholds."""

import re
from functools import lru_cache
from typing import Final

from quorate.sqlbase.values.search_matches import single
from quorate.sqlbase.values.search_tokens import outline_of
from quorate.sqlbase.values.search_words import lowered
from quorate.sqlbase.values.signatures import declare, function

THRESHOLDS: Final = {"similarity": 0.3, "word_similarity": 0.6, "strict_word_similarity": 0.5}

_WORD: Final = re.compile("[a-zA-Z0-9é]+")


@lru_cache(maxsize=16)
def trigrams_of(text: str) -> tuple[str, ...]:
    """Return the trigrams of the words in their order. Two spaces precede each word, and one follows it."""
    words = [f"  {lowered(text[found.start() : found.end()])} " for found in _WORD.finditer(outline_of(text))]
    return tuple(word[start : start + 3] for word in words for start in range(len(word) - 2))


@function("similarity(text, text) -> float4")
def _similarity(left: str, right: str) -> float:
    first, second = set(trigrams_of(left)), set(trigrams_of(right))
    return single(len(first & second) / (len(first | second) or 1))


def _best_extent(sought: str, text: str, *, has_whole_words: bool) -> float:
    """Return the best similarity to a run of trigrams. As in pg_trgm, the start of the run never moves back."""
    wanted, trigrams = set(trigrams_of(sought)), trigrams_of(text)
    best, start = 0.0, 0
    for end, last in enumerate(trigrams):
        if not (last.endswith(" ") if has_whole_words else last in wanted):
            continue
        if not best and not has_whole_words:
            start = end
        seen: set[str] = set()
        shared, score = 0, 0.0
        for index in range(end, start - 1, -1):
            trigram = trigrams[index]
            shared += trigram in wanted and trigram not in seen
            seen.add(trigram)
            own = shared / (len(wanted) + len(seen) - shared)
            if own >= score and (not has_whole_words or trigram.startswith("  ")):
                score, start = own, index
        best = max(best, score)
        if not score:  # words without a shared trigram can only lower a later score
            start = end + 1
    return single(best)


@function("word_similarity(text, text) -> float4")
def _word_similarity(sought: str, text: str) -> float:
    return _best_extent(sought, text, has_whole_words=False)


@function("strict_word_similarity(text, text) -> float4")
def _strict_word_similarity(sought: str, text: str) -> float:
    return _best_extent(sought, text, has_whole_words=True)


@function()
def _trigram_distance(similarity: float) -> float:
    return single(1 - similarity)


for _name, _test, _distance, _suffix, _order in (
    ("similarity", "%", "<->", "", "{0}, {1}"),
    ("word_similarity", "<%", "<<->", "_op", "{0}, {1}"),
    ("word_similarity", "%>", "<->>", "_commutator_op", "{1}, {0}"),
    ("strict_word_similarity", "<<%", "<<<->", "_op", "{0}, {1}"),
    ("strict_word_similarity", "%>>", "<->>>", "_commutator_op", "{1}, {0}"),
):
    declare(f"{_test} {_name}{_suffix or '_op'}(text, text) -> bool", f"(pg_{_name}({_order}) >= {THRESHOLDS[_name]})")
    declare(f"{_distance} {_name}_dist{_suffix}(text, text) -> float4", f"pg_trigram_distance(pg_{_name}({_order}))")
_LIMIT: Final = "'pg_trgm.similarity_threshold'"
declare("show_limit() -> float4", f"pg_cast(pg_setting({_LIMIT}), 'explicit text float4')")
declare(
    "set_limit(float4) -> float4",
    f"pg_cast(pg_set_config({_LIMIT}, pg_cast({{0}}, 'explicit float4 text'), 0), 'explicit text float4')",
)

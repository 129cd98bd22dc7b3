"""A function refuses an oversized result before it builds it. Meanwhile no other session of the process could run."""

import sqlite3
import tracemalloc

import pytest

from quorate.sqlbase.values import sizes
from quorate.sqlbase.values.library import IMPLEMENTATIONS

START, END = "2020-01-01 00:00:00", "2030-01-01 00:00:00"
LONG = "x" * 1_000_000
PAIRS = "a," * (sizes.ITEM_COUNT_MAX + 1)
ONES = str(["1"] * 2_000).replace("'", '"')
OVERSIZED = {
    "integers": ("integer_series", 1, 10**11),
    "falling integers": ("integer_series", 2**63 - 1, -(2**63), -1),
    "one integer too many": ("integer_series", 0, sizes.ITEM_COUNT_MAX),
    "decimals": ("numeric_series", "0", "1", "0.00000001"),
    "times": ("timestamp_series", START, END, "00:00:01"),
    "falling times": ("timestamp_series", END, START, "-00:00:01"),
    "local times": ("zone_series", START, END, "00:00:01", "Asia/Tokyo"),
    "split": ("string_to_array", PAIRS, ","),
    "characters": ("string_to_array", PAIRS, None),
    "last field": ("split_part", PAIRS, ",", -1),
    "repeat": ("repeat", "ab", 2**30),
    "padding": ("lpad", "a", 2**30),
    "replace": ("replace", "a" * 2_000, "a", LONG),
    "widths": ("format", "text,text", "%1$99999999s" * 11, "a"),
    "placeholders": ("format", "text,text", "%1$s" * 2_000, LONG),
    "separators": ("array_to_string", "text[],text", ONES, LONG),
    "elements": ("array_replace", "text[],text,text", ONES, "1", LONG),
    "replacements": ("regexp_replace", "a" * 2_000, "a", LONG, "g"),
    "insertions": ("regexp_replace", "x" * 100_000, "x+", "\\&" * 20_000),
    "highlights": ("ts_headline", "simple", "a " * 1_100, "'a'", f"HighlightAll=true, StartSel={LONG}"),
}


def call(name, *arguments):
    return IMPLEMENTATIONS[f"pg_{name}"].function(*arguments)


@pytest.mark.parametrize("case", OVERSIZED)
def test_an_oversized_result_is_refused_before_it_takes_memory(case):
    tracemalloc.start()
    try:
        with pytest.raises(sqlite3.Error) as caught:
            call(*OVERSIZED[case])
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert caught.value.sqlstate == "54000"
    assert peak_bytes < 10 * len(LONG)


@pytest.mark.parametrize("arguments", [("regexp_split", ","), ("regexp_matches", "a", "g"), ("regexp_count", "a")])
def test_too_many_matches_are_refused_after_the_first_ones(arguments, monkeypatch):
    monkeypatch.setattr(sizes, "ITEM_COUNT_MAX", 100)
    name, *rest = arguments
    assert call(name, "a," * 100, *rest)
    with pytest.raises(sqlite3.Error, match="too many matches"):
        call(name, "a," * 101, *rest)


def test_long_matches_count_once(monkeypatch):
    monkeypatch.setattr(sizes, "ITEM_COUNT_MAX", 100)
    assert call("regexp_count", ("a" * 50 + ",") * 100, "a+") == 100


def test_a_series_at_the_limit_is_complete(monkeypatch):
    monkeypatch.setattr(sizes, "ITEM_COUNT_MAX", 25_000)
    assert call("integer_series", 1, 25_000) == str(list(range(1, 25_001))).replace(" ", "")
    assert call("integer_series", 10**11, 1) == "[]"


def test_a_series_that_never_reaches_its_end_is_refused(monkeypatch):
    """From February, this step leads back to January."""
    monkeypatch.setattr(sizes, "ITEM_COUNT_MAX", 1_000)
    with pytest.raises(sqlite3.Error, match="too many rows"):
        call("timestamp_series", START, END, "1 mon -29 days -23:00:00")


def test_an_early_field_needs_no_other_parts():
    assert call("split_part", PAIRS, ",", 2) == "a"

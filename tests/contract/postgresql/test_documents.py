"""JSON, arrays, text search and trigrams give the answers of a real PostgreSQL, on generated inputs."""

import json
import re
import sqlite3
from contextlib import closing

import apsw
import psycopg
import pytest

from quorate.sql.typed.compiler import compile_expression
from quorate.sqlbase.syntax.reader import literal
from quorate.sqlbase.syntax.relations import Relation
from quorate.sqlbase.values import library, search_words
from quorate.sqlbase.values.stop_words import STOP_WORDS
from tests.contract.postgresql.documents import ELEMENTS, Inputs
from tests.searches import sized

pytestmark = [pytest.mark.real, pytest.mark.slow]

# `$name` stands for an input of that method of `Inputs`, with the type that TYPES has for it, or else as text.
TYPES = {"small": "int4", "bits": "int4", "flag": "bool", "keys": "text[]", "vector": "tsvector", "weights": "float4[]"}
OF_BOTH = """
    $json::json; $json::json -> $key; $json::json -> $small; $json::json ->> $key; $json::json ->> $small
    $json::json #> $keys; $json::json #>> $keys; json_extract_path_text($json::json, $key); json_typeof($json::json)
    json_array_length($json::json); json_strip_nulls($json::json); to_json($element); to_json($array)
    json_build_array($element, $array); json_build_object($element, $array, $key, $element); json_build_object()
    ARRAY(SELECT json_array_elements($json::json)); ARRAY(SELECT json_array_elements_text($json::json))
    ARRAY(SELECT json_object_keys($json::json)); ARRAY(SELECT key || value FROM json_each_text($json::json))
    (SELECT json_object_agg(key, value) FROM json_each($json::json)); (SELECT json_agg(x) FROM unnest($array) x)
"""
CASES = f"""{OF_BOTH}{re.sub(r"(?<![$])json", "jsonb", OF_BOTH)}
    $json::jsonb @> $json::jsonb; $json::jsonb <@ $json::jsonb; $json::jsonb < $json::jsonb; $json::jsonb = $json::jsonb
    $json::jsonb ? $key; $json::jsonb ?| $keys; $json::jsonb ?& $keys; $json::jsonb || $json::jsonb
    $json::jsonb - $key; $json::jsonb - $small; $json::jsonb - $keys; $json::jsonb #- $keys; jsonb_pretty($json::jsonb)
    jsonb_set($json::jsonb, $keys, '7', $flag); jsonb_insert($json::jsonb, $keys, '7', $flag)
    ($json::jsonb)[$key]; ($json::jsonb)[$small]; $json::jsonb::int; to_tsvector($json::jsonb)
    jsonb_path_query_array($json::jsonb, $path::jsonpath); $json::jsonb @? $path::jsonpath
    $json::jsonb @@ $predicate::jsonpath
    $array; $literal::text[]; $array < $array; $array = $array; $array @> $array; $array <@ $array; $array && $array
    $array || $array; $array || $element; $element || $array; ARRAY[$element, $element]; ARRAY[$array, $array]
    ($array)[$small]; ($array)[$small][$small]; ($array)[$small:$small]; $element = ANY($array); $element < ALL($array)
    array_position($array, $element); array_positions($array, $element); array_remove($array, $element)
    array_replace($array, $element, $element); array_length($array, $small); array_lower($array, $small)
    cardinality($array); array_ndims($array); array_dims($array); array_to_string($array, $key, $key)
    trim_array($array, $small); ARRAY(SELECT unnest($array)); ARRAY(SELECT $array UNION ALL SELECT $array)
    to_tsvector($noise); to_tsvector('simple', $noise); to_tsvector('russian', $prose); $syntax::tsvector
    to_tsvector(jsonb_build_array($phrase, $phrase, $phrase)); $vector || $vector; $vector < $vector; strip($vector)
    setweight($vector, 'b'); setweight($vector, 'A', '{{cat}}'); ts_filter($vector, '{{a,c}}'); ts_delete($vector, 'cat')
    length($vector); array_to_tsvector(tsvector_to_array($vector)); $syntax::tsquery; $query::tsquery
    to_tsquery($query); plainto_tsquery($noise); phraseto_tsquery($prose); websearch_to_tsquery($web)
    to_tsquery($query) && !!to_tsquery($query); to_tsquery($query) <-> to_tsquery($query); numnode(to_tsquery($query))
    $vector @@ $query::tsquery; $prose @@ to_tsquery($query); $prose @@ $phrase
    ts_rank($vector, $distinct_query::tsquery); ts_rank($weights, $vector, $distinct_query::tsquery, $bits)
    ts_rank_cd($vector, $query::tsquery); ts_rank_cd($weights, $vector, $distinct_query::tsquery, $bits)
    ts_headline($prose, to_tsquery($query), $options); ts_headline('english', $noise, plainto_tsquery($phrase))
    similarity($noise, $noise); $phrase % $phrase; $phrase <-> $phrase; word_similarity($phrase, $prose)
    strict_word_similarity($phrase, $prose); $prose %> $phrase; $prose %>> $phrase; $phrase <<-> $prose
    $phrase <<<-> $prose
"""


@pytest.fixture(scope="module")
def engine():
    with closing(apsw.Connection(":memory:")) as engine:
        library.install(engine)
        yield engine


@pytest.fixture(scope="module")
def peer(postgresql_url):
    with psycopg.connect(postgresql_url, autocommit=True) as connection:
        connection.execute("CREATE EXTENSION IF NOT EXISTS pg_trgm; SET default_text_search_config = english")
        connection.execute("SET TIME ZONE UTC")
        yield connection


def filled(case, inputs):
    inputs.element_type = element = inputs.choice(list(ELEMENTS))
    types = TYPES | {"element": element, "array": element + "[]"}
    return re.sub(r"\$(\w+)", lambda at: f"({literal(getattr(inputs, at[1])())}::{types.get(at[1], 'text')})", case)


def computed(engine, expression):
    return engine.execute("SELECT " + compile_expression(expression, Relation("", {})).sql).get


def answers(engine, peer, expression):
    try:
        ours = computed(engine, re.sub(r"('[^']*')|\?", lambda found: found[1] or "??", f"({expression})::text"))
    except sqlite3.Error:
        ours = "error"
    try:
        return ours, peer.execute(f"SELECT ({expression})::text").fetchone()[0]
    except psycopg.Error:
        return ours, "error"


@pytest.mark.parametrize("case", re.split(r"\s*[;\n]\s*", CASES.strip()))
def test_expression_gives_the_answer_of_postgresql(engine, peer, case):
    inputs, has_value = Inputs(case), False
    for _ in range(sized(quick=25, soak=500)):
        expression = filled(case, inputs)
        ours, theirs = answers(engine, peer, expression)
        assert ours == theirs, expression
        has_value |= ours != "error"
    assert has_value


@pytest.mark.parametrize("language", search_words._LANGUAGES)
def test_configuration_has_the_stems_and_stop_words_of_postgresql(engine, peer, language):
    """The words are made of the endings that the stemmer knows."""
    tables = [table for name, table in vars(search_words._stemmer_class(language)).items() if name.startswith("a_")]
    inputs, endings = Inputs(language), [entry.s for table in tables for entry in table]
    words = [inputs.some(endings, 3, "") for _ in range(sized(quick=60, soak=3000))]
    text = " ".join(["running", *words, *sorted(STOP_WORDS.get(language, ()))])
    ours, theirs = answers(engine, peer, f"to_tsvector('{language}', {literal(text)})")
    assert set(ours.split()) == set(theirs.split()) != {"error"}
    options = peer.execute("SELECT dictinitoption FROM pg_ts_dict WHERE dictname = %s", [f"{language}_stem"]).fetchone()
    assert ("stopwords" in options[0]) == (language in STOP_WORDS)


def test_other_configurations_and_stemmers_are_refused(engine, monkeypatch):
    with pytest.raises(sqlite3.NotSupportedError, match='"nepali"'):
        computed(engine, "to_tsvector('nepali', '')")
    monkeypatch.setattr(search_words, "_LANGUAGES", ["porter"])
    monkeypatch.setattr(search_words, "_STEMMER_VERSION", "2.1.0")
    with pytest.raises(sqlite3.OperationalError, match="install snowballstemmer=="):
        computed(engine, "to_tsvector('porter', 'cats')")


@pytest.mark.parametrize(
    ("kind", "case"),
    [
        ("tsvector", "$vector @@ $query::tsquery"),
        *[("array", f"$array {operator} $array") for operator in ("@>", "<@", "&&")],
        *[("jsonb", f"$json::jsonb {rest}") for rest in ("@> $json::jsonb", "?? $key", "??| $keys", "??& $keys")],
        *[("trigram", f"$phrase {rest}") for rest in ("% $phrase", "%> $phrase", "%>> $phrase", "~~* $pattern")],
    ],
)
def test_terms_find_every_match_and_exclude_other_rows(engine, kind, case):
    inputs, outcomes = Inputs(case), set()
    for _ in range(sized(quick=100, soak=3000)):
        value, operator, query = filled(case.replace(" ", "\0"), inputs).split("\0")
        terms, ranges = engine.execute(
            "SELECT pg_terms(?1, ?2), pg_term_ranges(?1, ?3, ?4)",
            [kind, computed(engine, value), operator.replace("??", "?"), computed(engine, query)],
        ).get
        is_found = any(low <= term <= high for term in json.loads(terms) for low, high in json.loads(ranges))
        outcomes.add((is_found, is_match := computed(engine, f"{value} {operator} {query}")))
        assert is_found or not is_match, (value, query)
    assert {(True, True), (False, False)} <= outcomes

"""A name that both SQLite and PostgreSQL have never gives SQLite's answer to a call that PostgreSQL understands."""

import itertools

import pytest

from tests.contract.postgresql.outcomes import differences, empty_pair, outcome

pytestmark = [pytest.mark.real, pytest.mark.slow]

SAMPLES = {
    "bool": ["true"],
    "int2": ["2"],
    "int4": ["1", "-2", "200"],
    "int8": ["3"],
    "numeric": ["0.50", "-2.5"],
    "float4": ["0.5"],
    "float8": ["0.5", "-2.5", "1"],
    "text": ["Äb ", "b", '{"a":  "x"}'],
    "bpchar": ["a "],
    "bytea": [r"\x61ff"],
    "_text": ["{a,1}", "{a}"],
    "json": ['{"a":  "x"}', "[1.0]"],
    "jsonb": ['{"a": "x"}', "[1.0]"],
    "date": ["2024-02-29"],
    "time": ["10:20:30.66"],
    "timestamp": ["2024-02-29 10:20:30.66"],
    "interval": ["26 hours"],
}
# The name of a type can be called too, as a cast.
FORMS = """
    SELECT proname, prokind = 'w', ARRAY(SELECT (SELECT typname FROM pg_type WHERE oid = one) FROM unnest(proargtypes) one)
    FROM pg_proc WHERE proname = ANY(%(names)s) AND provolatile <> 'v'
    UNION SELECT typname, false, '{text}' FROM pg_type WHERE typname = ANY(%(names)s)"""


@pytest.fixture(scope="module")
def pair(postgresql):
    with empty_pair(postgresql) as opened:
        yield opened


def calls(name, types):
    types = ["text" if one.startswith("any") else one for one in types]
    for texts in itertools.product(*(SAMPLES.get(one, []) for one in types)):
        bare = [f"'{text}'" for text in texts]
        typed = [f"{text}::{kind.replace('_text', 'text[]')}" for text, kind in zip(bare, types, strict=True)]
        for arguments in (bare, typed, [*typed[:-1], "NULL"]):
            yield f'"{name}"({", ".join(arguments)})'


def test_each_form_of_each_shared_name_has_the_answer_of_postgresql_or_an_error(pair):
    sql, peer = pair
    listed = sql.execute("SELECT name FROM pragma_function_list UNION SELECT name FROM pragma_module_list")
    # SQLite lists these table functions only after their first use.
    names = [name for (name,) in listed] + ["json_each", "jsonb_each", "json_tree", "jsonb_tree"]
    wrong = []
    answered = set()
    for name, is_window, types in peer.execute(FORMS, {"names": names}).fetchall():
        for call in sorted(set(calls(name, types))):
            text = f"SELECT * FROM {call}" if name.endswith("_each") else f"SELECT {call}"
            if is_window:
                text += " OVER ()"
            ours = outcome(sql, text)
            theirs = outcome(peer, text)
            if not ours.startswith("error") and not theirs.startswith("error 42"):
                answered.add(name)
                if ours != theirs:
                    wrong.append((text, ours, theirs))
    assert wrong == []
    assert {"jsonb_object", "json_each", "atanh", "unistr", "sum", "lag", "json"} <= answered


def test_the_edges_of_shared_names(pair):
    script = r"""
        SELECT jsonb_object(ARRAY['é', 'b'], ARRAY['"', NULL]), json_object('{{k,1},{l,2}}'), json_object('{}')
        SELECT jsonb_object(array_agg(n::text), array_agg(chr(n))) FROM generate_series(65, 67) AS n
        !SELECT jsonb_object('{k,l}', '{1}')
        !SELECT json_object('{NULL,1}')
        !SELECT json_object('{{k,l,m,n}}')
        SELECT unistr('\00e9 \\+FFFFFF \+01F600 \U0010FFFD')
        !SELECT cosh(1) / 0
        !SELECT atanh(1.5)"""
    assert differences(pair, script) == []
    for escape in (r"\+110000", r"\\\U00300041", r"\0000", r"\D800"):
        assert all(outcome(one, f"SELECT length(unistr('{escape}'))").startswith("error") for one in pair)


def test_the_forms_that_only_sqlite_has_keep_their_results(pair):
    text = """SELECT json(jsonb_object('a', 1, 'b', 'c')), char(8364), char(65, 66), time('10:00', '+1 hour'),
        json_set('{}', '$.a', json('[1]')), json_array(json('{"b":2}'))"""
    expected = ('{"a":1,"b":"c"}', "€", "AB", "11:00:00", '{"a":[1]}', '[{"b":2}]')
    assert pair[0].execute(text).fetchone() == expected


@pytest.mark.parametrize(
    "text",
    [
        "CREATE VIEW objects AS SELECT jsonb_object(pairs) FROM lists",
        "CREATE INDEX ON lists (jsonb_object(pairs))",
        "ALTER TABLE lists ADD CHECK (json_object(pairs) IS NOT NULL)",
    ],
)
def test_a_schema_never_needs_a_function_that_earlier_releases_lack(pair, text):
    pair[0].execute("CREATE TABLE IF NOT EXISTS lists (pairs text[])")
    assert outcome(pair[0], text) == "error 0A000"

"""Collations, padding and labels decide how texts compare."""

import sqlite3

import pytest

from tests.contract.postgresql.outcomes import differences, empty_pair, outcome

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture(scope="module")
def pair(postgresql):
    with empty_pair(postgresql) as opened:
        yield opened


def test_the_collation_c_knows_only_the_letters_of_ascii(pair):
    script = r"""
        CREATE TABLE word (w text, p text COLLATE "C", u text COLLATE "C.utf8")
        INSERT INTO word VALUES ('Élan café+', 'Élan', 'Élan')
        CREATE VIEW plain AS SELECT w COLLATE "C" AS w, lower(w COLLATE "C") FROM word
        SELECT lower(w COLLATE "C"), upper(w COLLATE "C" || 'é'), initcap(w COLLATE "C"), lower(p), lower(u) FROM word
        SELECT lower(w) COLLATE "C", lower(p COLLATE "default"), lower('É' COLLATE "C"), lower(p::varchar(2)) FROM word
        SELECT lower, upper(w), w ILIKE 'él%', w ILIKE 'ÉL%', w NOT ILIKE ALL (ARRAY['é%']) FROM plain
        SELECT w ILIKE 'é%' COLLATE "C", p ~* 'él', p !~* 'ÉL', p ~ '^\w', p ~ '\ml', p SIMILAR TO '[[:alpha:]]+' FROM word
        SELECT regexp_replace(w, '\W', '', 'g'), substring(w FROM '\w+'), w ~ '[[:punct:]]' FROM plain"""
    assert differences(pair, script) == []


def test_an_array_keeps_the_order_of_bytes(pair):
    script = r"""
        CREATE TABLE code (c text COLLATE "C")
        INSERT INTO code VALUES ('a'), ('B'), ('a b'), ('é'), ('\x41'), ('\"'), (''), (NULL)
        SELECT ARRAY[c], ARRAY[c] < '{a}', ARRAY[c] = '{a}' FROM code ORDER BY 1
        SELECT DISTINCT string_to_array(c, ' ') FROM code ORDER BY 1 DESC
        SELECT x FROM unnest((SELECT array_agg(c) FROM code)) AS x ORDER BY x
        SELECT ARRAY['a'] COLLATE "C" < ARRAY['B'], (ARRAY['a' COLLATE "C"])[1] < 'B'
        SELECT min(ARRAY[c] COLLATE "default") FROM code WHERE c IN ('a', 'B')"""
    assert differences(pair, script) == []
    assert outcome(pair[0], "SELECT min(ARRAY[c]) FROM code") == "error 0A000"


def test_spaces_count_beside_text_but_not_beside_varchar(pair):
    script = """
        CREATE TABLE pad (c char(4), v varchar(4), w varchar, t text, b char(3) COLLATE "C" UNIQUE)
        INSERT INTO pad VALUES ('a', 'a ', 'a ', 'a ', 'a')
        CREATE VIEW padded AS SELECT * FROM pad
        SELECT c = v, w = c, c = t, c < v, c = v::text, c = t::varchar, c = lower(v), c IN (v, w), c IN (t) FROM padded
        SELECT b = 'a', b = c, b = v, b IN ('a', 'b'), b > 'a', c IN (SELECT v FROM pad), c = coalesce(v, w) FROM pad
        SELECT coalesce(c, v), coalesce(v, c), coalesce(c, t), nullif(c, v), nullif(c, t), greatest(c, v) FROM pad
        SELECT CASE WHEN true THEN c ELSE v END, CASE WHEN true THEN c WHEN false THEN v END FROM pad
        SELECT count(*) FROM (SELECT c FROM pad UNION SELECT v FROM pad) AS q
        SELECT v FROM pad UNION SELECT c FROM pad ORDER BY 1
        SELECT c FROM pad UNION ALL SELECT t FROM pad
        SELECT c FROM pad JOIN (SELECT v AS c FROM pad) AS q USING (c)
        SELECT ARRAY[c, v], ARRAY[v, c], c = ANY (ARRAY[v]) FROM pad"""
    assert differences(pair, script) == []
    assert "SEARCH" in outcome(pair[0], "EXPLAIN SELECT * FROM pad WHERE b = 'a'")


def test_an_enum_is_not_compared_with_an_unknown_label(pair):
    pair[0]._become_strict()
    script = """
        CREATE TYPE mood AS ENUM ('sad', 'it''s fine')
        CREATE TABLE day (m mood, ms mood[])
        SELECT 1 FROM day WHERE m = 'it''s fine' OR m::text = 'glad' OR m IN ('sad', NULL) OR m = ANY ('{sad}')
        !SELECT 1 FROM day WHERE m = 'glad'
        !DELETE FROM day WHERE 'glad' <> m
        !SELECT 1 FROM day WHERE m NOT IN ('sad', 'glad')
        !SELECT 1 FROM day WHERE m = ANY ('{sad,glad}')
        !SELECT 1 FROM day WHERE 'glad' = ANY (ms)
        !SELECT 1 FROM day WHERE ms @> '{glad}'
        !SELECT coalesce(m, 'glad') FROM day
        !SELECT CASE m WHEN 'glad' THEN 1 END FROM day
        !CREATE INDEX ON day (m) WHERE m = 'glad'"""
    assert differences(pair, script) == []
    for text, label, other in [
        ("m = ?", "sad", "glad"),
        ("?::mood", "sad", "glad"),
        ("m = ANY (?)", ["sad"], ["glad"]),
    ]:
        assert pair[0].execute(f"SELECT {text} FROM day", [label]).fetchall() == []
        with pytest.raises(sqlite3.DataError, match="glad"):
            pair[0].execute(f"SELECT {text} FROM day", [other])

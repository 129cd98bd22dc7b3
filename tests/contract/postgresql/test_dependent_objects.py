"""Columns and views follow their enum types, and sequences follow their owners."""

import pytest

from tests.contract.postgresql.outcomes import differences, empty_pair, outcome

pytestmark = [pytest.mark.real, pytest.mark.slow]

SHIRTS = """
    CREATE TYPE size AS ENUM ('s', 'l', 'xl')
    CREATE TABLE shirt (id int, size size, others size[], tag text)
    INSERT INTO shirt VALUES (1, 'l', '{s}', 'xl'), (2, 's', '{}', 's'), (3, NULL, NULL, NULL)"""
TICKETS = """
    CREATE SEQUENCE "Turn" START 70
    CREATE TABLE ticket (turn int DEFAULT nextval('"Turn"'), note text)
    ALTER SEQUENCE "Turn" OWNED BY public.ticket.turn
    INSERT INTO ticket (note) VALUES ('a'), ('b')"""
ENUM_SCRIPTS = {
    "a copy keeps the type": """
        CREATE TABLE kept AS SELECT *, others[1] AS head, tag::size AS tagged, size::text AS word FROM shirt
        !INSERT INTO kept (size) VALUES ('m')
        !INSERT INTO kept (others) VALUES ('{m}')
        !INSERT INTO kept (head) VALUES ('m')
        ALTER TYPE size ADD VALUE 'm' BEFORE 'l'
        INSERT INTO kept VALUES (4, 'm', '{m}', '', 'm', 'm', 'any')
        ALTER TYPE size RENAME VALUE 's' TO 'small'
        SELECT size, others::text, head, tagged, word FROM kept ORDER BY size
        DROP TABLE shirt
        !DROP TYPE size""",
    "equal labels do not confuse two types": """
        CREATE TYPE cup AS ENUM ('s', 'l', 'xl')
        CREATE VIEW mixed AS SELECT size AS a, tag::cup AS b FROM shirt
        CREATE TABLE kept AS SELECT max(a) AS a, min(b) AS b, 'l'::cup AS c FROM (SELECT * FROM mixed) AS m
        ALTER TYPE cup ADD VALUE 'huge'
        UPDATE kept SET b = 'huge', c = 'huge'
        !UPDATE kept SET a = 'huge'
        !UPDATE kept SET a = 'size'""",
    "views with casts get new labels": """
        CREATE VIEW sizes AS SELECT unnest(enum_range(NULL::size)) AS size
        CREATE VIEW tagged AS SELECT CAST(tag AS public.size) AS size FROM shirt
        CREATE VIEW smaller AS SELECT size FROM tagged WHERE size < 'l'
        ALTER TYPE size RENAME TO fit
        ALTER TYPE fit ADD VALUE 'm' AFTER 's'
        UPDATE shirt SET tag = 'm' WHERE id = 1
        ALTER TYPE fit RENAME VALUE 's' TO 'small'
        UPDATE shirt SET tag = 'small' WHERE id = 2
        SELECT * FROM sizes ORDER BY size
        SELECT * FROM smaller ORDER BY size""",
    "checks get new labels": """
        ALTER TABLE shirt ADD CHECK ('s'::size <= size), ADD CHECK (tag::size >= 's')
        !UPDATE shirt SET size = 'm'
        ALTER TYPE size ADD VALUE 'm' AFTER 's'
        UPDATE shirt SET size = 'm', tag = 'm'
        ALTER TYPE size ADD VALUE 'xs' BEFORE 's'
        !UPDATE shirt SET size = 'xs'""",
    "a view with all columns does not prevent a new label": """
        CREATE TABLE hat (tag text)
        CREATE VIEW hats AS SELECT *, tag::size AS size FROM hat
        ALTER TABLE hat ADD color text
        ALTER TYPE size ADD VALUE 'm' AFTER 's'
        SELECT * FROM hats""",
    "a cast takes only labels": """
        !SELECT 'm'::size
        !SELECT '{s,m}'::size[]
        !SELECT ARRAY['s', 'm']::size[]
        !UPDATE shirt SET tag = upper(tag)::size
        !UPDATE shirt SET tag = ARRAY[tag, 'm']::size[]
        SELECT tag::size, ARRAY[tag]::size[]::text, others::text::size[]::text FROM shirt ORDER BY 1
        SELECT DISTINCT tag::size || '!' FROM shirt UNION SELECT 'other' ORDER BY 1
        SELECT id, tag::size::text IN ('s', 'other'), nullif(tag::size::text, 'other') FROM shirt ORDER BY id
        SELECT id FROM shirt WHERE size = tag::size
        CREATE UNIQUE INDEX ON shirt (id) WHERE size = 'l'::size
        INSERT INTO shirt VALUES (1, 'l') ON CONFLICT (id) WHERE size = 'l' DO NOTHING RETURNING id""",
}
SEQUENCE_SCRIPTS = {
    "it restarts with its table": """
        TRUNCATE ticket
        INSERT INTO ticket DEFAULT VALUES RETURNING turn
        TRUNCATE ticket RESTART IDENTITY
        INSERT INTO ticket DEFAULT VALUES RETURNING turn
        SELECT setval(pg_get_serial_sequence('ticket', 'turn'), 5), pg_get_serial_sequence('ticket', 'note')""",
    "it is dropped with its table": """
        BEGIN
        DROP TABLE ticket
        ROLLBACK
        SELECT nextval('"Turn"')
        DROP TABLE ticket
        !SELECT nextval('"Turn"')
        CREATE SEQUENCE IF NOT EXISTS "Turn"
        CREATE TABLE ticket (turn int)
        DROP TABLE ticket
        SELECT nextval('"Turn"')""",
    "it follows new names": """
        ALTER TABLE ticket RENAME TO slip
        ALTER TABLE slip RENAME turn TO place
        ALTER SEQUENCE "Turn" RENAME TO places
        INSERT INTO slip DEFAULT VALUES RETURNING place
        ALTER TABLE slip DROP note
        SELECT pg_get_serial_sequence('slip', 'place')
        ALTER TABLE slip DROP place
        !SELECT nextval('places')""",
    "it can lose its owner": """
        !ALTER SEQUENCE "Turn" OWNED BY ticket.other
        !ALTER SEQUENCE "Turn" OWNED BY ticket
        ALTER SEQUENCE "Turn" OWNED BY NONE
        DROP TABLE ticket
        SELECT nextval('"Turn"')""",
    "a serial column hands it over": """
        CREATE TABLE before (n serial, m int GENERATED ALWAYS AS IDENTITY)
        INSERT INTO before DEFAULT VALUES
        CREATE TABLE after (n int DEFAULT nextval('before_n_seq'))
        ALTER SEQUENCE before_n_seq OWNED BY after.n
        !ALTER SEQUENCE before_m_seq OWNED BY NONE
        DROP TABLE before
        INSERT INTO after DEFAULT VALUES RETURNING n""",
}


@pytest.fixture
def pair(postgresql):
    with empty_pair(postgresql) as opened:
        yield opened


@pytest.mark.parametrize("claim", ENUM_SCRIPTS)
def test_enum_types(pair, claim):
    if claim == "a cast takes only labels":
        pair[0]._become_strict()
    assert differences(pair, SHIRTS + ENUM_SCRIPTS[claim]) == []


@pytest.mark.parametrize("claim", SEQUENCE_SCRIPTS)
def test_an_owned_sequence(pair, claim):
    assert differences(pair, TICKETS + SEQUENCE_SCRIPTS[claim]) == []


def test_a_program_may_still_drop_the_sequence_after_its_owner(pair):
    """Earlier releases required that."""
    assert differences(pair, TICKETS + "\nDROP TABLE ticket") == []
    assert [outcome(pair[0], 'DROP SEQUENCE "Turn"') for _ in range(2)] == ["[]", "error 42P01"]


def test_a_sequence_that_another_table_needs_outlasts_its_owner(pair):
    assert differences(pair, TICKETS + """\nCREATE TABLE other (n int DEFAULT nextval('"Turn"'::regclass))""") == []
    pair[0].execute("DROP TABLE ticket")
    assert outcome(pair[0], "INSERT INTO other DEFAULT VALUES RETURNING n") == "[(72,)]"


def test_the_ids_of_a_key_restart_at_their_start(pair):
    script = """
        CREATE TABLE bill (id int PRIMARY KEY GENERATED BY DEFAULT AS IDENTITY (START 500))
        ALTER SEQUENCE bill_id_seq RESTART
        INSERT INTO bill DEFAULT VALUES RETURNING id
        ALTER SEQUENCE bill_id_seq START WITH 900
        INSERT INTO bill DEFAULT VALUES RETURNING id
        TRUNCATE bill RESTART IDENTITY
        INSERT INTO bill DEFAULT VALUES RETURNING id
        CREATE TABLE offer (id serial PRIMARY KEY)
        ALTER SEQUENCE offer_id_seq START 20 RESTART
        INSERT INTO offer DEFAULT VALUES RETURNING id
        ALTER SEQUENCE offer_id_seq RESTART 40
        INSERT INTO offer DEFAULT VALUES RETURNING id"""
    assert differences(pair, script) == []


@pytest.mark.parametrize(
    "user",
    [
        "ALTER TABLE shirt ADD is_large bool GENERATED ALWAYS AS (size = 'l') STORED",
        "CREATE INDEX ON shirt (id) WHERE others @> '{l}'",
        "CREATE VIEW large AS SELECT id FROM shirt WHERE size = ANY('{s, l}')",
        "CREATE VIEW large AS SELECT $$l$$::size",
        "CREATE VIEW shown AS SELECT size FROM shirt; CREATE VIEW large AS SELECT size = 'l' FROM shown",
    ],
)
def test_a_label_in_an_expression_is_not_left_behind_by_a_new_name(pair, user):
    assert differences(pair, f"{SHIRTS}\n{user}\nALTER TYPE size RENAME VALUE 'xl' TO 'wide'") == []
    assert outcome(pair[0], "ALTER TYPE size RENAME VALUE 'l' TO 'large'") == "error 0A000"


def test_contradictory_definitions_are_refused(pair):
    script = """
        !CREATE TABLE box (n int DEFAULT 1 DEFAULT 2)
        !CREATE TABLE box (n int NOT NULL NULL)
        !CREATE TABLE box (n int, m int GENERATED ALWAYS AS (n) STORED GENERATED ALWAYS AS (-n) STORED)
        !CREATE TABLE box (n int PRIMARY KEY, m int GENERATED ALWAYS AS (n) STORED REFERENCES box ON DELETE SET NULL)"""
    assert differences(pair, script) == []

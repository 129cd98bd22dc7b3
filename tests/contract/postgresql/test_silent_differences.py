"""Statements for which SQLite would give other values than PostgreSQL, without an error."""

import itertools

import pytest

from tests.contract.postgresql.outcomes import differences, empty_pair

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture
def pair(postgresql):
    postgresql.execute("SET TIME ZONE 'UTC'")
    with empty_pair(postgresql) as both:
        yield both


NULLABLE = {
    "views": """
        CREATE TABLE t (id int PRIMARY KEY, g int NOT NULL, a int NOT NULL, b int NOT NULL, l int[] NOT NULL)
        CREATE VIEW firsts AS SELECT DISTINCT ON (g) g, id FROM t ORDER BY g, a
        CREATE VIEW above AS SELECT id FROM firsts ORDER BY id LIMIT 1
        CREATE VIEW highest AS SELECT * FROM t ORDER BY a DESC LIMIT 1
        CREATE VIEW terms AS SELECT id, greatest(a, b) AS x, least(b, a) AS y, 1 = ANY(l) AS z, 1 < ALL(l) AS w FROM t
        CREATE VIEW windows AS SELECT id, rank() OVER (ORDER BY a) AS r, lag(b, a, 7) OVER (ORDER BY id) AS p FROM t
        CREATE VIEW lists AS SELECT array_agg(id ORDER BY a) FROM (SELECT id, a FROM t UNION ALL SELECT 9, 9) s
        CREATE TABLE u (a int NOT NULL, k int NOT NULL)
        CREATE VIEW counts AS SELECT count(u.*), count(to_jsonb(u)) AS whole FROM t LEFT JOIN u ON u.k = t.id
        CREATE MATERIALIZED VIEW kept AS SELECT id FROM t ORDER BY a LIMIT 1
        CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT id FROM t ORDER BY a LIMIT 1'
        SELECT f()
        COMMENT ON COLUMN firsts.id IS 'next'
        ALTER TABLE t ADD later int
        ALTER TABLE t ALTER a DROP NOT NULL, ALTER l DROP NOT NULL
        ALTER TABLE u ALTER a DROP NOT NULL
        INSERT INTO t VALUES (1, 1, 1, 5, '{1}'), (2, 1, NULL, 6, NULL); INSERT INTO u VALUES (NULL, 1)
        REFRESH MATERIALIZED VIEW kept
        SELECT * FROM firsts, above, highest, lists, counts, kept, f()
        SELECT * FROM terms JOIN windows USING (id) ORDER BY id
        SELECT col_description('firsts'::regclass, 2)""",
    "table": """
        CREATE TABLE t (a int NOT NULL, b int NOT NULL, g int GENERATED ALWAYS AS (greatest(a, b)) STORED)
        INSERT INTO t VALUES (1, 2), (50, 60)
        ALTER TABLE t ADD CONSTRAINT small CHECK (least(a, b) < 20) NOT VALID
        CREATE UNIQUE INDEX one ON t (least(a, b))
        CREATE UNIQUE INDEX part ON t (b) WHERE greatest(a, b) < 0
        ALTER TABLE t ALTER a DROP NOT NULL
        INSERT INTO t VALUES (NULL, 3), (NULL, -1)
        !INSERT INTO t VALUES (NULL, 30)
        !INSERT INTO t VALUES (NULL, 1)
        !INSERT INTO t VALUES (-5, -1)
        INSERT INTO t VALUES (NULL, 3) ON CONFLICT (least(a, b)) DO UPDATE SET b = 4
        ALTER TABLE t ALTER a DROP NOT NULL, ALTER b DROP NOT NULL
        INSERT INTO t VALUES (7, NULL)
        SELECT * FROM t ORDER BY g
        SELECT b FROM t WHERE least(a, b) = 4""",
    "former key": """
        CREATE TABLE t (a serial PRIMARY KEY, b int NOT NULL, g int GENERATED ALWAYS AS (greatest(a, b)) STORED)
        CREATE VIEW v AS SELECT b FROM t ORDER BY a LIMIT 1
        ALTER TABLE t DROP CONSTRAINT t_pkey
        !INSERT INTO t VALUES (NULL, 1)
        ALTER TABLE t ALTER a DROP NOT NULL
        INSERT INTO t VALUES (NULL, 1), (5, 2)
        SELECT * FROM v, t ORDER BY g""",
}


@pytest.mark.parametrize("case", NULLABLE)
def test_definitions_follow_a_column_that_may_be_null(pair, case):
    assert differences(pair, NULLABLE[case]) == []


def test_texts_that_sqlite_runs_alone_follow_a_column_that_may_be_null(pair):
    """A trigger with BEGIN and END reads the stored text of a view, as a connection without a dialect does."""
    ours, _ = pair
    ours.execute("""CREATE TABLE t (a int NOT NULL, b int NOT NULL); CREATE TABLE log (own int, of_view int);
        CREATE VIEW v AS SELECT * FROM t ORDER BY a LIMIT 1; ALTER TABLE t ADD later int; INSERT INTO t VALUES (1, 2);
        CREATE TRIGGER note AFTER INSERT ON t BEGIN INSERT INTO log SELECT greatest(new.a, new.b), b FROM v; END;
        ALTER TABLE t ALTER a DROP NOT NULL; INSERT INTO t VALUES (NULL, 3)""")
    assert ours.execute("SELECT * FROM log").fetchall() == [(3, 2)]


LEGS = "CREATE TABLE legs (a int, b int); INSERT INTO legs VALUES (1, 2), (1, 3), (2, 4), (3, 4), (1, 4), (4, 5)"
RECURSIONS = [
    "SELECT 1, 0 UNION ALL SELECT DISTINCT b, n + 1 FROM r JOIN legs ON a = x",
    "SELECT 1, 0 UNION ALL SELECT DISTINCT b, 0 FROM legs, r AS s WHERE a = s.x",
    "VALUES (1, 0), (1, 0), (2, 0) UNION ALL (SELECT DISTINCT b, n FROM r JOIN legs ON a = x)",
    "SELECT 1, 0 UNION ALL SELECT DISTINCT 1, 0 UNION ALL SELECT DISTINCT b, n FROM r JOIN legs ON a = x",
    "SELECT 1, 0 UNION SELECT 1, 0 UNION ALL SELECT DISTINCT b, NULL::int FROM r JOIN legs ON a = x",
    "SELECT 1, 0 UNION SELECT DISTINCT b, n FROM r JOIN legs ON a = x",
    "SELECT 1, 0 UNION ALL SELECT DISTINCT b, 0 FROM legs",
    "SELECT 1, 'a' UNION ALL SELECT DISTINCT b, n || 'a' FROM r JOIN legs ON a = x",
    "SELECT 1, interval '0' UNION ALL SELECT DISTINCT b, n + interval '1 h' FROM r JOIN legs ON a = x",
    "SELECT 1, ARRAY[1] UNION ALL SELECT DISTINCT b, n || 1 FROM r JOIN legs ON a = x",
    "SELECT 1, 0 UNION ALL SELECT DISTINCT x + 1, unnest(ARRAY[1, 2]) FROM r WHERE x < 4",
    "SELECT a, 0 FROM legs UNION ALL SELECT DISTINCT r.* FROM r WHERE false",
]


def test_distinct_merges_the_rows_of_one_round(pair):
    lines = [LEGS]
    for number, body in enumerate(RECURSIONS):
        query = f"WITH RECURSIVE r (x, n) AS ({body}) SELECT * FROM r"
        lines += [f"{query} ORDER BY 1, 2", f"CREATE VIEW v{number} AS {query}", f"SELECT count(*) FROM v{number}"]
    lines += [
        "WITH RECURSIVE r (x) AS (VALUES (1), (1) UNION ALL SELECT DISTINCT x + 1 FROM r) SELECT * FROM r LIMIT 5",
        (
            "WITH RECURSIVE r (x) AS (VALUES (1.0), (1.00) UNION ALL SELECT DISTINCT x + 1 FROM r WHERE x < 3)"
            " SELECT count(*) FROM r JOIN r AS s USING (x)"
        ),
    ]
    assert differences(pair, "\n".join(lines)) == []


def test_the_offset_of_a_range_keeps_its_places(pair):
    lines = ["CREATE TABLE t (p numeric(4, 0), q numeric(4, 1))"]
    lines += ["INSERT INTO t VALUES (-1, -0.1), (0, 0), (1, 0.1), (1, 0.1), (2, 0.2), (4, 0.4), (NULL, NULL)"]
    frames = """{0} FOLLOWING AND {1} FOLLOWING | {1} PRECEDING AND {0} PRECEDING | {0} PRECEDING AND {1} FOLLOWING
        | {0} FOLLOWING AND UNBOUNDED FOLLOWING | UNBOUNDED PRECEDING AND {0} PRECEDING""".split("|")  # noqa: SIM905
    offsets = [(0.5, 1.5), (0.05, 0.15), (0.01, 0.02), (1.2, 1.7), (1, 2)]
    for frame, bounds in itertools.product(frames, offsets):
        frame_text = frame.strip().format(*bounds)
        counts = [f"count(*) OVER (ORDER BY {key} RANGE BETWEEN {frame_text})" for key in ("p", "q", "p DESC")]
        lines.append(f"SELECT {', '.join(counts)} FROM t ORDER BY p")
    lines.append("SELECT count(*) OVER (ORDER BY p RANGE 1.5 PRECEDING) FROM t ORDER BY p")
    assert differences(pair, "\n".join(lines)) == []


def test_a_small_negative_offset_of_a_range_is_refused(pair):
    ours, _ = pair
    with pytest.raises(ours.Error, match="non-negative"):
        ours.execute("SELECT count(*) OVER (ORDER BY 1::numeric(4) RANGE BETWEEN -0.5 FOLLOWING AND 1 FOLLOWING)")


def test_set_default_does_not_use_a_dropped_default(pair):
    script = """
        CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1), (2), (3)
        CREATE TABLE c (id int PRIMARY KEY); INSERT INTO c SELECT generate_series(1, 1100)
        ALTER TABLE c ADD p int NOT NULL DEFAULT 1
        ALTER TABLE c ALTER p DROP DEFAULT
        ALTER TABLE c ADD FOREIGN KEY (p) REFERENCES p ON DELETE SET DEFAULT ON UPDATE SET DEFAULT
        UPDATE c SET p = 2 WHERE id = 7
        !DELETE FROM p WHERE id = 2
        !UPDATE p SET id = 9 WHERE id = 2
        !INSERT INTO c (id) VALUES (0)
        !UPDATE c SET p = DEFAULT
        DELETE FROM p WHERE id = 3
        ALTER TABLE c ALTER p DROP NOT NULL
        DELETE FROM p WHERE id = 2
        SELECT p, count(*) FROM c GROUP BY p ORDER BY p"""
    assert differences(pair, script) == []


DEFAULTS = [
    "date DEFAULT (timestamptz '2031-06-01 23:30+00')::date",
    "date DEFAULT timestamptz '2031-06-01 23:30'",
    "timestamp DEFAULT '2031-06-01 23:30:00.5Z'::timestamptz",
    "timestamptz DEFAULT date '2031-06-01'",
    "timestamptz DEFAULT '2031-06-01 23:30'",
    "timestamptz DEFAULT make_timestamptz(2031, 6, 1, 0, 0, 0)",
    "timestamptz DEFAULT date_trunc('day', timestamptz '2031-06-01 23:30+00')",
    "text DEFAULT to_timestamp(0)::text",
    "int DEFAULT extract(hour FROM timestamptz '2031-06-01 23:30')",
]


@pytest.mark.parametrize("zone", ["UTC", "America/Lima"])
def test_a_default_converts_in_the_zone_of_the_insert(pair, zone):
    columns = ", ".join(f"c{number} {text}" for number, text in enumerate(DEFAULTS))
    additions = ", ".join(f"ADD d{number} {text}" for number, text in enumerate(DEFAULTS))
    script = f"""
        SET TIME ZONE '{zone}'; CREATE TABLE t (id int, {columns}); INSERT INTO t (id) VALUES (1)
        ALTER TABLE t {additions}
        SET TIME ZONE 'Asia/Tokyo'; INSERT INTO t (id) VALUES (2); INSERT INTO t VALUES (3, DEFAULT)
        SET TIME ZONE 'UTC'; INSERT INTO t (id) SELECT 4
        SELECT row_to_json(t)::text FROM t ORDER BY id"""
    assert differences(pair, script) == []


def test_a_view_that_groups_by_a_key_depends_on_it(pair):
    script = """
        CREATE TABLE t (id int PRIMARY KEY, a text); CREATE TABLE u (id int PRIMARY KEY, t_id int)
        CREATE VIEW free AS SELECT id, a, count(*) FROM t GROUP BY id, a
        CREATE VIEW v AS SELECT t.*, count(u.id) FROM t JOIN u ON t_id = t.id GROUP BY t.id
        CREATE VIEW above AS SELECT * FROM v
        ALTER TABLE t ADD later int
        ALTER TABLE u DROP CONSTRAINT u_pkey
        !ALTER TABLE t DROP CONSTRAINT t_pkey
        ALTER TABLE t DROP CONSTRAINT t_pkey CASCADE
        !SELECT * FROM above
        SELECT * FROM free
        ALTER TABLE t ADD PRIMARY KEY (id)
        CREATE MATERIALIZED VIEW m AS SELECT id FROM t GROUP BY id HAVING a > 'x'
        !ALTER TABLE t DROP CONSTRAINT t_pkey
        ALTER TABLE t DROP CONSTRAINT t_pkey CASCADE
        !SELECT * FROM m"""
    assert differences(pair, script) == []


def test_a_strict_script_with_a_misspelled_definition_runs_nothing(pair):
    ours, _ = pair
    ours._become_strict()
    script = """
        CREATE TABLE t (a int)
        !INSERT INTO t VALUES (1); COMMIT; ALTER TABEL t ADD b int
        SELECT * FROM t"""
    assert differences(pair, script) == []


def test_a_key_with_a_plus_sign_is_an_expression(pair):
    script = """
        CREATE TABLE t (a text, b int); INSERT INTO t VALUES ('x', 1), ('y', 2), ('z', 2)
        SELECT a, b FROM t ORDER BY +2 DESC, a
        SELECT a, b FROM t ORDER BY +(2) DESC, -+1, +7, 2 + 0, 2::int DESC, a
        SELECT a, b FROM t ORDER BY (2) DESC, - -1
        SELECT a, -b AS b FROM t ORDER BY +b, a
        SELECT count(*) FROM t GROUP BY +1
        !SELECT a FROM t GROUP BY +1
        SELECT DISTINCT ON (+1) a FROM t ORDER BY +1, a DESC
        VALUES (1, 'a'), (2, 'b') ORDER BY +1 DESC, 2
        CREATE VIEW v AS SELECT a FROM t ORDER BY +7 DESC, a LIMIT 1
        SELECT * FROM v, strpos(pg_get_viewdef('v'), 'nothing')"""
    assert differences(pair, script) == []

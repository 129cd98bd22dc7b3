"""Calls of stored functions for which it matters when, how often, and with which collation or zone they run.

Each transaction has its own two tables. No result depends on the order in which a plan finds their rows.
"""

TABLES = """CREATE TABLE head (id int PRIMARY KEY, n bigint, word text COLLATE "C" DEFAULT 'a',
  twice int GENERATED ALWAYS AS (2 * id) STORED);
CREATE SEQUENCE turn; SELECT nextval('turn');
CREATE TABLE line (head int REFERENCES head ON DELETE {action}, n int);
INSERT INTO head VALUES (1, 0), (2, 0); INSERT INTO line VALUES (1, -1), (2, 1);
CREATE VIEW marks AS SELECT length(set_config('app.marks', current_setting('app.marks') || 'x', true)) AS n;
SET LOCAL app.marks = '';
CREATE FUNCTION add_line() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO line VALUES (NULL, 1); RETURN NEW; END'"""
READERS = [
    "RETURN (SELECT count(*) FROM head)",
    "RETURN (SELECT count(*) + count(head) FROM line)",
    "RETURN (given < 'B')::int",
    "k := 0; RETURN (k = 0 OR 1 / k = 1)::int; EXCEPTION WHEN OTHERS THEN RETURN 2",
    "RETURN extract(epoch FROM since)",
    "SELECT 1 / (2 - step) INTO k FROM generate_series(1, 3) step LIMIT 2; RETURN k",
    "RETURN extract(day FROM CAST('2/3/30' AS date)); EXCEPTION WHEN OTHERS THEN RETURN 0",
    "RETURN (SELECT count(relfilenode) * 0 FROM pg_class); EXCEPTION WHEN OTHERS THEN RETURN 1",
    "RETURN to_date('2030.1.2', 'YYYY-MM-DD') - '2030-01-01'; EXCEPTION WHEN OTHERS THEN RETURN 0",
    "DECLARE t regclass = 'public.HEAD'; BEGIN RETURN length(t::text); END",
    "DECLARE w head.word%TYPE = 'a'; BEGIN RETURN (w < 'B')::int; END",
    "DECLARE r record; BEGIN SELECT 1::numeric(3, 1)::numeric AS m INTO r; r.m := 0.25; RETURN 100 * r.m; END",
    'DECLARE r record; BEGIN SELECT 1 AS "A", 2 AS a INTO r; RETURN r.a; END',
    "DECLARE r head; BEGIN SELECT 1, given INTO r; EXCEPTION WHEN data_exception THEN RETURN r.id; END",
    "RETURN family('10.0.0.01'::inet); EXCEPTION WHEN OTHERS THEN RETURN 0",
    "RETURN position(X'0f' IN X'ff0f')",
    "RETURN (SELECT extract(hour FROM utc_offset) FROM pg_timezone_names WHERE name = 'America/Lima')",
    "RETURN substr(since::name, 12, 2)",
]
VOLATILE = [
    "INSERT INTO line VALUES (NULL, nextval('turn')); RETURN length(set_config('app.marks', 'z', true))",
    "RETURN (SELECT n FROM marks)",
    "RAISE check_violation",
    "EXECUTE 'SELECT count(*) FROM head' INTO k; RETURN k",
    "INSERT INTO line VALUES (NULL, 2); RETURN 1",
    "PERFORM set_config('app.marks', 'y', true); RAISE 'no'; EXCEPTION WHEN OTHERS THEN RETURN 0",
]
SURROUNDINGS = [
    "CREATE TRIGGER early BEFORE INSERT OR UPDATE ON head FOR EACH ROW EXECUTE FUNCTION add_line()",
    "CREATE TRIGGER first BEFORE INSERT ON head EXECUTE FUNCTION add_line()",
    "CREATE TRIGGER late AFTER INSERT OR DELETE ON head FOR EACH ROW EXECUTE FUNCTION add_line()",
    """CREATE FUNCTION is_many() RETURNS bool STABLE RETURN (SELECT count(*) > 1 FROM head);
    CREATE TRIGGER many AFTER DELETE ON head FOR EACH ROW WHEN (is_many()) EXECUTE FUNCTION add_line()""",
    """CREATE TRIGGER timed AFTER INSERT ON head FOR EACH ROW WHEN (timestamptz '2030-01-01' = '2030-01-01 00:00+00')
    EXECUTE FUNCTION add_line()""",
    "ALTER TABLE line ADD CHECK (n > 0) NOT VALID",
    "SET LOCAL TIME ZONE 'Asia/Tokyo'",
]
STATEMENTS = [
    "SELECT f(word) FROM head",
    "SELECT f(unnest(ARRAY['a', 'b']))",
    "SELECT f() BETWEEN 0 AND 9",
    "SELECT k, k FROM (SELECT f(word) AS k FROM head) s",
    "SELECT count(*) FROM (SELECT f(word) FROM head) s",
    "INSERT INTO head VALUES (3, f())",
    "INSERT INTO head VALUES (3, f()), (4, f())",
    "INSERT INTO head SELECT id, f() FROM generate_series(3, 4) id",
    "INSERT INTO head VALUES (3), (4) RETURNING f(word)",
    "INSERT INTO head VALUES (1), (3), (2) ON CONFLICT (id) DO UPDATE SET n = f()",
    "INSERT INTO head VALUES (1) ON CONFLICT (id) DO UPDATE SET n = excluded.twice",
    "INSERT INTO head (n, id) VALUES (currval('turn'), nextval('turn') + 1) RETURNING n",
    "UPDATE head SET word = currval('turn'), n = nextval('turn') FROM (SELECT 1) s RETURNING n, word",
    "SELECT currval('turn'), current_setting('app.marks'), f()",
    "DO 'DECLARE m int; BEGIN FOR m IN SELECT f() FROM generate_series(1, 12) LOOP EXIT; END LOOP; END'",
    "UPDATE head SET n = f(word)",
    "DELETE FROM head RETURNING f(word)",
]
STATE = "SELECT n, (SELECT count(*) FROM line), current_setting('app.marks') FROM head"


def definitions(dice):
    body = dice.choice(READERS + VOLATILE)
    volatility = "VOLATILE" if body in VOLATILE else dice.choice(["VOLATILE", "STABLE"])
    heading = f"f(given text = 'a', since timestamptz = '2030-01-01') RETURNS bigint {volatility}"
    return [
        TABLES.format(action=dice.choice(["CASCADE", "SET NULL"])),
        f"CREATE FUNCTION {heading} LANGUAGE plpgsql AS $$ DECLARE k int; BEGIN {body}; END $$",
        *dice.some(SURROUNDINGS, 3),
    ]

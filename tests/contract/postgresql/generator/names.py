"""Names that could mean two things: because they differ only in case, or because the schema has changed since.

Some queries also pass on a scale that the compiler knows, but that their type in PostgreSQL has lost.
"""

TABLES = """CREATE TYPE tone AS ENUM ('low', 'high'); CREATE SEQUENCE turn;
CREATE FUNCTION base() RETURNS int RETURN 1;
CREATE TABLE "Sale" (spare int, k int, "Cost" int, at timestamptz DEFAULT '2030-01-01 02:00+00', t tone DEFAULT 'low');
INSERT INTO "Sale" (k, "Cost") VALUES (1, 30), (2, 10), (3, 20)"""
# The capital words stand for names. Each is chosen among some spellings.
SPELLINGS = {
    "COLUMN": ["k", '"Cost"'],
    "OTHER": ["k", '"K"', "cost", '"Cost"'],
    "NEW": ["oid", "cost"],
    "WORD": ["precision", '"end"', "part"],
    "TABLE": ["sale", '"SALE"', "s"],
}
QUERIES = [
    'SELECT -{COLUMN} AS {OTHER} FROM "Sale" ORDER BY {COLUMN} LIMIT 1',
    'SELECT {COLUMN} / 100 AS {OTHER}, count(*) FROM "Sale" GROUP BY {COLUMN}',
    'SELECT 0 AS {OTHER}, count(*) FROM "Sale" GROUP BY {OTHER}',
    'SELECT DISTINCT ON ({COLUMN}) 0 AS {OTHER} FROM "Sale"',
    'SELECT (SELECT count(*) FROM "Sale" WHERE {COLUMN} = {OTHER}) FROM (SELECT 1 AS {OTHER}) given',
    'SELECT count(*) FROM "Sale" NATURAL JOIN (SELECT 1 AS {OTHER}) given',
    'WITH {TABLE} AS (SELECT 1) SELECT count(*) FROM "Sale"',
    'SELECT (SELECT count(*) FROM "Sale" {TABLE} WHERE {TABLE}.k < "Sale".k) FROM "Sale"',
    """CREATE FUNCTION f({OTHER} int) RETURNS bigint RETURN (SELECT count(*) FROM "Sale" WHERE {COLUMN} = {OTHER});
    SELECT f(1)""",
    """CREATE FUNCTION f({COLUMN} int) RETURNS int LANGUAGE plpgsql AS 'DECLARE {OTHER} int = 2; BEGIN RETURN {COLUMN}; END';
    SELECT f(1)""",
    """CREATE TABLE best AS SELECT max({COLUMN}::numeric(4, 1)) FROM "Sale";
    INSERT INTO best VALUES (0.25) RETURNING *""",
    """CREATE VIEW top AS SELECT max({COLUMN}::numeric(4, 1)) FROM "Sale"; CREATE TABLE best AS SELECT * FROM top;
    INSERT INTO best VALUES (0.25) RETURNING *""",
    """WITH RECURSIVE r (n) AS (SELECT {COLUMN}::numeric(4, 1)::numeric FROM "Sale"
    UNION ALL SELECT n::numeric(4, 1) / 7 FROM r WHERE n > 0.2) SELECT * FROM r""",
    'UPDATE "Sale" SET spare = 0 FROM (SELECT 7 AS {NEW}) given RETURNING {NEW}',
    'CREATE VIEW shown AS SELECT {COLUMN} FROM "Sale"; SELECT to_json(s) FROM shown s ({NEW})',
    """DO 'DECLARE {NEW} int = 7; BEGIN CREATE TABLE part AS SELECT {NEW} FROM "Sale"; END'; SELECT * FROM part""",
    'CREATE FUNCTION f({TABLE} int) RETURNS bigint RETURN (SELECT count({TABLE}) FROM "Sale" s); SELECT f(NULL)',
    """CREATE FUNCTION hex(int) RETURNS text RETURN 'own'; ALTER TABLE "Sale" ADD code text DEFAULT hex(1);
    SELECT code FROM "Sale" """,
    """CREATE TABLE part ({WORD} int, n int CHECK (CASE WHEN part.n::double precision > 0 THEN true ELSE false END));
    ALTER TABLE part DROP {WORD}; INSERT INTO part VALUES (0)""",
    """ALTER TABLE "Sale" ALTER spare SET DEFAULT currval('turn');
    INSERT INTO "Sale" ({COLUMN}) VALUES (nextval('turn')), (nextval('turn')) RETURNING spare""",
    """UPDATE "Sale" SET {COLUMN} = nextval('turn'); ALTER TABLE "Sale" ADD n int DEFAULT nextval('turn');
    SELECT n FROM "Sale" """,
    'CREATE TEMP TABLE IF NOT EXISTS "Sale" (n int); SELECT count(*) FROM "Sale"',
]
# Each depends on the zone of the session, so that its source is read again.
VIEWS = [
    'SELECT to_jsonb(s) FROM (SELECT k, at::date FROM "Sale") s',
    'SELECT to_jsonb(s) FROM (SELECT * FROM "Sale" x) s',
    'SELECT "Cost" AS n, k, at::date FROM "Sale" ORDER BY k LIMIT 1',
    'SELECT k, at::date FROM "Sale" JOIN (SELECT 1 AS k) given USING (k)',
    'SELECT b, at::date FROM "Sale" s (a, b)',
    'SELECT n, at::date FROM "Sale", (SELECT 1 AS n) given',
    'WITH deal AS (SELECT 1) SELECT at::date FROM "Sale"',
    """SELECT nextval('turn'), max(at)::date FROM "Sale" """,
]
FUNCTIONS = [
    '(n int = 1) RETURNS bigint RETURN (SELECT sum(k + n) FROM "Sale")',
    '(k int = 5) RETURNS bigint RETURN (SELECT sum(k) FROM "Sale")',
    '() RETURNS jsonb RETURN (SELECT to_jsonb(s) FROM (SELECT * FROM "Sale" WHERE "Cost" = 10) s)',
    "(n int = base()) RETURNS int LANGUAGE sql AS 'SELECT n'",
    "(t tone = 'low') RETURNS text LANGUAGE sql AS 'SELECT t::text'",
    "() RETURNS bigint RETURN nextval('turn') + base()",
    "() RETURNS numeric RETURN extract(epoch FROM timestamptz '2030-01-01')",
]
CHANGES = [
    'ALTER TABLE "Sale" RENAME k TO n',
    'ALTER TABLE "Sale" RENAME k TO n; ALTER TABLE "Sale" RENAME "Cost" TO k',
    'ALTER TABLE "Sale" RENAME k TO n; ALTER TABLE "Sale" DROP spare',
    'ALTER TABLE "Sale" ADD n int DEFAULT 7',
    'ALTER TABLE "Sale" RENAME TO deal; CREATE TABLE "Sale" (k int)',
    "ALTER SEQUENCE turn RENAME TO earlier; CREATE SEQUENCE turn START 50",
    "ALTER FUNCTION base RENAME TO earlier; CREATE FUNCTION base() RETURNS int RETURN 2",
    "ALTER TYPE tone RENAME VALUE 'low' TO 'deep'",
]


def with_similar_names(dice):
    return dice.choice(QUERIES).format(**{word: dice.choice(names) for word, names in SPELLINGS.items()})


def after_a_change(dice):
    if dice.chance(0.6):
        definition = f"CREATE VIEW shown AS {dice.choice(VIEWS)}"
        query = "SELECT * FROM shown"
    else:
        definition = f"CREATE FUNCTION f{dice.choice(FUNCTIONS)}"
        query = "SELECT f()"
    return "; ".join([definition, dice.choice(CHANGES), "SET LOCAL TIME ZONE 'America/Lima'", query])

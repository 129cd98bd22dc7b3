"""A migration and the export compile old definitions again. These keep the meaning that they had."""

import psycopg
import pytest

from tests.contract.postgresql.generator.scopes import Dice
from tests.contract.postgresql.outcomes import differences, empty_pair, outcome
from tests.contract.postgresql.server import new_database
from tests.contract.postgresql.test_moving import check, db, ours, shell, source  # noqa: F401  (fixtures)
from tests.searches import search

# ruff: noqa: F811

pytestmark = [pytest.mark.real, pytest.mark.slow]

ZONES = ("UTC", "Asia/Tokyo", "America/Lima")
SCHEMA = """CREATE TYPE size AS ENUM ('S', 'L'); CREATE TABLE b (id int, x int, y int); INSERT INTO b VALUES (1, 2, 3);
CREATE TABLE a (id int, x int, word text, s size); INSERT INTO a VALUES (1, 1, 'a', 'L');
CREATE TABLE t (at timestamptz DEFAULT '2020-01-01', u timestamptz CHECK (u > '2020-01-01'), many size[] DEFAULT '{S,L}');
CREATE UNIQUE INDEX ON t (u) WHERE u > '2021-01-01';
CREATE VIEW v AS SELECT b.*, a.x AS ax, b.x AS bx, a.word FROM a JOIN b ON a.id = b.id;
CREATE VIEW w AS SELECT s, extract(epoch FROM '2020-01-01'::timestamptz) FROM a"""
STEPS = (
    "ALTER TABLE a RENAME x TO y",
    "ALTER TABLE b ADD word text DEFAULT 'b'",
    "ALTER TABLE t ALTER at TYPE timestamptz(3)",
    "ALTER TABLE t ALTER u TYPE timestamptz(3)",
    "ALTER TYPE size RENAME VALUE 'S' TO 'XS'",
    "ALTER TYPE size ADD VALUE 'XL'",
)
PROBES = (
    "SELECT * FROM v, w",
    "INSERT INTO t DEFAULT VALUES RETURNING extract(epoch FROM at), many::text",
    *(
        f"INSERT INTO t (u) VALUES ('{time}:00+00'), ('{time}:00+00')"
        for time in ("2019-12-31 20", "2020-01-01 02", "2020-12-31 20", "2021-01-01 02")
    ),
)


@pytest.mark.parametrize("seed", search(range(12), quick_count=2))
def test_generated_migrations_in_other_zones_change_no_answer(shell, source, ours, postgresql, seed):
    dice = Dice(seed)
    for text in [SCHEMA, *dice.sample(STEPS, len(STEPS))]:
        script = f"SET TIME ZONE '{dice.choice(ZONES)}'; {text}; RESET TIME ZONE"
        source(script)
        ours(script)
    assert ours(PROBES[0]) == postgresql.execute(PROBES[0]).fetchall()
    with new_database() as url, psycopg.connect(url, autocommit=True) as other:
        check(shell("--export", url))
        for text in PROBES:
            assert outcome(other, text) == outcome(postgresql, text), text


def test_using_never_reads_a_converted_value(postgresql):
    cents = "ALTER cents TYPE numeric USING cents / 100.0"
    total = "ALTER n TYPE numeric USING n * cents"
    with empty_pair(postgresql) as pair:
        assert differences(pair, "CREATE TABLE t AS SELECT 150 AS cents, 2 AS n") == []
        script = f"""ALTER TABLE t ALTER cents TYPE bigint, {total}
            ALTER TABLE t {total}, {cents}
            SELECT * FROM t
            ALTER TABLE t {cents}, {total}
            SELECT * FROM t
            CREATE TYPE e AS ENUM ('b', 'a'); ALTER TABLE t ADD e e, ADD CHECK (n > 0); UPDATE t SET e = 'a'
            ALTER TABLE t ALTER e TYPE int USING n, ALTER n TYPE int USING (t.e > 'b')::int, ADD last int
            SELECT * FROM t"""
        assert differences(pair, script) == []
        assert outcome(pair[0], "UPDATE t SET n = 1 RETURNING xmax = 0") == "error 0A000"


@pytest.mark.parametrize("rest", ["(SELECT word FROM b) FROM a", "a.word FROM a NATURAL JOIN b"])
def test_a_view_never_reads_a_later_column(postgresql, rest):
    script = f"""CREATE TABLE a AS SELECT 1 AS id, 'a'::text AS word; CREATE TABLE b AS SELECT 1 AS id
        CREATE VIEW v AS SELECT current_date > '2020-01-01' AS is_late, {rest}; ALTER TABLE b ADD other int
        SET TIME ZONE 'Asia/Tokyo'
        SELECT * FROM v
        RESET TIME ZONE; ALTER TABLE b ADD word text DEFAULT 'b'
        SELECT * FROM v"""
    with empty_pair(postgresql) as pair:
        assert differences(pair, script) == []
        assert differences(pair, "SET TIME ZONE 'Asia/Tokyo'\nSELECT * FROM v") == []


@pytest.mark.parametrize(
    "change",
    [
        "ADD word text DEFAULT 'late'",
        "RENAME room TO word",
        "RENAME spare TO word",
        "RENAME id TO k",
        "RENAME id TO at",
    ],
)
def test_a_view_keeps_its_columns_and_follows_the_zone_when_a_name_gets_another_meaning(postgresql, change):
    queries = [
        "word, room FROM a JOIN b USING (id)",
        "* FROM a NATURAL JOIN b",
        "(SELECT word || room FROM b x WHERE x.id = a.id) AS two FROM a",
        "word, nextval('s') FROM a, b WHERE length(room) >= ALL (SELECT 1)",
        "word, count(room) FROM a JOIN b USING (id) GROUP BY a.id",
    ]
    views = ";".join(f"CREATE VIEW v{n} AS SELECT at::date AS day, {one}" for n, one in enumerate(queries))
    reads = "\n".join(f"SELECT to_jsonb(v) - 'at' FROM v{n} v WHERE day > '2000-01-01'" for n in range(len(queries)))
    script = f"""SET TIME ZONE UTC; CREATE SEQUENCE s; CREATE TABLE a (id int PRIMARY KEY, word text, at timestamptz)
        INSERT INTO a VALUES (1, 'a', '2020-01-01 20:00Z'); CREATE TABLE b AS SELECT 's' AS spare, 1 AS id, 'r' AS room
        {views}; ALTER TABLE b {change}
        {reads}
        SET TIME ZONE 'Asia/Tokyo'
        {reads}
        ALTER TABLE b RENAME TO c
        {reads}"""
    with empty_pair(postgresql) as pair:
        assert differences(pair, script) == []

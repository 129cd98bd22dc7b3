"""pg_catalog and information_schema say what they say in PostgreSQL."""

from collections import Counter

import pytest

from quorate.sql.typed.type_oids import OidKind, assigned_oids
from tests.contract.postgresql.catalog_comparison import FILTERS, SCHEMA, different_rows
from tests.contract.postgresql.outcomes import differences, empty_pair, outcome

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCRIPTS = {
    "aliases": """
        SELECT 'Orders'::regclass, 'public."Order Line"'::regclass::text, 'pg_class'::regclass::oid, 0::regclass, 7::regclass
        SELECT to_regclass('nothing'), to_regclass('other.orders'), to_regclass('information_schema.tables'), to_regclass('order')
        !SELECT 'nothing'::regclass
        !SELECT 'a b'::regclass
        !SELECT 'nothing'::regtype
        SELECT t::regtype FROM unnest('{int,char,character varying(3),timestamp with time zone,mood[],_int8,float,orders}'::text[]) t
        SELECT to_regtype('geometry'), to_regtype('"char"'), to_regtype('hstore'), 'int8'::regtype::int, '{int,text}'::regtype[]::text
        SELECT 'a ' || 'orders'::regclass, concat('orders'::regclass), to_json('mood'::regtype), to_json(7::oid), (-1)::oid
        SELECT pg_typeof(1), pg_typeof(email), pg_typeof(mood), pg_typeof(count(*)) FROM (SELECT 1) o LEFT JOIN customer ON true GROUP BY email, mood
        SELECT format_type(1042, NULL), format_type(1042, -1), format_type(1231, 655366), format_type(0, 0), format_type(1, NULL)
        SELECT typinput = 'pg_catalog.array_in'::regproc FROM pg_type WHERE oid IN ('23', 1007) ORDER BY oid
        SELECT relname FROM pg_class WHERE oid = ANY('{orders,bare}'::regclass[]) OR oid = 'ticket'::regclass ORDER BY 1
        SELECT pg_size_pretty(n) FROM unnest('{0,10239,10240,-20000,10485247,10485248,123456789012}'::int8[]) n""",
    "vectors": """
        SELECT indkey, indkey[0], indkey[2], indkey[0:0], indkey[:0], indkey[1:], (indkey::int2[])[1], indkey::text FROM pg_index WHERE indexrelid = 'once'::regclass
        SELECT array_lower(indkey, 1), array_upper(indkey, 1), array_position(indkey, 3::int2), 2 = ANY(indkey) FROM pg_index WHERE indexrelid = 'once'::regclass
        SELECT unnest(indkey), generate_subscripts(indkey, 1), unnest(indoption) FROM pg_index WHERE indexrelid = 'by_time'::regclass
        SELECT k.* FROM pg_index, unnest(indkey, indoption) WITH ORDINALITY k WHERE indexrelid = 'by_time'::regclass
        SELECT (r.k).x, r.n FROM (SELECT information_schema._pg_expandarray(indkey) k, (information_schema._pg_expandarray(indkey)).n FROM pg_index WHERE indexrelid = 'once'::regclass) r""",
    "queries": """
        SELECT relname FROM pg_catalog.pg_class WHERE relname OPERATOR(pg_catalog.~) '^(by_t.*)$' COLLATE pg_catalog.default ORDER BY 1
        SELECT 2 OPERATOR(pg_catalog.+) 3 OPERATOR(*) 4, current_schemas(false), 1 operator
        SELECT relname, count(*), array_agg(attname ORDER BY attname) FROM pg_class c JOIN pg_attribute ON attrelid = c.oid WHERE attnum > 0 AND relname = 'customer' GROUP BY c.oid
        SELECT relkind, relkind::text || '!', upper(relname), relkind = 'r'::"char", relkind = ANY(ARRAY['r', 'v']) FROM pg_class WHERE relname LIKE 'ba%e'
        SELECT enumlabel, n FROM pg_enum FULL JOIN (VALUES ('sad'), ('odd')) v (n) ON n = enumlabel ORDER BY 1, 2
        SELECT n, t.typname FROM (VALUES ('sad'), ('odd')) v (n) LEFT JOIN (pg_enum e JOIN pg_type t ON t.oid = enumtypid) ON n = enumlabel ORDER BY 1
        SELECT column_name FROM information_schema.columns WHERE table_name = 'orders' AND column_default = '0'
        SELECT has_schema_privilege('public', 'USAGE'), has_table_privilege(current_user, 'orders', 'insert, update'), has_table_privilege(1, 'select') IS NOT FALSE
        !SELECT has_table_privilege('nothing', 'select')
        !SELECT has_any_column_privilege('orders'::regclass, 'sing')
        SELECT relname, n_live_tup FROM pg_stat_user_tables ORDER BY 1
        SELECT pg_get_function_arguments(oid), pg_get_function_result(oid) FROM pg_proc WHERE proname = 'split_part' ORDER BY 1
        SELECT count(*) FROM pg_roles, pg_get_keywords() WHERE rolname = current_user AND word = 'select'
        SELECT setting, unit FROM pg_settings WHERE name = 'work_mem'
        SELECT count(*) FROM pg_database WHERE datname = current_database()
        SELECT pg_total_relation_size('orders') > pg_relation_size('orders'), pg_database_size(current_database()) > 0""",
    "clients": """
        SELECT '"pg_catalog"."_text"'::regtype, 1::"pg_catalog"."int8", pg_tablespace_location(NULL)
        SELECT relname, d.tableoid FROM pg_class c LEFT JOIN pg_description d ON (c.tableoid, oid, 0) = (classoid, objoid, objsubid) WHERE relname IN ('bare', 'customer') ORDER BY 1
        SELECT pg_index_column_has_property(i::regclass, n, p) FROM unnest('{by_email,by_time,by_tags}'::text[]) i, generate_series(1, 3) n, unnest('{asc,nulls_first}'::text[]) p ORDER BY i, n, p
        !ALTER TABLE orders ADD CONSTRAINT once UNIQUE (number)
        !ALTER TABLE orders ADD CONSTRAINT known_state UNIQUE (number)
        !ALTER TABLE orders ADD CONSTRAINT orders_pkey PRIMARY KEY (id)
        SELECT row_to_json(q) FROM (SELECT '1'::"char"::text, '2'::"char", word::"char", 'a'::name FROM lower('x') word) q
        !ALTER TABLE nothing RENAME TO other
        BEGIN; ALTER TABLE orders RENAME TO sales; ALTER TABLE orders_id_seq RENAME TO sales_id_seq; ALTER TABLE ticket RENAME TO turn
        SELECT relname FROM pg_class WHERE relkind = 'S' ORDER BY 1
        SET LOCAL TIME ZONE 'Asia/Tokyo'; ALTER TABLE customer ADD CONSTRAINT late CHECK (seen > '2030-01-01'); SET LOCAL TIME ZONE UTC
        SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'late'
        CREATE TYPE step AS ENUM ('a', 'z'); DO $$ BEGIN FOR n IN 1..26 LOOP EXECUTE format('ALTER TYPE step ADD VALUE %L BEFORE ''z'' ', n); END LOOP; END $$
        ALTER TYPE step ADD VALUE 'first' BEFORE 'a'; ALTER TYPE step ADD VALUE 'last'
        SELECT enumlabel, enumsortorder FROM pg_enum WHERE enumtypid = 'step'::regtype ORDER BY 2
        ROLLBACK""",
    "changes": """
        BEGIN
        CREATE TABLE listed AS SELECT oid, relname, relkind FROM pg_class WHERE relname = 'orders'
        ALTER TABLE orders RENAME TO purchases; CREATE TABLE orders (n int PRIMARY KEY)
        SELECT listed.relname, c.relname FROM listed JOIN pg_class c ON c.oid = listed.oid
        CREATE TABLE counted (n int); INSERT INTO counted SELECT 2 * attnum FROM pg_attribute WHERE attrelid = 'purchases'::regclass AND attnum > 0
        ANALYZE counted
        SELECT reltuples FROM pg_class WHERE relname = 'counted'
        SAVEPOINT a; CREATE SEQUENCE later
        SELECT nextval('later'::text::regclass), nextval('later'::regclass)
        SELECT last_value FROM pg_sequences WHERE sequencename = 'later'
        ROLLBACK TO a
        SELECT to_regclass('later'), to_regclass('purchases')
        ROLLBACK
        SELECT to_regclass('orders'), to_regclass('purchases')""",
}


@pytest.fixture(scope="module")
def pair(postgresql):
    with empty_pair(postgresql) as opened:
        for one in opened:
            one.execute(SCHEMA)
        yield opened


@pytest.mark.parametrize("table", FILTERS)
def test_a_table_has_the_rows_of_postgresql(pair, table):
    assert different_rows(pair, table) == ([], [])


@pytest.mark.parametrize("name", SCRIPTS)
def test_statements_give_the_answers_of_postgresql(pair, name):
    assert differences(pair, SCRIPTS[name]) == []


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("DELETE FROM pg_enum", "42501"),
        ("SELECT * FROM pg_locks", "0A000"),
        ("SELECT relfilenode FROM pg_class", "42703"),
        ("CREATE VIEW names AS SELECT relname FROM pg_class", "0A000"),
        ("CREATE INDEX ON bare ((n::oid))", "0A000"),
    ],
)
def test_what_cannot_be_true_is_refused(pair, text, code):
    assert outcome(pair[0], text) == f"error {code}"


DEPENDENCIES = """WITH own AS (SELECT oid, relname FROM pg_class WHERE relnamespace = 2200), named (class, oid, name) AS (
    SELECT 'pg_class'::regclass::oid, oid, relname::text FROM own
    UNION ALL SELECT tableoid, oid, typname FROM pg_type WHERE typtype IN ('e', 'c') OR typname IN ('_mood', 'citext', 'hstore')
    UNION ALL SELECT tableoid, oid, conname FROM pg_constraint WHERE connamespace = 2200
    UNION ALL SELECT tableoid, oid, tgname FROM pg_trigger WHERE NOT tgisinternal
    UNION ALL SELECT tableoid, oid, proname FROM pg_proc WHERE proname ~ '^(shop.*|similarity)$'
    UNION ALL SELECT tableoid, oid, extname FROM pg_extension WHERE extnamespace = 2200
    UNION ALL SELECT tableoid, oid, nspname FROM pg_namespace WHERE oid = 2200
    UNION ALL SELECT d.tableoid, d.oid, relname::text || adnum FROM pg_attrdef d JOIN own ON own.oid = adrelid
    UNION ALL SELECT r.tableoid, r.oid, relname FROM pg_rewrite r JOIN own ON own.oid = ev_class)
SELECT classid, a.name, objsubid, refclassid, b.name, refobjsubid, deptype FROM pg_depend
JOIN named a ON (a.class, a.oid) = (classid, objid) JOIN named b ON (b.class, b.oid) = (refclassid, refobjid)
""".replace("2200", "'public'::regnamespace")


def test_objects_depend_on_each_other_as_in_postgresql(pair):
    ours, theirs = (Counter(one.execute(DEPENDENCIES)) for one in pair)
    assert len(theirs) > 100
    assert ours == theirs, f"{ours - theirs}\n{theirs - ours}"


def test_a_built_in_function_has_the_properties_that_it_has_in_postgresql(pair):
    query = """SELECT proname, proargtypes::text, pronamespace::regnamespace::text, prokind, provolatile, proisstrict, proretset
        FROM pg_proc WHERE pronargs IS NOT NULL AND proname <> '_pg_expandarray'"""
    ours, theirs = ({row[:2]: row[2:] for row in one.execute(query)} for one in pair)
    assert {"count", "row_number", "similarity"} <= {name for name, _ in ours} <= {name for name, _ in theirs}
    different = {key: (ours[key], theirs[key]) for key in ours.keys() & theirs.keys() if ours[key] != theirs[key]}
    assert not different, str(different)


def test_names_with_the_same_hash_get_different_oids():
    names = ["plumless", "buckeroo"]
    assert len({assigned_oids(OidKind.ENUM, [name])[name] for name in names}) == 1
    oids = assigned_oids(OidKind.ENUM, names)
    assert len(set(oids.values())) == 2
    assert oids == assigned_oids(OidKind.ENUM, reversed(names))


def test_a_query_for_one_table_describes_no_other(pair):
    sql = pair[0]
    sql.execute("BEGIN; CREATE TABLE lone (n int DEFAULT 1)")
    query = """SELECT DISTINCT c.oid FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
        JOIN pg_type t ON t.oid = atttypid JOIN pg_class c ON c.oid = attrelid WHERE relname = 'lone'"""
    [(oid,)] = sql.execute(query)
    described = {relation for _, relation in sql._typed.driver.companion._system._of_relations}
    sql.execute("ROLLBACK")
    assert described == {oid}


def test_a_temporary_table_has_its_own_schema(pair):
    script = """
        CREATE TEMP TABLE draft (n int)
        SELECT relpersistence, relnamespace = pg_my_temp_schema() FROM pg_class WHERE oid = 'draft'::regclass
        SELECT table_type, to_regclass('public.draft') FROM information_schema.tables WHERE table_name = 'draft'
        DO $$ BEGIN IF to_regclass('draft') IS NOT NULL THEN DROP TABLE draft; END IF; IF EXISTS (SELECT 1 FROM pg_tables WHERE tablename = 'draft') THEN RAISE 'kept'; END IF; END $$
        SELECT to_regclass('draft')"""
    assert differences(pair, script) == []

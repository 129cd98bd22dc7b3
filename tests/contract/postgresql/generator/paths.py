"""Functions with `SET search_path`. Each `@` stands for `public.` or for nothing."""

import re

OBJECTS = """CREATE EXTENSION IF NOT EXISTS citext; CREATE TYPE tone AS ENUM ('low'); CREATE SEQUENCE turn;
CREATE TABLE sale (k bigint DEFAULT nextval('turn'), t tone DEFAULT 'low', mail citext DEFAULT 'A');
INSERT INTO sale DEFAULT VALUES; CREATE VIEW shown AS SELECT k FROM sale WHERE mail = 'a';
CREATE FUNCTION bound() RETURNS bigint RETURN (SELECT count(*) FROM sale);
CREATE FUNCTION late() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM sale); END'"""
PATHS = [
    "''",
    "pg_catalog, pg_temp",
    "'public, pg_temp'",
    "public",
    "public, pg_temp",
    "pg_catalog, public",
    "gone, public",
    "DEFAULT",
]
TERMS = [
    "(SELECT count(*) FROM @sale JOIN @shown USING (k))",
    "(WITH sale AS (SELECT k + 1 AS k FROM @sale) SELECT k FROM sale)",
    "(WITH RECURSIVE sale (k) AS (SELECT 5 UNION SELECT k FROM sale) SELECT k FROM @sale)",
    "(SELECT count(*) FROM (WITH sale AS (SELECT 1) SELECT * FROM sale) s, @sale)",
    "(SELECT k FROM @bound() k)",
    "@bound() + @late()",
    "'low'::@tone",
    "(SELECT pg_typeof(t) FROM @sale WHERE t = 'low')",
    "(SELECT mail = 'a' FROM @sale)",
    "(SELECT 'a' IN (SELECT mail FROM @sale))",
    "(SELECT lower(mail::text) FROM @sale)",
    "nextval('@turn')",
    "nextval(('@tu' || 'rn')::regclass)",
    "concat(to_regclass('@sale'), to_regtype('@tone[]'), to_regprocedure('@late()'), given)",
    "pg_table_is_visible('@sale'::regclass)",
    "current_schema",
    "concat((current_schemas(false))[1] = 'public' IS TRUE, current_setting('search_path'))",
    "(SELECT column_default FROM information_schema.columns WHERE table_name = 'sale' AND column_name = 'k')",
]
STATEMENTS = [
    "INSERT INTO @sale DEFAULT VALUES",
    "WITH sale AS (SELECT 1) UPDATE @sale SET k = 7",
    "EXECUTE format('DELETE FROM %s', given)",
    "TRUNCATE @sale",
    "DROP VIEW IF EXISTS @shown",
    "CREATE TABLE @more AS SELECT k FROM @sale",
    "CREATE TEMP TABLE scratch (k int); INSERT INTO scratch SELECT k FROM @sale",
    "DECLARE t @tone; BEGIN END",
    "DECLARE r @sale%ROWTYPE; BEGIN END",
]
TRIGGER = """CREATE FUNCTION g() RETURNS trigger SET search_path = {path} LANGUAGE plpgsql AS
'BEGIN PERFORM TG_RELID FROM @shown; RETURN NULL; END';
CREATE TRIGGER g AFTER INSERT OR UPDATE OR DELETE ON sale FOR EACH ROW WHEN (bound() >= 0) EXECUTE FUNCTION g();"""
HANDLER = "EXCEPTION WHEN undefined_table OR undefined_function OR undefined_object THEN RETURN SQLSTATE;"
BODIES = [
    "RETURN ({term})::text",
    "LANGUAGE sql AS $$ SELECT ({term})::text $$",
    f"LANGUAGE plpgsql AS $$ BEGIN RETURN {{term}}; {HANDLER} END $$",
    f"LANGUAGE plpgsql AS $$ BEGIN {{statement}}; RETURN {{term}}; {HANDLER} END $$",
]
CALL = "CREATE FUNCTION f(given regclass) RETURNS text SET search_path = {path} {body}; SELECT f('sale')"


def call(dice):
    body = dice.choice(BODIES).format(term=dice.choice(TERMS), statement=dice.choice(STATEMENTS))
    text = TRIGGER.format(path=dice.choice(PATHS)) + CALL.format(path=dice.choice(PATHS), body=body)
    return re.sub("@", lambda _: dice.choice(["public.", ""]), text)

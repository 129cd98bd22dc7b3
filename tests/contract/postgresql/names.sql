-- names of more than 63 bytes
CREATE SEQUENCE s_LONG; CREATE TYPE e_LONG AS ENUM ('a')
CREATE TABLE t_LONG (id serial PRIMARY KEY, c_LONG int DEFAULT nextval('s_LONG') CONSTRAINT k_LONG CHECK (id > 0), "é _LONG" e_LONG)
INSERT INTO t_LONG_other DEFAULT VALUES RETURNING to_json(t_LONG), currval('s_LONG'), 'a_LONG'
SELECT to_json(s) FROM (SELECT 1 AS ääääääääääääääääääääääääääääääääa) s
SELECT conname, 't_LONG'::regclass::text, 'e_LONG'::regtype::text FROM pg_constraint WHERE conname = 'k_LONG'
SELECT count(*) FROM information_schema.columns WHERE table_name = 't_LONG' AND column_name IN ('id', 'c_LONG')
SELECT pg_get_serial_sequence('t_LONG', 'id')
SELECT relname = ANY('{t_LONG,NULL}'), relname = ANY(ARRAY['t_LONG']), relname <> ALL(ARRAY['t_LONG']::name[]), relname = ANY(NULL),
  relname = ANY('{t_LONG}'::name[]), ARRAY[relname] && '{t_LONG}', 't_LONG'::name = 't_LONG' FROM pg_class WHERE relname = 't_LONG'
CREATE INDEX i_LONG_1 ON item (n); CREATE UNIQUE INDEX IF NOT EXISTS i_LONG_2 ON item (n)
INSERT INTO item (n) VALUES (1), (1)
CREATE FUNCTION f_LONG(a_LONG int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN -- it's long
  EXECUTE 'UPDATE t_LONG SET c_LONG = 5'; RETURN a_LONG + (SELECT c_LONG FROM t_LONG); END $$
DO $$ BEGIN RAISE NOTICE '%', f_LONG(1); END $$
CREATE FUNCTION has(given name) RETURNS name LANGUAGE plpgsql AS $$ DECLARE own name := given || ''; BEGIN
  RAISE NOTICE '% % %', own < 'Z', format('%I', own), to_jsonb(own); INSERT INTO log (what) VALUES (own);
  RETURN (SELECT relname FROM pg_class WHERE relname = given AND oid = own::regclass); END $$
SELECT has('t_LONG'), has('log'::text), has('log'::varchar(5)), length('t_LONG'::name)

-- a definition draws its own numbers and random ids
CREATE SEQUENCE s; CREATE TABLE u (k int, a int DEFAULT nextval('s'), token uuid DEFAULT gen_random_uuid())
INSERT INTO u VALUES (1), (2)
ALTER TABLE u ADD b int DEFAULT nextval('s'), ADD other uuid DEFAULT gen_random_uuid()
SELECT a, b, token = other FROM u
INSERT INTO u VALUES (3)
ALTER TABLE u ALTER k TYPE bigint USING nextval('s')
UPDATE u SET a = nextval('s')
CREATE TABLE w AS SELECT nextval('s')
SELECT k, a, b, w.* FROM u, w ORDER BY k

-- defaults with currval
CREATE SEQUENCE s; CREATE TABLE u (early int DEFAULT currval('s'), a int DEFAULT nextval('s'), c int DEFAULT currval('s'), k int)
SELECT nextval('s')
INSERT INTO u (k) VALUES (nextval('s')), (nextval('s')) RETURNING *
INSERT INTO u (a) SELECT nextval('s') FROM generate_series(1, 2) RETURNING *
INSERT INTO u (c, a, early) VALUES (DEFAULT, DEFAULT, DEFAULT) RETURNING *
INSERT INTO u (c) VALUES (DEFAULT), (DEFAULT) RETURNING *
UPDATE u SET c = DEFAULT, a = DEFAULT FROM (SELECT 1) one RETURNING a, c
ALTER SEQUENCE s RENAME TO q; CREATE SEQUENCE s START 100
!SELECT currval('s')
SELECT nextval('q'), nextval('s')
INSERT INTO u DEFAULT VALUES RETURNING *
ALTER TABLE u ADD n int DEFAULT nextval('s') UNIQUE, ADD plain int, ADD m int NOT NULL DEFAULT nextval('s') CHECK (m > n),
  ADD o int DEFAULT currval('s'), ADD IF NOT EXISTS k int UNIQUE
SELECT n, m, o FROM u ORDER BY n
ALTER TABLE u ADD x int DEFAULT nextval('s'), ADD y serial, ADD z int DEFAULT currval('q')
SELECT x, y, z FROM u ORDER BY x
?ALTER TABLE u ADD v serial, ADD w int DEFAULT nextval('u_v_seq')
?ALTER TABLE u ADD v int DEFAULT nextval('s'), DROP plain, ADD w int DEFAULT nextval('s')

-- defaults with several sequences
CREATE TABLE u (a serial, b smallserial)
!INSERT INTO u (b) VALUES (32768)
INSERT INTO u DEFAULT VALUES RETURNING *
ALTER TABLE u ADD c int DEFAULT nextval('public.U_a_seq')
INSERT INTO u (c, a) VALUES (DEFAULT, DEFAULT) RETURNING *

-- the end of a serial key
!INSERT INTO item (id) VALUES (2147483648)
!INSERT INTO item (n) VALUES (2147483648)
!SELECT setval('item_id_seq', 2147483648)
SELECT setval('item_id_seq', 2147483646)
INSERT INTO item DEFAULT VALUES RETURNING id
!INSERT INTO item DEFAULT VALUES
!SELECT nextval('item_id_seq')
CREATE TRIGGER tell AFTER INSERT ON item FOR EACH ROW EXECUTE FUNCTION tell()
!INSERT INTO item DEFAULT VALUES
CREATE TABLE a_b (c serial PRIMARY KEY); CREATE TABLE a (b_c serial PRIMARY KEY)
SELECT setval(pg_get_serial_sequence('a_b', 'c'), 50), nextval('a_b_c_seq1')
INSERT INTO a_b DEFAULT VALUES RETURNING c

-- what depends on a sequence or a type
CREATE SEQUENCE s; CREATE TABLE u (bound int DEFAULT nextval('s'), late int DEFAULT nextval('s'::text), own serial)
CREATE VIEW v AS SELECT nextval('s'); ALTER SEQUENCE s RENAME TO q; CREATE SEQUENCE s START 9
INSERT INTO u DEFAULT VALUES RETURNING *
DROP SEQUENCE q, u_own_seq CASCADE; CREATE SEQUENCE q
INSERT INTO u (own) VALUES (0) RETURNING *, to_regclass('v')::text
!INSERT INTO u DEFAULT VALUES
CREATE TYPE e AS ENUM ('a'); CREATE VIEW v AS SELECT *, enum_range(NULL::e)::text FROM log; ALTER TABLE log ADD n int
?ALTER TYPE e ADD VALUE 'b'
DROP TYPE e CASCADE
SELECT to_regclass('v')::text

-- what a body after RETURN depends on
CREATE TABLE u (k int, spare int); CREATE FUNCTION f(k int) RETURNS bigint RETURN (SELECT sum(k) FROM u)
?ALTER TABLE u RENAME k TO m
?ALTER TABLE u DROP k CASCADE
!ALTER TABLE u ALTER k TYPE numeric
ALTER TABLE u DROP spare, ADD more int
CREATE OR REPLACE FUNCTION f(k int) RETURNS bigint RETURN (SELECT count(*) FROM u NATURAL JOIN log)
?ALTER TABLE u ADD what text
DROP TABLE u CASCADE
CREATE FUNCTION g() RETURNS json RETURN (SELECT to_json(s) FROM (SELECT * FROM log) s)
?ALTER TABLE log ADD n int
CREATE FUNCTION h(given json = g()) RETURNS text RETURN 'item'::regclass::text
?ALTER TABLE item RENAME TO other
?DROP FUNCTION g CASCADE
DROP FUNCTION IF EXISTS pg_temp.h
DROP FUNCTION h; CREATE VIEW v AS SELECT 'item'::regclass::text
ALTER TABLE item RENAME TO other
SELECT * FROM v

-- names with two meanings
CREATE TABLE u (precision int, u int, "end" int, time int, a int CHECK (CASE WHEN u.a::double precision > 0 THEN true ELSE false END),
  made timestamptz CHECK (made AT TIME ZONE 'UTC' > '2020-01-01'), _rowid_ int, "user" text CONSTRAINT "Named" CHECK (true))
ALTER TABLE u DROP precision, DROP u, DROP "end", DROP time
SELECT conname FROM pg_constraint WHERE conrelid = 'u'::regclass ORDER BY 1
?ALTER TABLE u DROP CONSTRAINT IF EXISTS named
INSERT INTO u (a, _rowid_) VALUES (1, 5), (2, 5)
DELETE FROM u WHERE ctid = (SELECT min(ctid) FROM u)
?SELECT user FROM u
SELECT "user", u.user, (SELECT public.u.a FROM u) FROM u
SELECT (SELECT public.u.a FROM (SELECT 9 AS a) u), (SELECT public.u.a FROM log u) FROM u
?SELECT (SELECT public.u.a FROM u AS u) FROM u
?CREATE VIEW v AS SELECT user FROM u
?CREATE TABLE v AS SELECT user FROM u
?ALTER TABLE u ADD CHECK (user <> '')
?ALTER TABLE u ALTER "user" TYPE varchar USING user
CREATE SEQUENCE s; CREATE TABLE IF NOT EXISTS s (); CREATE SEQUENCE IF NOT EXISTS u; CREATE INDEX IF NOT EXISTS item_pkey ON u (a)
SELECT relname, relkind FROM pg_class WHERE relname IN ('s', 'u', 'item_pkey') ORDER BY 1
CREATE TABLE w (day int, "like" int, "between" int, a interval CHECK (a BETWEEN INTERVAL '1' DAY AND '9 days' OR '' LIKE a::text))
SELECT conkey FROM pg_constraint WHERE conrelid = 'w'::regclass
?CREATE TABLE pg_class (a int)
?CREATE TYPE blob AS ENUM ('a')
?CREATE TYPE name AS ENUM ('a'); SELECT 'a'::public.name
?CREATE FUNCTION pg_typeof(int) RETURNS int RETURN 7
CREATE TEMP TABLE q (a int)
?DROP TABLE IF EXISTS public.q

-- handlers for errors that PostgreSQL does not have
CREATE SEQUENCE s
CREATE FUNCTION try(command text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
  EXECUTE command; RETURN 'done'; EXCEPTION WHEN OTHERS THEN RETURN SQLSTATE; END $$
SELECT try(c) FROM unnest(ARRAY['CREATE TABLE log ()', 'ALTER TABLE log ADD id int', 'SELECT * FROM gone', 'SELECT lastval()', 'SELECT 1::gone']) c
?SELECT try('CREATE TABLE "Log" ()')
?SELECT try('CREATE TEMP TABLE log ()')
?SELECT try('ALTER TABLE log ADD "ID" int')
?SELECT try('SELECT last_value FROM s')
?SELECT try('SELECT log.to_json FROM log')
?SELECT try('SELECT NULL::xid')
?SELECT try('INSERT INTO log VALUES (DEFAULT); SELECT lastval()')
CREATE FUNCTION reads() RETURNS int LANGUAGE plpgsql AS 'BEGIN PERFORM FROM gone; EXCEPTION WHEN undefined_table THEN RETURN 1; END'
SELECT reads()
DO $$ DECLARE n int; BEGIN PERFORM generate_series(1, 2); n := 0; GET DIAGNOSTICS n = ROW_COUNT; RAISE NOTICE '%', n;
  n := (SELECT 5); GET DIAGNOSTICS n = ROW_COUNT; RAISE NOTICE '%', n; END $$

-- the sequence of a key keeps its name
CREATE TABLE u (n int DEFAULT nextval('log_id_seq')); CREATE VIEW v AS SELECT nextval('log_id_seq')
ALTER TABLE log RENAME TO old; CREATE TABLE log (id serial PRIMARY KEY)
SELECT setval('log_id_seq', 50)
INSERT INTO log DEFAULT VALUES RETURNING id
INSERT INTO old DEFAULT VALUES RETURNING id
SELECT currval('log_id_seq'), currval('log_id_seq1')
ALTER TABLE old RENAME id TO k; ALTER TABLE old ALTER k TYPE bigint
SELECT pg_get_serial_sequence('old', 'k')
SELECT table_name, column_default FROM information_schema.columns WHERE column_default LIKE 'nextval%' ORDER BY 1
!SELECT nextval('old_k_seq')
!ALTER SEQUENCE log_id_seq RENAME TO log_id_seq1
ALTER TABLE log_id_seq RENAME TO old_k_seq; ALTER SEQUENCE log_id_seq1 RENAME TO log_id_seq
SELECT currval('old_k_seq')
INSERT INTO u DEFAULT VALUES RETURNING n
SELECT * FROM v
ALTER TABLE item RENAME TO thing; ALTER TABLE thing DROP CONSTRAINT item_pkey
SELECT pg_get_serial_sequence('thing', 'id')
!DROP SEQUENCE IF EXISTS old_k_seq
DROP SEQUENCE IF EXISTS old_k_seq, gone CASCADE
!INSERT INTO old DEFAULT VALUES
!DROP SEQUENCE old_k_seq
INSERT INTO u DEFAULT VALUES RETURNING n, to_regclass('v')::text
CREATE TABLE w (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY)
!DROP SEQUENCE IF EXISTS w_id_seq CASCADE
SELECT relname FROM pg_class WHERE relkind = 'S' ORDER BY 1

-- values that are names
INSERT INTO log (what) VALUES ('a'), ('B'); CREATE TABLE u (n name); INSERT INTO u SELECT what FROM log
SELECT 'a'::name < 'B', 'a'::name < 'B'::text, upper('é'::name), current_schema < 'Z', ARRAY['a']::name[] < '{B}'
SELECT what::name < 'B', what::name < 'B'::text, what < 'B'::name, what::name < ANY('{B}') FROM log ORDER BY what::name
SELECT count(*) FILTER (WHERE what::name < 'B'), count(*) FILTER (WHERE what < 'B'::name), min(n) FROM log, u
ALTER TABLE u ADD origin text DEFAULT 'public.LOG'::regclass, ADD place text DEFAULT current_schema
ALTER TABLE log RENAME TO "Old"; INSERT INTO u DEFAULT VALUES
SELECT * FROM u ORDER BY n
SET search_path = pg_catalog, public
INSERT INTO u (place) VALUES ('given') RETURNING *
?INSERT INTO u VALUES ('a')
?UPDATE u SET place = DEFAULT
?ALTER TABLE u ADD other text DEFAULT current_schema
?CREATE TABLE public.w AS SELECT current_schema
SET search_path = ''
?INSERT INTO public.u (place) VALUES ('given')

-- a function with the name of one that only PostgreSQL has
CREATE FUNCTION to_number(text, text) RETURNS numeric RETURN 7; CREATE FUNCTION gcd_of(int) RETURNS int RETURN 1
?SELECT to_number('12', '99')
SELECT public.to_number('12', '99')
!SELECT pg_catalog.gcd_of(1)
DROP FUNCTION public.to_number; CREATE FUNCTION to_number(int, int) RETURNS int RETURN 7
SELECT to_number(1, 2)
?SELECT to_number('1', '9')

-- the case of a name
CREATE TABLE "Up" ("Id" serial PRIMARY KEY, "N" int); CREATE TABLE "Down" ("Up" int REFERENCES "Up" ON DELETE CASCADE ON UPDATE CASCADE)
CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE n int := 1; BEGIN
  INSERT INTO "Down" SELECT "Id" * n FROM "New"; RETURN NULL; END $$
CREATE TRIGGER f AFTER INSERT ON "Up" REFERENCING NEW TABLE AS "New" EXECUTE FUNCTION f()
CREATE TRIGGER tell BEFORE INSERT OR UPDATE OF "N" ON "Up" FOR EACH ROW WHEN (NEW."N" > 0) EXECUTE FUNCTION tell()
CREATE TRIGGER tell BEFORE UPDATE OR DELETE ON "Down" FOR EACH ROW EXECUTE FUNCTION tell()
INSERT INTO "Up" ("N") VALUES (1) RETURNING *
INSERT INTO "Up" VALUES (1, 2) ON CONFLICT ("Id") DO UPDATE SET "N" = excluded."N" RETURNING "N"
UPDATE "Up" SET "Id" = 5 RETURNING "Up"."N"
SELECT "N" AS n, to_json("Up") FROM "Up" GROUP BY "Id", n ORDER BY n
DELETE FROM "Up"
!SELECT * FROM "LOG"
!DELETE FROM up
!SELECT n FROM "Up"
!UPDATE "Up" SET n = 1
!INSERT INTO log ("ID") VALUES (1)
!CREATE VIEW v AS SELECT * FROM up
!CREATE INDEX ON "LOG" (id)
!CREATE TABLE w (n int REFERENCES up)
!ALTER TABLE "Up" DROP n
!TRUNCATE item, "LOG"
!DROP TABLE "LOG"

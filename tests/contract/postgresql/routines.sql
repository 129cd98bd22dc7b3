CREATE TABLE item (id serial PRIMARY KEY, name varchar(8) UNIQUE, n int DEFAULT 1 CHECK (n < 100), price numeric(6, 2))
CREATE TABLE log (id serial PRIMARY KEY, what text)
CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '% % % % %: % > % (%, %)', TG_NAME, TG_WHEN, TG_LEVEL, TG_OP, TG_TABLE_NAME, OLD, NEW, TG_NARGS, TG_ARGV[0];
  RETURN coalesce(NEW, OLD); END $$

-- blocks
DO $$ DECLARE a int := 2.5; b text; c CONSTANT numeric(5,1) NOT NULL DEFAULT a * 1.26; d date = '2020-01-31'; e item.price%TYPE := 1;
  f a%TYPE := '7'; g bool := 1; BEGIN b := a > 1; -- a comment; with 'quotes
  RAISE NOTICE '% % % % % % % %% % %', a, b, c, d + 1, e, f, g, NULL, ARRAY['a b', NULL]; END $$
DO LANGUAGE plpgsql $$ DECLARE a int := 1; BEGIN DECLARE a int := a + 1; BEGIN RAISE INFO '%', a; END; RAISE WARNING '%', a; END; $$
DO $$ DECLARE m int := 4; t text; BEGIN FOR i IN 1..m LOOP CONTINUE WHEN i = 2; RAISE NOTICE '%', i; END LOOP;
  FOR i IN REVERSE m..1 BY 2 LOOP RAISE NOTICE '%', i; END LOOP; FOR i IN 2..1 LOOP NULL; END LOOP; RAISE NOTICE '%', FOUND;
  WHILE m > 0 LOOP m := m - 3; END LOOP; LOOP m = m + 1; EXIT WHEN m > 2; END LOOP;
  FOREACH t IN ARRAY ARRAY['x', 'y'] LOOP CASE t WHEN 'z', 'x' THEN RAISE NOTICE 'x%', m; ELSE RETURN; END CASE; END LOOP; RAISE 'no'; END $$
DO $$ BEGIN IF NULL THEN RAISE 'a'; ELSIF (CASE WHEN true THEN false END) THEN RAISE 'b'; ELSE RAISE NOTICE 'c'; END IF; END $$
DO $$ DECLARE r record; w item; k bigint; t text; BEGIN INSERT INTO item (name, price) VALUES ('a', 1.5), ('b"', NULL);
  GET DIAGNOSTICS k = ROW_COUNT; SELECT * INTO w FROM item ORDER BY id DESC; RAISE NOTICE '% % %', k, w, FOUND;
  SELECT INTO r id, name FROM item WHERE false; RAISE NOTICE '% % %', r, FOUND, r IS NULL;
  FOR r IN SELECT * FROM item ORDER BY id LIMIT k LOOP UPDATE item SET n = n + r.id WHERE id = r.id RETURNING n, price INTO k, t;
  RAISE NOTICE '% %', k, t; END LOOP; w.id := 9; w.name := 'c'; INSERT INTO item VALUES (w.*);
  SELECT sum(k) INTO k FROM item; PERFORM 1 FROM item WHERE id = 99; RAISE NOTICE '% % %', k, FOUND, to_jsonb(w);
  EXECUTE format('SELECT %I FROM item WHERE id = $1', 'name') INTO STRICT t USING 9; RAISE NOTICE '%', t; END $$
DO $$ BEGIN PERFORM FROM item; IF FOUND AND EXISTS (SELECT FROM item) THEN ALTER TABLE log ADD more int; INSERT INTO log (more) VALUES (1); END IF; END $$
DO $$ BEGIN CREATE TYPE mood AS ENUM ('sad', 'glad'); EXCEPTION WHEN duplicate_object THEN NULL; END $$
DO $$ BEGIN CREATE TYPE mood AS ENUM ('x'); EXCEPTION WHEN duplicate_object THEN RAISE NOTICE '%', SQLSTATE; END $$
DO $$ DECLARE m mood := 'sad'; BEGIN RAISE NOTICE '%', m < 'glad'; END $$
!DO $$ DECLARE m mood := 'mad'; BEGIN END $$
DO $$ DECLARE k int := 0; BEGIN UPDATE item SET n = 5; BEGIN k := 1; UPDATE item SET n = 6; UPDATE item SET name = 'a';
  EXCEPTION WHEN division_by_zero OR integrity_constraint_violation THEN RAISE NOTICE '% % %', k, SQLSTATE, SQLERRM; END; END $$
!DO $$ BEGIN DELETE FROM item; RAISE EXCEPTION 'no %', 1 USING HINT = 'h', DETAIL = 'd' || 1; END $$
SELECT * FROM item ORDER BY id
SELECT * FROM log
!DO $$ BEGIN PERFORM 1 / 0; EXCEPTION WHEN OTHERS THEN RAISE; END $$
!DO $$ BEGIN RAISE unique_violation USING MESSAGE = 'm'; END $$
!DO $$ BEGIN RAISE 'x' USING ERRCODE = 'AB123'; END $$
!DO $$ BEGIN ASSERT false; EXCEPTION WHEN OTHERS THEN END $$
!DO $$ DECLARE k int; BEGIN SELECT id INTO STRICT k FROM item; END $$
!DO $$ DECLARE k int; BEGIN SELECT id INTO STRICT k FROM item WHERE false; END $$
!DO $$ DECLARE k int; BEGIN DELETE FROM item RETURNING id INTO k; END $$
!DO $$ DECLARE n int; BEGIN DELETE FROM item WHERE n = n; END $$
!DO $$ DECLARE t varchar(2) := 'abc'; BEGIN END $$
!DO $$ DECLARE t int NOT NULL := 1; BEGIN t := NULL; END $$
!DO $$ DECLARE t CONSTANT int := 1; BEGIN t := 2; END $$
!DO $$ BEGIN SELECT 1; END $$
!DO $$ BEGIN x := 1; END $$
!DO $$ BEGIN CASE WHEN false THEN END CASE; END $$
!DO $$ BEGIN PERFORM missing(); END $$
!DO $$ BEGIN EXECUTE 'PRAGMA foreign_keys = OFF'; END $$
?DO $$ BEGIN CREATE SCHEMA other; EXCEPTION WHEN OTHERS THEN END $$
CREATE FUNCTION is_glad(m mood) RETURNS bool RETURN m > 'sad'
SELECT is_glad('glad')
!SELECT is_glad('mad')
!DROP TYPE mood
?ALTER TYPE mood RENAME TO temper
BEGIN READ ONLY
DO $$ BEGIN PERFORM 1 FROM item; END $$
!DO $$ BEGIN DELETE FROM item; END $$
ROLLBACK
SET statement_timeout = 50
!DO $$ BEGIN LOOP BEGIN PERFORM 1; EXCEPTION WHEN OTHERS THEN END; END LOOP; END $$

-- functions
INSERT INTO item (name, price) VALUES ('a', 1.5), ('b', NULL)
CREATE FUNCTION gross(net numeric(3, 1), rate double precision DEFAULT 0.25) RETURNS numeric IMMUTABLE STRICT RETURN net * (1 + rate)
CREATE FUNCTION named(id int) RETURNS text LANGUAGE sql STABLE AS 'SELECT name FROM item WHERE id = named.id AND id = $1'
CREATE FUNCTION fact(k int) RETURNS bigint AS $$ BEGIN IF k < 2 THEN RETURN 1; END IF; RETURN k * fact(k - 1); END $$ LANGUAGE 'plpgsql'
SELECT gross(price), public.gross(100.25, '1'), named(id + 1), fact(20) FROM item WHERE fact(id) > 0 ORDER BY named(id) DESC
SELECT * FROM named(1)
CREATE FUNCTION early() RETURNS bool LANGUAGE plpgsql AS 'BEGIN FOR i IN 1..2 LOOP RETURN FOUND; END LOOP; END'
SELECT early()
!SELECT fact(NULL)
!SELECT fact(1.5)
!SELECT tell()
CREATE FUNCTION total() RETURNS int LANGUAGE sql STABLE AS 'SELECT sum(n) FROM item'
UPDATE item SET n = total()
INSERT INTO item (n) VALUES (total()), (total())
ALTER FUNCTION total VOLATILE
UPDATE item SET n = total() WHERE id = 1
?UPDATE item SET n = total()
CREATE FUNCTION note(t text) RETURNS int LANGUAGE sql AS 'INSERT INTO log (what) VALUES (t) RETURNING id'
SELECT note('a') + note(note('b')::text), note((1 + 1)::text)
SELECT note((SELECT max(what) FROM log))
SELECT * FROM note('from')
SELECT id, note(name) FROM item ORDER BY id DESC LIMIT 3
INSERT INTO item (n) VALUES (note('x')) RETURNING n
?SELECT 1 FROM item WHERE note(name) > 0
?SELECT note('a'), (SELECT count(*) FROM log)
CREATE FUNCTION nothing() RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM note('void'); END $$
CREATE FUNCTION less() RETURNS void LANGUAGE sql AS $$ DELETE FROM log WHERE id = 1 $$
CREATE FUNCTION no_number() RETURNS int LANGUAGE sql AS 'SELECT NULL::int'
!CREATE FUNCTION a_day() RETURNS date RETURN '2020-01-01'
SELECT nothing(), less(), no_number()
SELECT * FROM log ORDER BY id
SELECT * FROM item ORDER BY id
CREATE FUNCTION as_json(input text) RETURNS jsonb IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RETURN input::jsonb;
  EXCEPTION WHEN invalid_text_representation THEN RETURN to_jsonb(named(1)); END $$
CREATE TABLE copied AS SELECT * FROM log
ALTER TABLE copied ALTER what TYPE jsonb USING as_json(what)
SELECT * FROM copied ORDER BY id
?ALTER TABLE item ALTER name TYPE jsonb USING as_json(name)
?ALTER TABLE copied ALTER id TYPE bigint USING note('a')
?CREATE TABLE totals AS SELECT total()
CREATE FUNCTION pg_temp.is_number(t text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN PERFORM t::int; RETURN true;
  EXCEPTION WHEN invalid_text_representation THEN RETURN false; END $$
DELETE FROM log WHERE pg_temp.is_number(what)
DROP FUNCTION pg_temp.is_number(text)
!CREATE FUNCTION fact(k int) RETURNS bigint RETURN 1
!CREATE OR REPLACE FUNCTION fact(k int) RETURNS text RETURN 1
CREATE OR REPLACE FUNCTION fact(k int) RETURNS bigint LANGUAGE plpgsql AS 'BEGIN END'
!SELECT fact(1)
!CREATE FUNCTION bad() RETURNS int LANGUAGE sql AS 'SELECT now()'
!CREATE FUNCTION bad() RETURNS int LANGUAGE sql AS 'SELECT 1 FROM missing'
!DROP FUNCTION fact(text)
DROP FUNCTION IF EXISTS fact(integer), missing(int)
!SELECT fact(1)

-- what generators of ids use
CREATE EXTENSION pgcrypto
CREATE FUNCTION bits(g int) RETURNS int LANGUAGE sql AS $$ SELECT (B'101' || g::bit(3) || b'01')::bit(8)::int $$
SELECT g, bits(g), CAST(g::bit(9)::bit(4) AS bigint), (g::int8::bit(2) || 1::bit(1))::bit(31)::int FROM generate_series(-300, 300, 37) g
SELECT set_byte(int8send(-2), 1, 300), uuid_send(md5('a')::uuid), length(gen_random_bytes(5)), gen_random_bytes(9) = gen_random_bytes(9)
!SELECT set_byte('a', 1, 1)
!SELECT gen_random_bytes(0)
?SELECT 5::bit(3)
?SELECT '101'::bit(3)::int
INSERT INTO item (n) VALUES (1), (1), (2)
WITH batch AS (SELECT ctid FROM item ORDER BY id LIMIT 2) UPDATE item SET n = 7 FROM batch WHERE batch.ctid = item.ctid
DELETE FROM item WHERE ctid IN (SELECT ctid FROM item WHERE n = 2) RETURNING id
?SELECT ctid FROM item

-- what is refused when it is defined
CREATE FUNCTION one() RETURNS int IMMUTABLE RETURN 1
?CREATE FUNCTION one(int) RETURNS int RETURN 1
?CREATE FUNCTION lower(int) RETURNS int RETURN 1
?CREATE FUNCTION f(OUT a int) RETURN 1
?CREATE FUNCTION f(a item) RETURNS int RETURN 1
?CREATE FUNCTION f() RETURNS SETOF int LANGUAGE sql AS 'SELECT 1'
?CREATE FUNCTION f() RETURNS int SET timezone = 'UTC' RETURN 1
?CREATE FUNCTION f() RETURNS void LANGUAGE plpgsql AS $$ DECLARE c CURSOR FOR SELECT 1; BEGIN END $$
?CREATE FUNCTION f() RETURNS void LANGUAGE plpgsql AS $$ BEGIN IF false THEN COMMIT; END IF; END $$
?CREATE FUNCTION f() RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_notify('a', 'b'); END $$
?CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN TRUNCATE log; END $$
CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_notify('a', NEW.name); END $$
?CREATE TRIGGER t AFTER INSERT ON item FOR EACH ROW EXECUTE FUNCTION f()
?CREATE VIEW v AS SELECT one()
?CREATE INDEX ON item ((n + one()))
?ALTER TABLE item ALTER n SET DEFAULT one()
?ALTER TABLE item ADD CHECK (n > one())
?CREATE TABLE other (n int DEFAULT one())

-- the order of triggers
CREATE TABLE part (id int PRIMARY KEY, item int REFERENCES item ON DELETE CASCADE ON UPDATE CASCADE, up int REFERENCES part ON DELETE SET NULL)
DO $$ DECLARE t text; w text; BEGIN FOREACH t IN ARRAY '{item,part}'::text[] LOOP FOREACH w IN ARRAY '{before,after}'::text[] LOOP
  EXECUTE format('CREATE TRIGGER r_%s %s INSERT OR UPDATE OR DELETE ON %I FOR EACH ROW EXECUTE FUNCTION tell(7, x)', w, w, t);
  EXECUTE format('CREATE TRIGGER s_%s %s INSERT OR UPDATE OR DELETE OR TRUNCATE ON %I EXECUTE PROCEDURE tell()', w, w, t);
  END LOOP; END LOOP; END $$
INSERT INTO item (name, price) VALUES ('a', 1.005), ('b', 2) RETURNING *
SELECT currval('item_id_seq')
INSERT INTO part VALUES (1, 1, 2), (2, 2, NULL), (3, 2, 1)
!INSERT INTO part VALUES (4, 1, NULL), (5, 9, NULL)
INSERT INTO item AS i (name) VALUES ('c'), ('a'), ('b') ON CONFLICT (name) DO UPDATE SET n = excluded.id WHERE i.id = 1 RETURNING id, n
INSERT INTO item (name) VALUES ('c'), ('d') ON CONFLICT DO NOTHING RETURNING id
!INSERT INTO item (name) VALUES ('e'), ('e') ON CONFLICT (name) DO UPDATE SET n = 2 WHERE false
UPDATE item SET n = 0 WHERE false
UPDATE item SET id = 20 WHERE id = 2
UPDATE item i SET (n, price) = (SELECT p.id, i.n) FROM part p WHERE p.item = i.id AND p.id = 1 RETURNING *
WITH gone AS (SELECT 20 AS id) DELETE FROM item USING gone WHERE gone.id = item.id RETURNING name, gone.id
SELECT * FROM part
TRUNCATE item RESTART IDENTITY CASCADE
INSERT INTO item DEFAULT VALUES
?DELETE FROM item RETURNING (SELECT count(*) FROM item)
?INSERT OR REPLACE INTO item (id) VALUES (1)

-- triggers that change and skip rows
ALTER TABLE item ADD twice int GENERATED ALWAYS AS (n * 2) STORED, ADD words tsvector, ADD ratio float8 DEFAULT 1, ADD data bytea
CREATE FUNCTION fix() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF NEW.n = 0 THEN RETURN NULL; END IF;
  NEW.n := least(NEW.n, 99); NEW.price := NEW.ratio / 3 + (SELECT count(*) FROM item); NEW.name = coalesce(NEW.name, 'no' || NEW.id); RETURN NEW; END $$
CREATE TRIGGER a BEFORE INSERT OR UPDATE OF n ON item FOR EACH ROW EXECUTE FUNCTION fix()
CREATE TRIGGER b BEFORE INSERT OR UPDATE ON item FOR EACH ROW EXECUTE FUNCTION tsvector_update_trigger(words, 'pg_catalog.english', name, name)
CREATE TRIGGER c AFTER UPDATE ON item FOR EACH ROW WHEN (OLD.* IS DISTINCT FROM NEW.*) EXECUTE FUNCTION tell()
INSERT INTO item (name, n) VALUES ('dogs', 500), ('x', 0), (NULL, 2) RETURNING *
UPDATE item SET name = name
UPDATE item SET words = NULL, data = 'a', ratio = 0.1 WHERE id = 1
UPDATE item SET n = n - 2 RETURNING *
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN UPDATE item SET ratio = -1 WHERE id = OLD.id;
  IF OLD.id = 1 THEN RETURN OLD; END IF; RETURN NULL; END $$
CREATE TRIGGER d BEFORE DELETE ON item FOR EACH ROW EXECUTE FUNCTION keep()
DELETE FROM item WHERE id = 3 RETURNING id
!DELETE FROM item WHERE id = 1
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO log (what) SELECT to_jsonb(a) || jsonb_build_object('was', b.price) FROM a JOIN b USING (id) WHERE a.* IS DISTINCT FROM b.* ORDER BY id; RETURN NULL; END $$
CREATE OR REPLACE TRIGGER c AFTER UPDATE ON item REFERENCING OLD TABLE b NEW TABLE AS a FOR EACH STATEMENT EXECUTE FUNCTION audit()
UPDATE item SET price = price * 2
SELECT * FROM log ORDER BY id
CREATE FUNCTION again() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log (what) VALUES (pg_trigger_depth()); RETURN NEW; END $$
CREATE TRIGGER e BEFORE INSERT ON log FOR EACH ROW WHEN (pg_trigger_depth() < 20) EXECUTE FUNCTION again()
INSERT INTO log DEFAULT VALUES
CREATE OR REPLACE TRIGGER e AFTER INSERT ON log FOR EACH ROW EXECUTE FUNCTION again()
!INSERT INTO log DEFAULT VALUES
SELECT * FROM log ORDER BY id

-- deferred triggers and constraints
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON item DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION tell()
INSERT INTO item (n) VALUES (1)
BEGIN
INSERT INTO item (n) VALUES (2)
SAVEPOINT s
INSERT INTO item (n) VALUES (3)
SET CONSTRAINTS late IMMEDIATE
INSERT INTO item (n) VALUES (4)
ROLLBACK TO s
!ALTER TABLE item ADD more int
ROLLBACK TO s
COMMIT
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'kept %', OLD.id; END $$
CREATE CONSTRAINT TRIGGER kept AFTER DELETE ON item DEFERRABLE FOR EACH ROW EXECUTE FUNCTION refuse()
!DELETE FROM item
BEGIN
SET CONSTRAINTS ALL DEFERRED
DELETE FROM item
!COMMIT
ALTER TABLE item ADD UNIQUE (n) DEFERRABLE
CREATE TRIGGER b BEFORE UPDATE ON item FOR EACH ROW EXECUTE FUNCTION tell()
UPDATE item SET n = 3 - n
!UPDATE item SET n = 3
BEGIN
SET CONSTRAINTS ALL IMMEDIATE
UPDATE item SET n = 3 - n
COMMIT
SELECT * FROM item ORDER BY id

-- changes of the schema
CREATE TRIGGER t BEFORE UPDATE OF n ON item FOR EACH ROW WHEN (new.price > 0) EXECUTE FUNCTION tell()
CREATE TRIGGER t AFTER INSERT ON log FOR EACH ROW EXECUTE FUNCTION tell()
!CREATE TRIGGER t AFTER INSERT ON log EXECUTE FUNCTION tell()
!CREATE TRIGGER u AFTER INSERT ON log EXECUTE FUNCTION missing()
!CREATE TRIGGER u AFTER INSERT ON log FOR EACH ROW WHEN (old.id > 0) EXECUTE FUNCTION tell()
!CREATE TRIGGER u AFTER INSERT ON log FOR EACH ROW WHEN (new.missing > 0) EXECUTE FUNCTION tell()
COMMENT ON TRIGGER t ON item IS 'it''s */ here'
INSERT INTO item (price) VALUES (1)
BEGIN
ALTER TABLE item RENAME n TO m
ALTER TABLE item RENAME price TO "Cost"
ALTER TABLE item RENAME TO thing
ALTER TABLE thing ALTER name TYPE int USING 5
ALTER FUNCTION tell() RENAME TO say
ALTER TRIGGER t ON thing RENAME TO u
UPDATE thing SET m = 2
COMMIT
!ALTER TABLE thing ALTER m TYPE bigint
!ALTER TABLE thing DROP "Cost"
ALTER TABLE thing DROP name, DISABLE TRIGGER u
UPDATE thing SET m = 3
ALTER TABLE thing ENABLE TRIGGER USER
UPDATE thing SET m = 4
ALTER TABLE thing DROP "Cost" CASCADE
UPDATE thing SET m = 5
!DROP TRIGGER u ON thing
DROP TRIGGER IF EXISTS u ON missing
!DROP FUNCTION say
INSERT INTO log DEFAULT VALUES
DROP FUNCTION say CASCADE
INSERT INTO log DEFAULT VALUES

-- variables in all places
INSERT INTO item (name, n) VALUES ('ab', 1), ('Ac', 2), ('b', 2)
CREATE INDEX ON item (lower(name))
DO $$ DECLARE k int := 2; p text := 'a%'; ids int[] := '{1,3}'; j jsonb := '{"a": [1]}'; r record; c char(3) := 'a'; z float4 := 0.1; BEGIN
  FOR r IN SELECT n + k AS m, count(*), lag(count(*), k - 1) OVER (ORDER BY n + k), string_agg(name, p ORDER BY id) FROM item
  WHERE lower(name) LIKE p OR id = ANY(ids) GROUP BY n + k HAVING count(*) <= k ORDER BY k, 1 LOOP RAISE NOTICE '%', r; END LOOP;
  FOR r IN SELECT DISTINCT ON (n) n, k, p AS k2 FROM item, unnest(ids) u ORDER BY n OFFSET k - 1 LOOP RAISE NOTICE '% %', r.k, r; END LOOP;
  FOR r IN WITH RECURSIVE s (i) AS (SELECT k UNION ALL SELECT i + k FROM s WHERE i < 5) SELECT i AS k FROM s ORDER BY k DESC LOOP RAISE NOTICE '%', r; END LOOP;
  RAISE NOTICE '% % % % [%] % %', j ? 'a', ids[k], ids[1:k], j -> 'a' -> 0, c, z, c || 'x'; ids := ids || k; ids := ARRAY[]::int[]; ids := '{}';
  FOR i IN 1..coalesce(array_length(ids, 1), 0) LOOP END LOOP; k := count(*) FROM item; j := jsonb_set(j, '{b}', to_jsonb(k)); p := j; j := p;
  RAISE NOTICE E'% \'%', j, $x$a..b;$x$; END $$
?DO $$ DECLARE k int := 1; BEGIN PERFORM sum(n) OVER (ORDER BY id ROWS k PRECEDING) FROM item; END $$
DO $$ DECLARE r record; BEGIN SELECT 1 AS a, 2 AS a INTO r; RAISE NOTICE '% %', r.a, r; END $$
CREATE FUNCTION price(k int) RETURNS int LANGUAGE sql AS 'SELECT count(*) FROM item WHERE price IS NULL AND n = price.k'
SELECT price(2)
DO $$ DECLARE name2 item; BEGIN RAISE NOTICE '% % %', name2, name2::text IS NULL, jsonb_build_object('a', name2); END $$
SET TIME ZONE 'Europe/Berlin'
DO $$ DECLARE a timestamptz := '2020-06-01 00:30'; d date := a; t text := a; s timestamp := a; b timestamptz := statement_timestamp();
  BEGIN PERFORM pg_sleep(0.002); RAISE NOTICE '% % % % %', a, d, t, s, b = statement_timestamp(); END $$
CREATE SEQUENCE s
CREATE FUNCTION number() RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN 'n' || nextval('s'); END $$
SELECT number(), number() FROM item
UPDATE item SET name = number() RETURNING name
SELECT x, x FROM (SELECT number() AS x) q
DO $$ BEGIN RAISE NOTICE '% %', nextval('s'), number(); BEGIN PERFORM set_config('a.b', 'c', false); RAISE 'x'; EXCEPTION WHEN OTHERS THEN END;
  RAISE NOTICE '%', coalesce(current_setting('a.b', true), ''); END $$
CREATE FUNCTION own_id() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN new.id := nextval('log_id_seq');
  new.what := concat(TG_RELID::regclass, row_to_json(new), jsonb_build_array(old), 'x' = ANY(TG_ARGV)); RETURN new; END $$
CREATE TRIGGER t BEFORE INSERT ON log FOR EACH ROW EXECUTE FUNCTION own_id('x')
INSERT INTO log (what) VALUES ('a'), ('b') RETURNING *
CREATE TABLE numbered (id int PRIMARY KEY, a bigint DEFAULT nextval('s'), b uuid DEFAULT gen_random_uuid(), c numeric DEFAULT 1.50, d text DEFAULT 5)
CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN new.d := new.d || new.c; RETURN new; END $$
CREATE TRIGGER t BEFORE INSERT OR UPDATE ON numbered FOR EACH ROW EXECUTE FUNCTION same()
INSERT INTO numbered (id) SELECT id FROM item ORDER BY id DESC RETURNING id, a, c, d
SELECT count(DISTINCT b) FROM numbered
!INSERT INTO numbered (a) VALUES (1)
UPDATE numbered SET c = 1.500 FROM item LEFT JOIN log ON false WHERE numbered.id = 1 RETURNING c, d, log.id
UPDATE numbered SET c = q.m FROM (SELECT max(n) AS m FROM item GROUP BY n) q WHERE id = q.m
UPDATE numbered SET c = v.x FROM (VALUES (1, 2)) v (i, x) WHERE id = v.i AND id IN (SELECT id FROM numbered FOR UPDATE SKIP LOCKED)
UPDATE numbered SET c = greatest(id, 2), a = nextval('s') FROM unnest(ARRAY[1, 2]) u WHERE id = u RETURNING a, c
SELECT id, c, d FROM numbered ORDER BY id

-- the catalog
CREATE CONSTRAINT TRIGGER "T" AFTER UPDATE OF n OR DELETE ON item DEFERRABLE FOR EACH ROW EXECUTE FUNCTION tell(1)
COMMENT ON TRIGGER "T" ON item IS 'a hash'
SELECT tgname, tgrelid::regclass::text, tgenabled, tgtype, obj_description(oid), pg_get_triggerdef(oid) FROM pg_trigger
SELECT proname, prosrc, provolatile FROM pg_proc WHERE oid IN (SELECT tgfoid FROM pg_trigger)

-- a history with a context
CREATE FUNCTION context() RETURNS log.id%TYPE LANGUAGE sql AS $$ INSERT INTO log (what) VALUES ('context') RETURNING id $$
CREATE FUNCTION record_all() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN WITH c AS (SELECT context() AS value)
  INSERT INTO log (what) SELECT concat(added.n, ' in ', c.value) FROM (SELECT added.* FROM added) AS added, c; RETURN NULL; END $$
CREATE TRIGGER t AFTER INSERT ON item REFERENCING NEW TABLE added EXECUTE FUNCTION record_all()
INSERT INTO item (n) SELECT 6 WHERE false
INSERT INTO item (n) VALUES (4), (5)
SELECT * FROM log ORDER BY id
WITH c AS (SELECT context() AS v) INSERT INTO log (what) SELECT v FROM c
WITH c AS (SELECT context() AS v) INSERT INTO log (what) SELECT v FROM unnest('{}'::int[]) u, c
WITH c AS (SELECT context() AS v) INSERT INTO log (what) SELECT v FROM c, unnest(ARRAY[1, 2]) u
WITH c AS (SELECT context() AS v) INSERT INTO log (what) SELECT v FROM (SELECT 1 LIMIT 0) u CROSS JOIN c
?WITH c AS (SELECT context() AS v) INSERT INTO log (what) SELECT v FROM c LIMIT 0
?WITH c AS (SELECT context() AS v) INSERT INTO log (what) SELECT v FROM c WHERE false
?WITH c AS (SELECT context() AS v) INSERT INTO log (what) SELECT 1 WHERE true OR EXISTS (SELECT 1 FROM c)
?WITH c AS (SELECT context() AS v) INSERT INTO log (what) SELECT 1 FROM (SELECT (SELECT v FROM c)) q
?WITH c AS (SELECT context() AS v) INSERT INTO log (what) SELECT CASE WHEN false THEN (SELECT v FROM c) END
?SELECT EXISTS (SELECT context())
?SELECT 1 FROM (SELECT context()) q
?SELECT count(context()) FILTER (WHERE false)
SELECT context() LIMIT 0
SELECT context() FROM item LIMIT 1
SELECT * FROM log ORDER BY id

-- an insert in WITH
CREATE TABLE box (id uuid PRIMARY KEY, n serial, label text CHECK (label <> 'bad'))
CREATE TABLE part (id serial PRIMARY KEY, box uuid REFERENCES box, label text)
INSERT INTO part (label) SELECT 'p' || n FROM generate_series(1, 2500) n
WITH b AS (SELECT id, label, gen_random_uuid() AS key FROM part ORDER BY id LIMIT 2400),
  i AS (INSERT INTO box (id, label) SELECT key, label FROM b) UPDATE part SET box = key FROM b WHERE part.id = b.id
SELECT count(*), count(DISTINCT box), max(n) FROM part JOIN box ON box.id = part.box AND box.label = part.label
WITH k AS (SELECT gen_random_uuid() AS key), i AS (INSERT INTO part (box) SELECT key FROM k) INSERT INTO box SELECT key FROM k RETURNING n
WITH i AS (INSERT INTO box VALUES (gen_random_uuid())) DELETE FROM part WHERE false
!WITH i AS (INSERT INTO box VALUES (gen_random_uuid(), 0, 'bad')) DELETE FROM part
!WITH i AS (INSERT INTO box VALUES (gen_random_uuid(), 0)) UPDATE part SET box = gen_random_uuid() WHERE id = 1
!WITH i AS (INSERT INTO part (box) VALUES (gen_random_uuid())) UPDATE box SET label = '' WHERE n = 1
WITH i AS (INSERT INTO box (id, n) SELECT box, 0 FROM part WHERE id < 3 ON CONFLICT (id) DO UPDATE SET label = 'again') DELETE FROM part WHERE id = 1 RETURNING label
CREATE SEQUENCE shared
WITH b AS (SELECT id, nextval('shared') AS k FROM part WHERE id < 5 ORDER BY id FOR UPDATE SKIP LOCKED),
  i AS (INSERT INTO box SELECT gen_random_uuid(), -k FROM b) UPDATE part SET label = k FROM b WHERE part.id = b.id
DO $$ DECLARE v int := 7; BEGIN WITH i AS (INSERT INTO box VALUES (gen_random_uuid(), v)) DELETE FROM part WHERE id = v; END $$
CREATE FUNCTION announce() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '% % %', TG_TABLE_NAME, TG_WHEN, TG_LEVEL; RETURN NEW; END $$
CREATE TRIGGER a BEFORE INSERT ON box EXECUTE FUNCTION announce(); CREATE TRIGGER b AFTER INSERT ON box FOR EACH ROW EXECUTE FUNCTION announce()
CREATE TRIGGER a BEFORE UPDATE ON part FOR EACH ROW EXECUTE FUNCTION announce(); CREATE TRIGGER b AFTER UPDATE ON part EXECUTE FUNCTION announce()
WITH i AS (INSERT INTO box VALUES (gen_random_uuid(), 0)) UPDATE part SET label = '' WHERE id = 9
SELECT (SELECT count(*) FROM part), count(*), sum(n), count(*) FILTER (WHERE label = 'again'), nextval('shared') FROM box
?WITH i AS (INSERT INTO box VALUES (gen_random_uuid()) RETURNING id) DELETE FROM part
?WITH i AS (INSERT INTO box VALUES (gen_random_uuid())) SELECT 1
?WITH i AS (INSERT INTO box VALUES (gen_random_uuid())) DELETE FROM part USING i
?WITH i AS (INSERT INTO box VALUES (gen_random_uuid())) DELETE FROM part USING box
?WITH i AS (INSERT INTO part DEFAULT VALUES) DELETE FROM part
?WITH i AS (INSERT INTO part DEFAULT VALUES), j AS (INSERT INTO part DEFAULT VALUES) DELETE FROM box
?WITH i AS (INSERT INTO part (label) SELECT label FROM part), part AS (SELECT 'x' AS label) DELETE FROM box
?WITH i AS (UPDATE box SET n = 0) DELETE FROM part

-- a sequence in the rows of a write and in its triggers
CREATE SEQUENCE first; CREATE SEQUENCE second
CREATE TABLE pair (a int DEFAULT nextval('first'), b int, name text)
CREATE FUNCTION draw() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.b := nextval(NEW.name); RETURN NEW; END $$
CREATE TRIGGER draw BEFORE INSERT ON pair FOR EACH ROW EXECUTE FUNCTION draw()
INSERT INTO pair (name) VALUES ('first') RETURNING *
INSERT INTO pair (name) VALUES ('second'), ('second'), ('first') RETURNING *
INSERT INTO pair (a, name) VALUES (0, 'first'), (0, 'first') RETURNING *
?INSERT INTO pair (name) VALUES ('first'), ('second')
?INSERT INTO pair (name) VALUES ('second'), ('second') RETURNING currval('first')

-- a check has the time zone of the session
SET TIME ZONE 'Asia/Tokyo'
CREATE TABLE shift (id serial PRIMARY KEY, at timestamptz CHECK (extract(hour FROM at) < 12) CHECK (at > '2030-01-01'), day timestamptz CHECK (day = date_trunc('day', day)), n int)
INSERT INTO shift (at) VALUES ('2030-01-01 01:00')
SET TIME ZONE 'UTC'
!INSERT INTO shift (at) VALUES ('2030-01-02 16:00')
!INSERT INTO shift (day) VALUES ('2030-01-02 15:00')
!UPDATE shift SET n = 1
INSERT INTO shift (at) VALUES ('2030-01-02 01:00'), (NULL) RETURNING id
?INSERT INTO shift (at) VALUES ('2030-01-02 08:00')

-- a check that is not valid applies to each updated row
CREATE TABLE stock (id int PRIMARY KEY, n numeric(5, 1), name text, note text, twice numeric GENERATED ALWAYS AS (n * 2) STORED)
INSERT INTO stock VALUES (1, -1, 'a'), (2, 1.5, 'a'), (3, 1, 'Z')
ALTER TABLE stock ADD CHECK (twice > 0) NOT VALID, ADD CHECK (name < 'B') NOT VALID
!UPDATE stock SET note = 'x' WHERE id = 1
!UPDATE stock SET note = 'x' WHERE id = 3
!INSERT INTO stock VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET note = 'x'
UPDATE stock SET note = 'x' WHERE id = 2 RETURNING *
UPDATE stock SET n = 4 WHERE id = 1 RETURNING *
ALTER TABLE stock RENAME name TO title; ALTER TABLE stock RENAME TO goods
UPDATE goods SET note = 'y' WHERE id < 3
!UPDATE goods SET note = 'y'

-- a replaced function is checked for its triggers
CREATE TABLE page (title text UNIQUE); ALTER TABLE page ADD UNIQUE (title)
CREATE FUNCTION field() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE v text; BEGIN
  EXECUTE format('SELECT ($1).%I || $1.title', TG_ARGV[0]) INTO v USING NEW; RAISE NOTICE '% %', v, (NEW).title; RETURN NEW; END $$
CREATE TRIGGER field BEFORE INSERT ON page FOR EACH ROW EXECUTE FUNCTION field('title')
?CREATE OR REPLACE FUNCTION field() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN CASE WHEN true THEN NEW ELSE OLD END; END $$
DO $$ BEGIN INSERT INTO page VALUES ('a'), ('a'); EXCEPTION WHEN unique_violation THEN RAISE NOTICE '%', SQLERRM; END $$
?SELECT lower(word => 'a')

-- such checks leave all forms of a write, and apply to the rows of actions
CREATE TABLE bin (id int PRIMARY KEY, n int, note text, at timestamptz CHECK (extract(hour FROM at) < 12), up int REFERENCES item ON DELETE SET NULL, EXCLUDE (n WITH =))
INSERT INTO item (name) VALUES ('a'), ('b')
INSERT INTO bin (id, n, up) VALUES (1, -1, 1), (2, 2, 2), (3, 3, 2)
ALTER TABLE bin ADD CHECK (n > 0) NOT VALID; CREATE SEQUENCE turn; SET TIME ZONE 'Asia/Tokyo'
UPDATE bin SET note = 'x' WHERE id > 1 RETURNING (SELECT count(note) FROM bin)
!UPDATE bin SET note = 'x' RETURNING (SELECT count(note) FROM bin)
WITH c AS (SELECT 7 AS k) UPDATE bin SET note = nextval('turn') WHERE id > 1 RETURNING (SELECT k FROM c), currval('turn') > 0
INSERT INTO bin VALUES (2), (3) ON CONFLICT (id) DO UPDATE SET note = (SELECT sum(n) FROM bin) RETURNING note
INSERT INTO bin VALUES (4, 2), (5, 5) ON CONFLICT DO NOTHING RETURNING id
!INSERT INTO bin VALUES (6, 6, '', '2030-01-01 13:00') ON CONFLICT DO NOTHING
!INSERT INTO bin VALUES (6, 6, '', '2030-01-01 22:00')
!INSERT INTO bin VALUES (6, -6)
!DELETE FROM item WHERE id = 1
CREATE TRIGGER tell BEFORE DELETE ON item EXECUTE FUNCTION tell()
!DELETE FROM item WHERE id = 1
DELETE FROM item WHERE id = 2
SELECT id, note, up FROM bin ORDER BY id

-- a function never sees another part of its statement than in PostgreSQL
CREATE FUNCTION logged() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM log'
CREATE FUNCTION logged_before() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM log'
CREATE FUNCTION counted() RETURNS int LANGUAGE plpgsql AS $$ DECLARE k int; BEGIN EXECUTE 'SELECT count(*) FROM item' INTO k; RETURN k; END $$
CREATE FUNCTION add_line() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log DEFAULT VALUES; RETURN NEW; END $$
INSERT INTO item (n) VALUES (counted()) RETURNING n
?INSERT INTO item (n) VALUES (counted()), (counted())
?INSERT INTO log (what) SELECT logged() + generate_series(1, 2)
ALTER TABLE log ADD item int DEFAULT 1 REFERENCES item ON DELETE CASCADE
?DELETE FROM item RETURNING logged_before()
CREATE TRIGGER add_line BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION add_line()
INSERT INTO item (n) VALUES (logged_before()), (logged_before()) RETURNING n, logged()
INSERT INTO item (n) VALUES (logged()) RETURNING n
?INSERT INTO item (n) VALUES (logged()), (logged())
?INSERT INTO item (n) VALUES (1) RETURNING logged_before()

-- a function runs as often as in PostgreSQL
CREATE FUNCTION put(text) RETURNS int LANGUAGE sql AS 'INSERT INTO log (what) VALUES ($1) RETURNING id'
SELECT put(unnest(ARRAY['a', 'b']))
SELECT generate_series(1, put('c'))
?SELECT put('d'), generate_series(1, 2)
?SELECT put('d') BETWEEN 1 AND 9
?SELECT (1, put('d')) < (0, 0)
CREATE FUNCTION small(k int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '%', k; ASSERT k < 3; RETURN k; END $$
SELECT k, k FROM (SELECT small(id) AS k FROM log WHERE id < 3) s
!SELECT count(*) FROM (SELECT small(id) FROM log) s
CREATE SEQUENCE turn; CREATE VIEW turns AS SELECT nextval('turn'); CREATE FUNCTION next_turn() RETURNS bigint LANGUAGE sql AS 'SELECT * FROM turns'
SELECT k, k FROM (SELECT next_turn() AS k FROM log) s
DO $$ DECLARE k int := 3; BEGIN SELECT small(id) INTO k FROM log LIMIT k; SELECT small(id) INTO k FROM log LIMIT 3; END $$

-- a function has the collation of its arguments
CREATE TABLE word (w text COLLATE "C"); INSERT INTO word VALUES ('a'), ('B'), ('É')
CREATE FUNCTION shown(t text) RETURNS text LANGUAGE plpgsql AS $$ DECLARE own text := 'a'; BEGIN RETURN t || lower(t) || (own < 'B'); END $$
SELECT shown(w), shown('É') FROM word ORDER BY 1
DO $$ DECLARE t word.w%TYPE := 'a'; BEGIN RAISE NOTICE '%', t < 'B'; END $$

-- what PostgreSQL reads in a definition keeps its meaning
SET TIME ZONE 'Asia/Tokyo'
CREATE FUNCTION since(at timestamptz DEFAULT '2030-01-01') RETURNS text RETURN at || ' ' || timestamptz '2031-01-01'
CREATE TRIGGER tell BEFORE INSERT ON item FOR EACH ROW WHEN (to_timestamp(NEW.n) > '1970-01-01 05:00') EXECUTE FUNCTION tell()
SET TIME ZONE 'UTC'
INSERT INTO item DEFAULT VALUES RETURNING since()
CREATE FUNCTION most() RETURNS text RETURN (SELECT max(n) || since() FROM item)
?ALTER TABLE item RENAME n TO amount
?ALTER TABLE item RENAME TO thing
?ALTER FUNCTION since RENAME TO later
ALTER TABLE item RENAME price TO cost; ALTER FUNCTION most RENAME TO highest
SELECT highest()
CREATE FUNCTION hex(int) RETURNS text RETURN 'own'
?ALTER TABLE log ALTER what SET DEFAULT hex(1)

-- a handler hides nothing that PostgreSQL may accept, and undoes settings
CREATE FUNCTION works(term text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'SELECT ' || term; RETURN true; EXCEPTION WHEN OTHERS THEN RETURN false; END $$
SELECT works($$date 'soon'$$), works($$date '2030-02-30'$$), works($$date '2030-02-03'$$), works($$current_setting('app.absent')$$)
?SELECT works($$date '2/3/30'$$)
?SELECT works($$date '0044-03-15 BC'$$)
?SELECT works($$inet '10.0.0.1' + 1$$)
?SELECT works($$current_setting('wal_level')$$)
?SELECT works($$to_date('2030 01 02', 'YYYYMMDD')$$)
?SELECT works('xmin FROM item')
CREATE FUNCTION undone() RETURNS text LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('app.k', 'x', true); RAISE 'no'; EXCEPTION WHEN OTHERS THEN RETURN current_setting('app.k'); END $$
SELECT undone()
?DO $$ DECLARE r record; BEGIN SELECT 1 AS "A", 2 AS a INTO r; END $$

-- the texts of a search trigger stay apart
CREATE TABLE page (title text, body text, words tsvector)
CREATE TRIGGER words BEFORE INSERT ON page FOR EACH ROW EXECUTE FUNCTION tsvector_update_trigger(words, 'pg_catalog.english', title, body)
INSERT INTO page VALUES ('ash <birch', 'the oak> elm') RETURNING words

-- AND and OR protect their later operands
CREATE FUNCTION is_large(t text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN IF t ~ '^\d+$' AND t::int > 5 THEN RETURN true; END IF; RETURN t = 'x' OR t::int < 0; END $$
INSERT INTO log (what) VALUES ('x'), ('7'), ('1'), (NULL)
SELECT is_large(what), what <> 'x' AND what::int > 5, id = 1 OR 6 / (id - 1) = 3 OR NULL FROM log ORDER BY id
CREATE UNIQUE INDEX ON item (n) WHERE NOT (price > 1 AND n % 2 = 0)
INSERT INTO item (price) VALUES (1), (1) ON CONFLICT (n) WHERE NOT (price > 1 AND n % 2 = 0) DO NOTHING

-- a stable function sees no write of its statement
CREATE FUNCTION put() RETURNS int LANGUAGE sql AS 'INSERT INTO log DEFAULT VALUES RETURNING id'
CREATE FUNCTION after_put() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT put(); SELECT count(*) FROM log'
CREATE FUNCTION counted() RETURNS int STABLE LANGUAGE plpgsql AS $$ DECLARE k int; BEGIN EXECUTE 'SELECT count(*) FROM log' INTO k; RETURN k; END $$
?SELECT after_put()
?SELECT put(), counted()
CREATE FUNCTION look() RETURNS trigger STABLE LANGUAGE plpgsql AS $$ BEGIN RAISE NOTICE '%', (SELECT count(*) FROM log); RETURN NEW; END $$
CREATE TRIGGER look AFTER INSERT ON item EXECUTE FUNCTION look(); CREATE TRIGGER look AFTER INSERT ON log EXECUTE FUNCTION look()
INSERT INTO item (price) VALUES (1)
?INSERT INTO log DEFAULT VALUES

-- fields of rows, and labels in definitions
DO $$ DECLARE r record; BEGIN SELECT max(price) AS top INTO r FROM item; r.top := 1.234;
  DECLARE i item; BEGIN SELECT 5, 'a', 'x' INTO i; EXCEPTION WHEN OTHERS THEN RAISE NOTICE '% %', r, i.id; END; END $$
CREATE TYPE size AS ENUM ('s', 'm', 'l'); ALTER TABLE item ADD size size
CREATE FUNCTION fitting(wanted size DEFAULT 's') RETURNS size RETURN wanted
CREATE TRIGGER tell AFTER INSERT ON item FOR EACH ROW WHEN (NEW.size = 'm') EXECUTE FUNCTION tell()
?ALTER TYPE size RENAME VALUE 's' TO 'small'
?ALTER TYPE size RENAME VALUE 'm' TO 'medium'
ALTER TYPE size RENAME VALUE 'l' TO 'large'

-- the depth in a cascade, and the rows of an upsert
CREATE TABLE part (id int PRIMARY KEY REFERENCES item ON DELETE CASCADE, n int, twice int GENERATED ALWAYS AS (2 * n) STORED)
CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  IF pg_trigger_depth() = 1 THEN RAISE 'only with its item'; END IF; RETURN OLD; END $$
CREATE TRIGGER guard BEFORE DELETE ON part FOR EACH ROW EXECUTE FUNCTION guard()
CREATE TRIGGER direct AFTER INSERT OR DELETE ON part FOR EACH ROW WHEN (pg_trigger_depth() = 0) EXECUTE FUNCTION tell(007)
CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.id := coalesce(NEW.id, NEW.n); RETURN NEW; END $$
CREATE TRIGGER a BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION tell()
CREATE TRIGGER b BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION fill()
INSERT INTO item (id, n) VALUES (DEFAULT, 5), (NULL, 6) RETURNING id
!INSERT INTO item (id, n) VALUES (NULL, NULL)
?UPDATE item SET id = DEFAULT
INSERT INTO part VALUES (1, 1)
INSERT INTO part VALUES (1, 7) ON CONFLICT (id) DO UPDATE SET n = excluded.twice RETURNING *
!DELETE FROM part
DELETE FROM item

-- names that differ in case
CREATE TABLE "Post" ("userId" int); INSERT INTO "Post" VALUES (1), (2)
SELECT -"userId" AS userid FROM "Post" ORDER BY "userId"
SELECT "userId" / 9 AS userid, count(*) FROM "Post" GROUP BY userid
CREATE FUNCTION "Own"(userId int) RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM "Post" WHERE "userId" = userId'
DROP FUNCTION IF EXISTS own
SELECT "Own"(1)
DO $$ DECLARE userId int := 1; BEGIN RAISE INFO '%', (SELECT count(*) FROM "Post" WHERE "userId" = userId); END $$
!DO $$ BEGIN FOR "userId" IN 1..1 LOOP PERFORM "userId" FROM "Post"; END LOOP; END $$
?CREATE OR REPLACE FUNCTION own(userId int) RETURNS bigint RETURN 1
?CREATE FUNCTION both_ways("A" int, a int) RETURNS int RETURN a
?WITH post AS (SELECT 1) SELECT * FROM "Post"
?DROP TABLE IF EXISTS nothing, post
?CREATE TABLE IF NOT EXISTS post (n int)
?ALTER TABLE "Post" ADD COLUMN IF NOT EXISTS userid int
?CREATE TEMP TABLE IF NOT EXISTS item (n int)
ALTER TABLE "Post" ADD COLUMN IF NOT EXISTS "userId" int; DROP TABLE IF EXISTS "Post"

-- views and bodies after later definitions
INSERT INTO item (n) VALUES (5)
CREATE SEQUENCE turn
CREATE VIEW shown AS SELECT to_jsonb(s)::text AS doc, nextval('turn') FROM (SELECT n FROM item) s
ALTER TABLE item RENAME n TO m; ALTER SEQUENCE turn RENAME TO earlier; CREATE SEQUENCE turn START 9
SELECT * FROM shown
COMMENT ON VIEW shown IS 'all'; COMMENT ON COLUMN shown.doc IS 'one'
?CREATE OR REPLACE TEMP VIEW shown AS SELECT 'a' AS doc, 1::bigint AS nextval
CREATE OR REPLACE VIEW shown AS SELECT name::text AS doc, id::bigint AS nextval, m > 5 AND 1 / (m - 5) > 0 AS is_big FROM item
SELECT is_big, obj_description('shown'::regclass), col_description('shown'::regclass, 1) FROM shown
?DELETE FROM shown
CREATE TABLE best AS SELECT name::text, max(price) FROM item GROUP BY name
INSERT INTO best VALUES ('more than eight', 0.125) RETURNING *
CREATE FUNCTION logged(n int) RETURNS bigint RETURN (SELECT count(n) + nextval('turn') FROM log)
CREATE FUNCTION one() RETURNS int RETURN 1
SELECT prosrc, pg_get_functiondef(oid) FROM pg_proc WHERE proname = 'one'
?ALTER TABLE log ADD n int
?ALTER SEQUENCE turn RENAME TO other
!DROP TABLE log
DROP TABLE log CASCADE
SELECT count(*) FROM pg_proc WHERE proname = 'logged'

-- the types of the catalog
CREATE FUNCTION summary(t regclass, c regconfig = 'simple') RETURNS text LANGUAGE plpgsql AS $$ DECLARE o oid := t; BEGIN
  RETURN concat(t, to_tsvector(c, 'cats'), (SELECT max(attnum) FROM pg_attribute WHERE attrelid = o)); END $$
SELECT summary('public.ITEM'), summary(oid, 'english') FROM pg_class WHERE relname = 'log'
!SELECT summary('nothing')
SELECT pg_get_function_identity_arguments('summary'::regproc), format_type(25, 4), to_regtype('pg_catalog.char')::text
SELECT amname, pg_typeof('a'::varchar || ARRAY['b'])::text FROM pg_am ORDER BY 1

-- the order of calls
CREATE SEQUENCE turn; CREATE TABLE ticket (n bigint DEFAULT nextval('turn'), code text)
INSERT INTO ticket (code, n) VALUES (currval('turn'), nextval('turn')) RETURNING *
INSERT INTO ticket (code) VALUES (currval('turn')) RETURNING *
CREATE FUNCTION issue(found bool = false) RETURNS bool LANGUAGE plpgsql AS 'BEGIN INSERT INTO ticket DEFAULT VALUES; RETURN found; END'
SELECT issue(), current_setting('timezone')
?SELECT currval('turn'), issue()
DO $$ DECLARE b bool; BEGIN FOR b IN SELECT issue() FROM generate_series(1, 3) LOOP NULL; END LOOP; END $$
?DO $$ DECLARE b bool; BEGIN FOR b IN SELECT issue() FROM generate_series(1, 11) LOOP EXIT; END LOOP; END $$
CREATE INDEX ON ticket ((n + 1))
SELECT n, n > 1 AND 1 / (n - 1) > 0 FROM ticket ORDER BY 1
DO $$ BEGIN EXECUTE 'SELECT n > 1' || repeat(' AND 1 / (n - 1) > 0', 40) || ' FROM ticket'; END $$

-- scales and names that only the compiler has
INSERT INTO item (name, price) VALUES ('a', 1)
CREATE VIEW top AS SELECT max(price) FROM item; CREATE VIEW rounded AS SELECT max::numeric(6, 2) FROM top
CREATE TABLE best AS SELECT price FROM item UNION ALL SELECT * FROM top
INSERT INTO best VALUES (0.125) RETURNING *
DO $$ DECLARE a top.max%TYPE := 0.125; r top; BEGIN r.max := a; RAISE INFO '%', r; END $$
CREATE OR REPLACE VIEW top AS SELECT sum(price) / 3 AS max FROM item
SELECT to_json(r) FROM rounded r (other)
WITH RECURSIVE r (a, b) AS (SELECT price::numeric, price::numeric FROM item
  UNION ALL SELECT b::numeric(6, 2) / 3, a FROM r WHERE a > 0.1) SELECT * FROM r
CREATE FUNCTION given(k int) RETURNS int LANGUAGE sql AS 'UPDATE item SET n = 2 FROM (SELECT 5 AS k) s RETURNING k'
SELECT given(1)
UPDATE item SET n = 2 FROM (SELECT 7 AS oid) s RETURNING oid
?DO $$ DECLARE oid int; BEGIN CREATE TABLE part AS SELECT * FROM item WHERE id = oid; END $$
DO $$ DECLARE id int; BEGIN CREATE TEMP TABLE part AS SELECT item.id FROM item WITH DATA; END $$
?CREATE TABLE IF NOT EXISTS part (id int)
CREATE TYPE lamp AS ENUM ('on'); CREATE TYPE fan AS ENUM ('on')
?SELECT pg_typeof('on'::fan)
?DO $$ BEGIN PERFORM to_date('May', 'Month'); EXCEPTION WHEN OTHERS THEN NULL; END $$
?DO $$ BEGIN PERFORM '10.0.0.01'::inet; EXCEPTION WHEN OTHERS THEN NULL; END $$
?DO $$ BEGIN PERFORM 'P0001-02-03'::interval; EXCEPTION WHEN OTHERS THEN NULL; END $$
?SELECT substring(X'0f' FROM 5)
CREATE FUNCTION counted(item int) RETURNS bigint RETURN (SELECT count(item) FROM item)
SELECT counted(NULL)
CREATE SEQUENCE turn
UPDATE item SET price = currval('turn'), n = nextval('turn') FROM (SELECT 1) s RETURNING n, price

-- the search path of a function
CREATE FUNCTION shown() RETURNS text LANGUAGE sql AS $$ SELECT current_setting('search_path') $$
CREATE FUNCTION bare() RETURNS text SET search_path = '' LANGUAGE sql AS 'SELECT public.shown()'
CREATE FUNCTION own(k int) RETURNS text SET search_path = public, pg_temp LANGUAGE plpgsql AS $$ BEGIN
  RETURN concat(bare(), shown(), (SELECT count(*) / k FROM item)); END $$
SELECT own(1), shown()
!SELECT own(0)
SELECT shown()
BEGIN; SET LOCAL search_path = ''
SELECT public.own(1)
ROLLBACK
CREATE FUNCTION moved() RETURNS text SET search_path = public RETURN set_config('search_path', '', true)
?SELECT moved()

-- a search path without public
!CREATE FUNCTION early() RETURNS bigint SET search_path = '' LANGUAGE sql AS 'SELECT count(*) FROM item'
CREATE FUNCTION bound() RETURNS bigint SET search_path = '' RETURN (SELECT count(*) FROM item)
CREATE FUNCTION run(query text) RETURNS text SET search_path = '' LANGUAGE plpgsql AS $$ DECLARE r text; BEGIN
  EXECUTE query INTO r; RETURN r; END $$
SELECT run('SELECT public.bound()')
!SELECT run('SELECT bound()')
!SELECT run('SELECT count(*) FROM item')
!SELECT run('WITH item AS (SELECT 1) DELETE FROM item RETURNING 1')
CREATE FUNCTION audit() RETURNS trigger SET search_path = '' LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO public.log (what) SELECT TG_RELID::regclass::text || n FROM item; RETURN NULL; END $$
CREATE TRIGGER audit AFTER INSERT ON item REFERENCING NEW TABLE item WHEN (bound() >= 0) EXECUTE FUNCTION audit()
SELECT run('INSERT INTO public.item (n) VALUES (4) RETURNING id')
SELECT * FROM log
CREATE FUNCTION same(t regclass, more regclass[]) RETURNS regclass SET search_path = '' LANGUAGE plpgsql AS $$ BEGIN
  RAISE NOTICE '% %', t, more; RETURN t; END $$
SELECT same('item', '{log,NULL,pg_class}')::text, same(NULL, NULL)::text
CREATE TEMP TABLE scratch (n int)
SELECT run('INSERT INTO scratch VALUES (1) RETURNING n')
?SELECT run('DROP TABLE IF EXISTS log; SELECT 1')
?SELECT run('RESET ALL; SELECT 1')
SELECT run('TRUNCATE public.log; DROP TABLE scratch; SELECT 1')
ALTER FUNCTION run RESET search_path
SELECT run('SELECT count(*) FROM item')
BEGIN; SAVEPOINT s; SET search_path = ''
!SELECT public.run('SELECT count(*) FROM item')
ROLLBACK TO s
SELECT count(*) FROM item
COMMIT
SET search_path = ''; SET check_function_bodies = off
CREATE FUNCTION public.dumped() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM item'
?DROP TABLE IF EXISTS item
RESET ALL
SELECT dumped()

-- currval beside the defaults of several rows
CREATE SEQUENCE turn; CREATE TABLE ticket (n bigint DEFAULT nextval('turn'), code text)
SELECT nextval('turn')
INSERT INTO ticket (code) VALUES (currval('turn')), (currval('turn')) RETURNING *
INSERT INTO ticket (code) SELECT currval('turn') RETURNING *
INSERT INTO ticket (code) SELECT currval('turn') FROM generate_series(1, 3) RETURNING *
INSERT INTO ticket (code) SELECT nextval('turn') FROM ticket RETURNING *
INSERT INTO ticket (code) SELECT currval('turn') FROM generate_series(1, 3)
SELECT * FROM ticket ORDER BY n
INSERT INTO ticket (code) SELECT lastval() FROM ticket WHERE n < 5 ORDER BY n RETURNING *
INSERT INTO ticket (code) SELECT currval('turn') UNION ALL SELECT currval('turn') RETURNING *
CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
CREATE TRIGGER pass BEFORE INSERT ON ticket FOR EACH ROW EXECUTE FUNCTION pass()
INSERT INTO ticket (code) VALUES (currval('turn')), (nextval('turn')) RETURNING *
INSERT INTO ticket (code) SELECT currval('turn') FROM generate_series(1, 3) RETURNING *

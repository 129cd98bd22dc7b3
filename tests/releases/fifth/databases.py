"""SQL format 3. In the scripts, a semicolon at the end of a line ends a statement."""

import contextlib
import json
from typing import Any

import quorate.sql
import quorate.sync
from tests.releases.fifth.common import WAIT_S, Site
from tests.releases.stored import Checks

DEFINITIONS = r"""
CREATE EXTENSION IF NOT EXISTS hstore;
CREATE EXTENSION IF NOT EXISTS citext;
CREATE TYPE size AS ENUM ('small', 'large');
ALTER TYPE size ADD VALUE 'medium' BEFORE 'large';
ALTER TYPE size ADD VALUE 'tiny' BEFORE 'small';
ALTER TYPE size ADD VALUE 'thé' AFTER 'medium';
COMMENT ON TYPE size IS 'Zoë''s sizes';
CREATE TABLE shops (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, mail citext UNIQUE, code text COLLATE "C", tags hstore, path jsonpath);
CREATE INDEX shops_code ON shops (upper(code));
CREATE TABLE invoices (id serial PRIMARY KEY, shop int REFERENCES shops ON DELETE CASCADE, size size, amount numeric(12, 2),
    is_sent boolean NOT NULL DEFAULT false, edits int DEFAULT 0, body text, words tsvector);
CREATE INDEX invoices_size ON invoices (size);
CREATE TABLE history (id serial PRIMARY KEY, what text, earlier jsonb);
CREATE SEQUENCE cached CACHE 50 OWNED BY history.what;
CREATE FUNCTION gross(net numeric, rate numeric DEFAULT 0.19) RETURNS numeric LANGUAGE sql IMMUTABLE STRICT
    AS 'SELECT round(net * (1 + rate), 2)';
CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql RETURN n * 2;
CREATE FUNCTION old_name(wanted size) RETURNS text LANGUAGE plpgsql STABLE SET search_path = public AS $f$
    DECLARE one invoices%ROWTYPE; total invoices.amount%TYPE := 0; sign CONSTANT text := '€; '; n int; BEGIN FOR one IN
    SELECT * FROM invoices WHERE size = wanted ORDER BY id LOOP CONTINUE WHEN one.amount IS NULL; total := total + one.amount; END LOOP; FOREACH
    n IN ARRAY ARRAY[1, 2] LOOP total := total + n; END LOOP; RETURN sign || total; END $f$;
ALTER FUNCTION old_name RENAME TO total_of;
COMMENT ON FUNCTION total_of IS 'a sum';
CREATE FUNCTION add_shop(address text) RETURNS text LANGUAGE plpgsql AS $$ DECLARE n int; BEGIN EXECUTE
    'INSERT INTO shops (mail) VALUES ($1)' USING address; GET DIAGNOSTICS n = ROW_COUNT; RETURN 'added ' || n; EXCEPTION
    WHEN unique_violation THEN RETURN 'known ' || SQLSTATE; END $$;
CREATE FUNCTION check_invoice() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF OLD.is_sent THEN RAISE EXCEPTION
    'invoice % was sent', OLD.id USING ERRCODE = '23001'; END IF; NEW.edits := OLD.edits + TG_ARGV[0]::int; INSERT INTO history
    (what, earlier) VALUES (TG_OP || ' ' || TG_NAME, to_jsonb(OLD) - 'words'); RETURN NEW; END $$;
CREATE TRIGGER b_check BEFORE UPDATE OF amount, size ON invoices FOR EACH ROW WHEN (OLD.* IS DISTINCT FROM NEW.*)
    EXECUTE FUNCTION check_invoice('10');
CREATE TRIGGER c_disabled BEFORE UPDATE ON invoices FOR EACH ROW EXECUTE FUNCTION check_invoice('1000');
ALTER TABLE invoices DISABLE TRIGGER c_disabled;
CREATE TRIGGER a_words BEFORE INSERT OR UPDATE ON invoices FOR EACH ROW
    EXECUTE FUNCTION tsvector_update_trigger(words, 'pg_catalog.english', body);
CREATE FUNCTION count_gone() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO history (what, earlier)
    SELECT TG_OP || ' ' || TG_LEVEL, jsonb_agg(id ORDER BY id) FROM gone; RETURN NULL; END $$;
CREATE TRIGGER gone AFTER DELETE ON invoices REFERENCING OLD TABLE AS gone FOR EACH STATEMENT EXECUTE FUNCTION count_gone();
CREATE TABLE entries (amount int);
CREATE FUNCTION balanced() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN IF (SELECT sum(amount) FROM entries) <> 0 THEN
    RAISE check_violation; END IF; RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER balanced AFTER INSERT ON entries DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION balanced();
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO history (what) VALUES (TG_OP); RETURN NULL; END $$;
CREATE TRIGGER emptied AFTER TRUNCATE ON entries EXECUTE FUNCTION note();
INSERT INTO shops (mail, code, tags, path) VALUES ('Zoë@Example.org', 'é', 'a=>1, "b c"=>NULL, 茶=>"q\"x"', '$.a[*] ? (@ > 1)'),
    ('ann@example.org', 'B', '', '$.b'), ('BOB@example.org', 'a', NULL, NULL);
INSERT INTO invoices (shop, size, amount, is_sent, body) SELECT n % 3 + 1, (enum_range(NULL::size))[n % 5 + 1], n * 1.25, n = 7,
    'green teas ' || n FROM generate_series(1, 40) n;
CREATE MATERIALIZED VIEW totals AS SELECT size, sum(amount) AS total, count(*) AS n FROM invoices GROUP BY size;
CREATE UNIQUE INDEX totals_size ON totals (size);
CREATE MATERIALIZED VIEW unfilled AS SELECT id, mail FROM shops WITH NO DATA;
CREATE VIEW above AS SELECT * FROM totals WHERE size > 'small';
UPDATE invoices SET amount = amount + 0.01 WHERE id = 2;
DELETE FROM invoices WHERE id IN (3, 4);
BEGIN;
LOCK TABLE entries IN EXCLUSIVE MODE;
INSERT INTO entries VALUES (5);
INSERT INTO entries VALUES (-5);
COMMIT;
SELECT nextval('cached');
CREATE TABLE large (id int PRIMARY KEY, n int, filler text);
INSERT INTO large SELECT n, n, repeat('x', 2000) FROM generate_series(1, 600) n;
UPDATE large SET n = n * 3, filler = repeat('y', 2000) WHERE id > 100;
"""
QUESTIONS = r"""
SELECT id, mail::text, code, hstore_to_jsonb(tags)::text, path::text FROM shops ORDER BY mail;
SELECT id, shop, size::text, amount, is_sent, edits, body, words::text FROM invoices ORDER BY invoices.size, id;
SELECT what, earlier::text FROM history ORDER BY id;
SELECT count(*), sum(n), sum(length(filler)), count(*) FILTER (WHERE filler LIKE 'y%') FROM large;
SELECT id FROM shops WHERE mail = 'zoË@EXAMPLE.org';
SELECT code, upper(code) FROM shops ORDER BY code;
SELECT id FROM shops WHERE upper(code) = 'é';
SELECT tags -> '茶', exist(tags, 'b c'), tags @> 'a=>1' FROM shops ORDER BY id;
SELECT jsonb_path_query_array('{"a": [1, 2, 3], "b": 4}', path)::text FROM shops ORDER BY id;
INSERT INTO shops (mail) VALUES ('ANN@example.org');
SELECT enumlabel::text, enumsortorder FROM pg_enum JOIN pg_type ON pg_type.oid = enumtypid WHERE typname = 'size' ORDER BY 2;
SELECT obj_description(oid, 'pg_type') FROM pg_type WHERE typname = 'size';
SELECT obj_description(oid, 'pg_proc') FROM pg_proc WHERE proname = 'total_of';
SELECT tgname::text, tgenabled::text FROM pg_trigger WHERE NOT tgisinternal ORDER BY 1;
SELECT count(*) FROM invoices WHERE size > 'medium';
SELECT gross(10), gross(10, 0.07), gross(NULL), twice(21), total_of('thé'), total_of('tiny');
SELECT old_name('tiny');
SELECT add_shop('Bob@Example.org');
SELECT add_shop('new@example.org');
SELECT size::text, total, n FROM totals ORDER BY totals.size;
SELECT size::text, total FROM above ORDER BY above.size;
SELECT * FROM unfilled;
SELECT matviewname::text, ispopulated FROM pg_matviews ORDER BY 1;
UPDATE invoices SET amount = 0 WHERE id = 7;
UPDATE invoices SET amount = amount WHERE id = 7 RETURNING edits;
UPDATE invoices SET amount = 9.99, body = 'running cups' WHERE id = 2 RETURNING edits, words::text;
UPDATE invoices SET body = 'other' WHERE id = 5 RETURNING edits;
INSERT INTO invoices (shop, size, amount) VALUES (1, 'thé', 1) RETURNING id > 40;
DELETE FROM shops WHERE id = 3;
INSERT INTO entries VALUES (1);
INSERT INTO entries VALUES (1), (-1);
TRUNCATE entries;
ALTER TABLE invoices ENABLE TRIGGER c_disabled;
UPDATE invoices SET size = 'large' WHERE id = 6 RETURNING edits;
SELECT what, earlier::text FROM history ORDER BY id;
ALTER TYPE size ADD VALUE 'mini' AFTER 'tiny';
ALTER TYPE size RENAME VALUE 'thé' TO 'tea';
SELECT enumlabel::text, enumsortorder FROM pg_enum JOIN pg_type ON pg_type.oid = enumtypid WHERE typname = 'size' ORDER BY 2;
REFRESH MATERIALIZED VIEW CONCURRENTLY totals;
REFRESH MATERIALIZED VIEW unfilled;
SELECT size::text, total, n FROM totals ORDER BY totals.size;
SELECT mail::text FROM unfilled ORDER BY id;
DROP FUNCTION note;
CREATE OR REPLACE FUNCTION twice(n int) RETURNS int LANGUAGE sql RETURN n + n + 1;
SELECT twice(1), nextval('cached') > 1;
SELECT cache_size FROM pg_sequences WHERE sequencename = 'cached';
DROP TABLE history;
SELECT nextval('cached');
"""


def statements(script: str) -> list[str]:
    return script.strip().removesuffix(";").split(";\n")


def answer(sql: Any, statement: str) -> str:
    try:
        cursor = sql.execute(statement)
        return ascii([tuple(row) for row in cursor.fetchall()]) if cursor.description else "done"
    except Exception as cause:
        return str(getattr(cause, "sqlstate", None) or repr(cause))


def open_typed(db: Any, name: str) -> Any:
    return contextlib.closing(quorate.sql.open(db, name, dialect="postgresql", autocommit=True, timeout=WAIT_S))


def write_sql(site: Site) -> None:
    with open_typed(site.db, f"typed-{site.phase}") as sql:
        for statement in statements(DEFINITIONS):
            sql.execute(statement)
        assert sql.execute("PRAGMA application_id").fetchall() == [(int.from_bytes(b"Quo3"),)]


def check_sql(site: Site, name: str = "") -> Checks:
    expected = json.loads((site.root / "answers.json").read_text())
    with open_typed(site.db, name or f"typed-{site.phase}") as sql:
        for question, right in zip(statements(QUESTIONS), expected, strict=True):
            yield question[:70], answer(sql, question), right

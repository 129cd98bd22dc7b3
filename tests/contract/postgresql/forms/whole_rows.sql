CREATE TYPE size AS ENUM ('small', 'big')
CREATE TABLE item (id int PRIMARY KEY, "Name" text, price numeric(6, 2), ok bool, made timestamptz, data jsonb, raw bytea, tags int[], w float8, key uuid, s size, took interval)
INSERT INTO item VALUES (1, 'a "b"\', 1.5, true, '2024-06-01 10:00:00.5+00', '{"b": [1.0]}', '\x01ff', '{1,NULL}', 'Infinity', 'a0eebc999c0b4ef8bb6d6bb9bd380a11', 'big', '1 day')
INSERT INTO item (id, "Name", w, s) VALUES (2, '', 2, 'small'), (3, NULL, NULL, NULL)
CREATE TABLE part (item int, n numeric)
INSERT INTO part VALUES (1, 1.0), (1, 1.00), (2, NULL), (NULL, NULL)
SELECT row_to_json(item), to_json(item.*), to_jsonb(item) - 'id', item::text FROM item ORDER BY id
SELECT json_agg(i ORDER BY id), jsonb_agg(i.* ORDER BY id), array_to_json(array_agg(i ORDER BY id)), json_object_agg(id, i ORDER BY id) FROM item i
SELECT json_agg(q) FROM (SELECT id, 'x' AS tag, (SELECT json_agg(p) FROM part p WHERE p.item = i.id) AS parts FROM item i ORDER BY id DESC) q
SELECT to_json(q) FROM (SELECT p, ARRAY[p] AS many, ROW(1, 'a', p.*) FROM part p) q
SELECT id, json_agg(p), count(p), count(p.*), count(DISTINCT p), to_jsonb(i) -> 'w' FROM item i LEFT JOIN part p ON p.item = id GROUP BY id ORDER BY id
WITH c AS (SELECT item AS id FROM part) SELECT json_build_object('c', c) FROM item LEFT JOIN c USING (id) ORDER BY id
!SELECT to_json(p) FROM part p GROUP BY item
SELECT p IS NULL, p IS NOT NULL, p.* IS DISTINCT FROM NULL, p = ROW(2, NULL::numeric), ROW(p.*) = ROW(2, NULL::numeric) FROM part p
SELECT count(*) FILTER (WHERE a = b), count(*) FILTER (WHERE a.* IS DISTINCT FROM b.*), count(*) FILTER (WHERE a < b), count(ROW(a.*) = ROW(b.*)) FROM part a, part b
SELECT count(*) FROM part a WHERE a IN (SELECT b FROM part b WHERE item > 1)
SELECT id FROM (SELECT s, id FROM item) q ORDER BY q
!SELECT a = b FROM part a, (SELECT 1::bigint, 1.0) b
SELECT to_json(e), to_json(g) FROM jsonb_each('{"a": 1}') e, generate_series(1, 2) g
SELECT to_json(g.*) FROM generate_series(1, 2) g
SELECT to_json(p), random() < 2 FROM part p (a) ORDER BY a, n::text LIMIT 2
SELECT (SELECT to_jsonb(i) ->> 'id'), rank() OVER (ORDER BY id), random() < 2 FROM item i ORDER BY id
INSERT INTO part VALUES (7, 7) RETURNING to_json(part)
UPDATE part p SET n = 8 FROM item i WHERE p.item = 7 AND id = 2 RETURNING to_json(p), to_json(i.*)
DELETE FROM part WHERE to_jsonb(part) @> '{"n": 8}' RETURNING row_to_json(part.*), (SELECT count(*) FROM part)
INSERT INTO item (id) VALUES (2), (3) ON CONFLICT (id) DO UPDATE SET data = to_jsonb(excluded) WHERE item IS DISTINCT FROM excluded RETURNING id, data
CREATE VIEW parts AS SELECT to_json(p.*) FROM part p
CREATE VIEW fixed AS SELECT json_agg(q) FROM (SELECT p.* FROM part p) q
ALTER TABLE part ADD note text DEFAULT 'x'
SELECT * FROM fixed
ALTER TABLE part RENAME n TO amount
SELECT * FROM parts, fixed
SET TIME ZONE 'Asia/Kolkata'
SELECT to_json(i), i::text FROM item i WHERE id = 1
RESET TIME ZONE
SELECT json_agg(q) FROM (SELECT price * 3 AS a, sum(price) AS b, min(made)::date FROM item GROUP BY price ORDER BY 1) q

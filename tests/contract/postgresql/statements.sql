-- One statement in each line. Each must have PostgreSQL's rows, types and names, or its error. All are rolled back.
SELECT * FROM item ORDER BY id
SELECT json_object(tags, tags) FROM item
SELECT json_object('{a}', '{1}')
SELECT price / 4, price * 1.19, price + wide, -price, price % 3, stock / 2, stock / 2.0, weight * 2 FROM item ORDER BY id
SELECT sum(price), avg(price), min(price), max(price), sum(wide), max(wide), min(name), max(name), avg(stock), sum(stock), sum(id) FROM item
SELECT min(span), max(span), sum(span), avg(span), min(made), max(due), count(*), count(price), count(DISTINCT wide) FROM item
SELECT id FROM item WHERE price = 0.1 OR price > 9.999999999999999999999 OR price < -0.000000000000000000001
SELECT id FROM item WHERE price >= 0.10000000000000000000001 AND 10.00000000000000000001 > price
SELECT id FROM item WHERE price IN (10, 0.1, NULL) OR wide IN (2, 10.0)
SELECT id FROM item WHERE price IN (SELECT wide FROM item)
SELECT id FROM item WHERE wide IN (SELECT price FROM item)
SELECT id FROM item WHERE stock IN (SELECT DISTINCT wide FROM item ORDER BY 1 LIMIT 3)
SELECT id, price NOT IN (SELECT stock FROM item), price > weight, wide < stock, price = wide FROM item
SELECT id FROM item WHERE (price, name) IN ((10, 'adam'), (0.1, 'Bob'), (2.5, 'Zoë'))
SELECT id FROM item WHERE (name, wide) > ('Bob', 3)
SELECT id FROM item WHERE (wide, shelf) IN (SELECT price, shelf FROM item)
SELECT id FROM item WHERE (shelf, price) = (SELECT shelf, price FROM item WHERE id = 2)
SELECT id FROM item WHERE name BETWEEN 'b' AND 'F' OR stock NOT BETWEEN SYMMETRIC 9 AND -9
SELECT id, wide IS DISTINCT FROM 10, sold IS TRUE, sold IS NOT FALSE, sold IS UNKNOWN, (price, name) IS NOT NULL FROM item
SELECT name FROM item ORDER BY name
SELECT name FROM item ORDER BY name COLLATE "C" DESC
UPDATE item SET stock = 1 RETURNING (SELECT sum(stock) FROM item)
UPDATE item SET stock = 1 FROM shelf s WHERE s.id = shelf RETURNING s.label
INSERT INTO item VALUES (1), (2) ON CONFLICT (id) DO UPDATE SET id = (SELECT -max(id) FROM item)
INSERT INTO item VALUES (1), (2) ON CONFLICT (id) DO UPDATE SET stock = (SELECT i.stock + count(*) FROM item i (k) GROUP BY k ORDER BY k LIMIT 1)
SELECT upper(name) AS name FROM item ORDER BY name DESC NULLS LAST
SELECT id FROM item ORDER BY price DESC, id
SELECT id FROM item ORDER BY wide * 2, id
SELECT id FROM item ORDER BY wide::text, id
SELECT id FROM item ORDER BY span, tags, id
SELECT id FROM item ORDER BY data, id
SELECT id FROM item ORDER BY CASE WHEN wide > 3 THEN name ELSE 'c' END, id
SELECT id FROM item ORDER BY CASE WHEN wide > 3 THEN made ELSE due END, id
SELECT id FROM item ORDER BY 2::int, id DESC
SELECT id FROM item WHERE name < 'a' COLLATE "C"
SELECT item.id, shelf.id FROM item LEFT JOIN shelf ON shelf.id = item.shelf ORDER BY shelf.id, 1
SELECT * FROM (SELECT shelf AS id, price FROM item) AS a FULL JOIN shelf USING (id) ORDER BY 1, 2
SELECT * FROM shelf NATURAL JOIN (SELECT 1.0 AS id) AS b
SELECT a.id, b.id, c.id FROM shelf a LEFT JOIN (item b JOIN item c ON b.price = c.wide) ON b.shelf = a.id
SELECT a.id, b.id, c.id FROM shelf a, item b RIGHT JOIN shelf c ON b.shelf = c.id
SELECT count(*) FROM (SELECT DISTINCT x FROM (VALUES (1.0), (1.00), (1), (NULL)) AS v (x)) AS d
SELECT count(*) FROM (VALUES (interval '1 day'), ('24 hours')) AS v (x) GROUP BY x
SELECT shelf, sum(price) AS total FROM item GROUP BY 1 HAVING sum(price) > 3 ORDER BY total DESC
SELECT price, count(*) FROM item GROUP BY price ORDER BY 1
SELECT stock / 5 AS stock, count(*) FROM item GROUP BY stock
SELECT date_trunc('month', made) AS month, count(*) FILTER (WHERE sold) FROM item GROUP BY month ORDER BY month
SELECT sum(DISTINCT wide), string_agg(name, ',' ORDER BY name DESC), array_agg(DISTINCT shelf), array_agg(price ORDER BY price) FROM item
SELECT string_agg(DISTINCT name, '+' ORDER BY name), jsonb_agg(wide ORDER BY wide DESC), bool_and(sold), bool_or(sold) FROM item
SELECT sum(price), array_agg(id), max(price), count(*) FROM item WHERE false
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY weight), percentile_disc(0.5) WITHIN GROUP (ORDER BY price) FROM item
SELECT id, sum(price) OVER (ORDER BY name), rank() OVER (PARTITION BY shelf ORDER BY wide DESC), lag(price, 1, 0) OVER (ORDER BY id) FROM item
SELECT id, avg(wide) OVER w, max(wide) OVER w, min(name) OVER w, max(price) OVER w FROM item WINDOW w AS (ORDER BY id ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING)
SELECT id, count(*) OVER (ORDER BY price RANGE BETWEEN 2.4 PRECEDING AND CURRENT ROW), sum(id) OVER (ORDER BY stock DESC RANGE 3 PRECEDING) FROM item
SELECT id, ntile(2) OVER (ORDER BY id), nth_value(made, 2) OVER (ORDER BY id), cume_dist() OVER (ORDER BY span) FROM item
SELECT DISTINCT ON (shelf) shelf, name, price FROM item ORDER BY shelf DESC, price DESC, id
SELECT DISTINCT ON (shelf, sold) shelf, sold FROM item ORDER BY shelf
SELECT DISTINCT ON (shelf) id FROM item ORDER BY name
SELECT id FROM item WHERE id IN (SELECT DISTINCT ON (shelf) id FROM item ORDER BY shelf, name LIMIT 2)
SELECT greatest(price, wide, 3), least(stock, NULL, 4), greatest(name, 'c'), least(made, due), coalesce(price, 0), nullif(wide, 10), nullif(stock, 0) FROM item
SELECT CASE wide WHEN 10 THEN 'ten' WHEN 2 THEN 'two' END, CASE WHEN sold THEN price ELSE stock END FROM item
SELECT CASE WHEN stock = 0 THEN NULL ELSE 10 / stock END FROM item
SELECT stock FROM item UNION SELECT 0.5 UNION ALL SELECT NULL ORDER BY 1
(SELECT name FROM item ORDER BY name LIMIT 2) UNION (SELECT label FROM shelf ORDER BY id DESC LIMIT 1) ORDER BY name DESC
SELECT 1 UNION SELECT 2 INTERSECT SELECT 3
SELECT count(*) FROM (SELECT price FROM item EXCEPT SELECT wide FROM item) AS rest
SELECT id FROM item WHERE id IN ((SELECT 1) UNION (SELECT 3))
WITH RECURSIVE n (x) AS (SELECT 0.1 UNION ALL SELECT x + 0.1 FROM n WHERE x < 1) SELECT x FROM n ORDER BY x DESC
WITH RECURSIVE n AS (VALUES (1, ARRAY[1]) UNION ALL SELECT column1 + 1, column2 || column1 FROM n WHERE column1 < 3) SELECT * FROM n
WITH item AS (SELECT price FROM item WHERE id < 3) SELECT * FROM item
SELECT label, (SELECT price FROM item WHERE shelf = shelf.id ORDER BY price LIMIT 1), (SELECT wide FROM item WHERE id = shelf.id) FROM shelf
SELECT (SELECT id FROM item ORDER BY abs(stock - shelf.id), id LIMIT 1) FROM shelf
SELECT (SELECT count(*) FROM item GROUP BY shelf.id) FROM shelf
SELECT shelf, (SELECT label FROM shelf WHERE id = max(item.shelf)) FROM item GROUP BY shelf
SELECT (SELECT price FROM item)
SELECT ARRAY(SELECT name FROM item WHERE shelf = shelf.id ORDER BY name DESC), EXISTS (SELECT 1 FROM item WHERE shelf = shelf.id) FROM shelf
SELECT id, 'a' = ANY(tags), 'a' <> ALL(tags), 'b' > ANY(tags), price > ALL(ARRAY[1, 2]), id = ANY('{1,NULL}'), name ILIKE ANY(ARRAY['é%', 'z%']) FROM item
SELECT id, wide >= ALL(SELECT price FROM item WHERE price > 0), stock < ANY(SELECT stock FROM item) FROM item
SELECT shelf FROM item GROUP BY shelf HAVING 2 = ANY(array_agg(id))
SELECT tags[1], tags[1:1], tags || ARRAY['z'], tags @> '{a}', cardinality(tags), ARRAY[[1, 2], [3, id]], ARRAY[]::int[], ARRAY['1.5']::numeric[] FROM item
SELECT id, unnest(tags) AS tag FROM item ORDER BY 1, 2
SELECT unnest(tags) AS tag, count(*) FROM item GROUP BY 1
SELECT id, tag, n FROM item, unnest(tags) WITH ORDINALITY AS t (tag, n)
SELECT * FROM unnest(ARRAY[1.5, 2], ARRAY['a'], ARRAY['\x00'::bytea], ARRAY[0.1::float8, 1e300])
SELECT g, g.g + 1 FROM generate_series(1, 3) AS g
SELECT key, value FROM jsonb_each('{"a": 1.50, "b": ["x"], "c": "s", "d": null}')
SELECT data -> 'a', data ->> 'a', data #> '{b,0}', data['b'][0], data @> '{"a": 1}', data = '{"b": [1], "a": 1.0}', data -> 'a' > '1' FROM item
SELECT made + interval '1 month', made - due, due + 1, due - date '2024-01-01', extract(year FROM made), made AT TIME ZONE 'Europe/Berlin', made::date FROM item
SELECT id FROM item WHERE made > '2024-02-01T01:00:00+01:00' OR due = '2024-1-5' OR span > '1 day' OR made < due
SELECT name LIKE 'a%', name NOT ILIKE 'Ä%', name ~ '^[A-Z]', name !~* 'e$', name SIMILAR TO '(a|B)%', 'a%' LIKE 'a!%' ESCAPE '!', name || stock FROM item
SELECT substring(name FROM 2 FOR 2), position('e' IN name), trim(LEADING 'a' FROM name), concat(name, price, sold, due), length(name) FROM item
SELECT 2 + 3 * 4 ^ 2, -2 ^ 2, 1 + 2 || 'x', NOT 1 = 2, 7 - -1, - 2147483648, 1e3, .5, 9999999999999999999, E'a\n\'', $$it's$$, 1 = 1 IS TRUE
SELECT round(price, 1), round(weight), round(stock), power(stock, 2), sqrt(4.0), mod(id, 2), abs(wide), floor(price), make_interval(days => 2) FROM item
SELECT now() = current_timestamp, current_date = now()::date, random() < 1, gen_random_uuid() <> gen_random_uuid(), 'a '::char(3) = 'a'
SELECT id FROM item ORDER BY id OFFSET 4
SELECT id FROM item ORDER BY id LIMIT NULL OFFSET 1 + 1
SELECT id FROM item ORDER BY id OFFSET 1 ROWS FETCH FIRST 2 ROWS ONLY
SELECT price FROM item WHERE id IN (SELECT id FROM item ORDER BY name LIMIT 2 FOR UPDATE SKIP LOCKED) ORDER BY 1 FOR UPDATE OF item NOWAIT
SELECT sum(price) FROM item FOR UPDATE
SELECT id FROM item LIMIT -1
SELECT 1 / stock FROM item
SELECT stock * 2147483647 FROM item
SELECT id FROM item WHERE name = 1
SELECT id FROM item WHERE stock = 'x'
SELECT id FROM item WHERE stock
SELECT id FROM item, shelf
SELECT "nothing" FROM item
SELECT nothing(1)
SELECT * FROM nowhere
SELECT CASE WHEN sold THEN 1 ELSE name END FROM item
SELECT FROM WHERE
INSERT INTO item (id, price, wide, stock, name) VALUES (20, 1.005, 1.0 / 3, 2.5, 12), (21, '2', NULL, DEFAULT, 'x           ') RETURNING *
INSERT INTO item (id, price, made, name) SELECT id + 20, wide / 7, '2024-01-01', NULL FROM item WHERE wide < 99 ORDER BY 2 LIMIT 3
INSERT INTO item AS i (id, price) VALUES (1, 0.2), (30, 1) ON CONFLICT (id) DO UPDATE SET price = i.price / 3 + excluded.price RETURNING i.id, price
INSERT INTO shelf VALUES (9, 'TOP') ON CONFLICT (lower(label)) DO UPDATE SET label = excluded.label RETURNING *
INSERT INTO shelf VALUES (1, 'other') ON CONFLICT ON CONSTRAINT shelf_pkey DO NOTHING
INSERT INTO shelf VALUES (9, NULL) ON CONFLICT DO NOTHING
INSERT INTO item (id, name) VALUES (20, 'far too long a name')
INSERT INTO item (id, price) VALUES (20, 999999.995)
INSERT INTO item (id, sold) VALUES (20, 1)
INSERT INTO item (id, shelf) VALUES (20, 99)
INSERT INTO item (id) VALUES (1)
UPDATE item SET price = price * 1.19, wide = wide / 3, stock = price, due = made, tags = array_append(tags, 'n') RETURNING id, price
UPDATE item SET price = (SELECT sum(price) FROM item AS before WHERE before.id <= item.id)
UPDATE item SET (price, name) = (SELECT id / 3.0, label FROM shelf WHERE id = shelf), (stock, sold) = (DEFAULT, NULL)
UPDATE item AS i SET name = label FROM shelf WHERE shelf.id = i.shelf AND price > 1 RETURNING i.name
UPDATE item SET price = v.price FROM (VALUES (1, 0.125), (2, 7)) AS v (id, price) WHERE v.id = item.id
UPDATE item SET stock = stock + 100 WHERE stock < (SELECT max(stock) FROM item AS other WHERE other.id < item.id)
UPDATE item SET name = name || name || name
WITH cheap AS (SELECT id FROM item ORDER BY price LIMIT 2) DELETE FROM item USING cheap WHERE cheap.id = item.id RETURNING price
SELECT mode() WITHIN GROUP (ORDER BY price DESC), percentile_cont(0.3) WITHIN GROUP (ORDER BY stock DESC) FROM item
SELECT id FROM item WHERE count(*) > 0
SELECT least(0.000, 0.00)::text, least(0.0, 0.00, 1)::text, greatest(1.0, 1.00)::text, greatest(1.00, 0, 1.0)::text
SELECT nullif(DATE '2020-01-02', TIMESTAMPTZ '2020-01-03 00:00+00'), nullif(TIMESTAMP '2020-01-02 03:00', DATE '2020-01-02')
SELECT name, count(*) FROM item
SELECT * FROM item GROUP BY shelf
SELECT shelf FROM item GROUP BY shelf HAVING stock > 0
SELECT shelf FROM item GROUP BY shelf ORDER BY name
SELECT sum(stock) OVER () FROM item GROUP BY shelf
SELECT stock FROM item GROUP BY stock / 2
SELECT (SELECT label FROM shelf WHERE id = stock) FROM item GROUP BY name
SELECT label FROM (SELECT * FROM shelf) s GROUP BY id
SELECT label FROM item JOIN shelf ON shelf.id = shelf GROUP BY item.id
SELECT s.*, sum(count(*)) OVER (ORDER BY b) FROM item JOIN shelf s (a, b) ON a = shelf GROUP BY a
SELECT stock / 2 + 1, count(*) FILTER (WHERE sold), array_agg(id ORDER BY name) FROM item GROUP BY stock / 2
SELECT sold AND stock > 0 FROM item GROUP BY 1 HAVING (sold AND stock > 0) OR count(*) > 3
SELECT (SELECT max(stock) + id FROM shelf WHERE id = shelf) FROM item GROUP BY shelf
SELECT name, (SELECT sum(id + stock) + stock FROM shelf) FROM item
SELECT id, count(*) FROM item FULL JOIN shelf USING (id) GROUP BY id
SELECT DISTINCT shelf FROM item ORDER BY name
SELECT count(s.*), count(item.*) FROM item LEFT JOIN shelf s ON s.id = shelf
SELECT count(*) FROM (SELECT random() AS r FROM item) x WHERE r <> r
WITH x AS (SELECT gen_random_uuid() AS u FROM item) SELECT u = u FROM x
WITH RECURSIVE x (n, r) AS (SELECT 1, random() UNION ALL SELECT n + 1, random() FROM x) SELECT n, r = r FROM x LIMIT 3
SELECT r = r FROM (SELECT random() AS r FROM item ORDER BY id LIMIT 2 FOR UPDATE) x
SELECT text(price), int4(price), float8(stock), jsonb('[1.0]') FROM item
SELECT id, lag(price, -2) OVER (ORDER BY id), lag(id, stock, 0) OVER (PARTITION BY id > 1 ORDER BY id) FROM item WHERE id <> 5
SELECT id, lag(id, stock, 0) OVER (ORDER BY id), lead(id, stock, 0) OVER (ORDER BY id) FROM item
SELECT (SELECT count(*) FROM (SELECT 1 AS z) x WHERE a > 3) FROM (SELECT id AS a FROM item) x
SELECT "time"(TIMESTAMP '2020-01-02 03:04:05.678')
SELECT 1 FROM item HAVING count(*) > 3
SELECT 'many' FROM item WHERE id > 9 HAVING sum(price) > 3
SELECT 1.5 FROM item WHERE false HAVING true UNION ALL SELECT 2 FROM item HAVING 1 < 2
SELECT name FROM item HAVING true
SELECT 1 FROM item ORDER BY count(*)
SELECT label FROM shelf s WHERE EXISTS (SELECT 1 FROM item WHERE shelf = s.id HAVING count(*) > 2)
SELECT left(version(), 11), pg_sleep(0.001), pg_sleep(-1), pg_sleep(NULL)
SELECT INTERVAL '5:', INTERVAL '1 day 5:3:', INTERVAL '5::7'
SELECT regr_avgy(1, x) FROM (VALUES (1e308::float8), (0), ('-Infinity')) t (x)
SELECT corr(1, x), regr_r2(x, 1) FROM (VALUES ('-Infinity'::float8)) t (x)
SELECT id, sum(price / stock) FILTER (WHERE stock <> 0) OVER w, array_agg(10 / stock) FILTER (WHERE stock > 0) OVER w, max(name || 'x') FILTER (WHERE id > 1) OVER w FROM item WINDOW w AS (ORDER BY id ROWS 1 PRECEDING)

-- One statement in each line. Each must have PostgreSQL's rows, and leave the sequence where PostgreSQL leaves it.
SELECT 1 FROM nextval('s')
SELECT x, x FROM a, nextval('s') AS x
SELECT count(*) FROM b, setval('s', b.id)
SELECT count(*) FROM a, generate_series(1, nextval('s'))
SELECT count(*) FROM (SELECT nextval('s') FROM a) AS q
SELECT id FROM (SELECT id, x FROM (SELECT id, nextval('s') AS x FROM a) AS p) AS q LIMIT 2
SELECT x, x FROM (SELECT nextval('s') AS x FROM a) AS q WHERE x > 2
SELECT * FROM (SELECT *, nextval('s') AS x FROM a) AS q WHERE g = 2 AND x > 1
SELECT * FROM (SELECT id, nextval('s') FROM a LIMIT 4) AS q WHERE id = 2
SELECT * FROM (SELECT g, count(*), nextval('s') FROM a GROUP BY g) AS q WHERE count = 1
SELECT * FROM (SELECT id, nextval('s') FROM a UNION ALL SELECT id, nextval('s') FROM b) AS q WHERE id = 2
SELECT * FROM (SELECT * FROM numbered) AS q WHERE id BETWEEN 2 AND 3
SELECT count(*) FROM numbered
SELECT * FROM over_numbered WHERE id = 4
SELECT x, x FROM (VALUES (nextval('s'))) AS v (x)
SELECT count(*) FROM (VALUES (nextval('s')), (nextval('s'))) AS v
VALUES (nextval('s')), (nextval('s')) ORDER BY 1 DESC
WITH c AS (SELECT id, nextval('s') FROM a) SELECT count(*) FROM c WHERE id = 2
WITH c AS (SELECT nextval('s') FROM a) SELECT * FROM c LIMIT 2
WITH c AS NOT MATERIALIZED (SELECT nextval('s') AS x FROM b) SELECT * FROM c, c AS d
WITH c AS (SELECT nextval('s') AS x) SELECT (SELECT x + id FROM c) FROM a
WITH c AS (SELECT nextval('s')) SELECT 1
WITH c AS (SELECT id, nextval('s') FROM b UNION ALL SELECT 1, nextval('s')) SELECT count(*) FROM c, a
WITH RECURSIVE c (i, x) AS (SELECT 1, nextval('s') UNION ALL SELECT i + 1, nextval('s') FROM c) SELECT i FROM c LIMIT 3
SELECT nextval('s'), currval('s'), name FROM a ORDER BY name
SELECT nextval('s'), * FROM a ORDER BY n DESC LIMIT 2
SELECT nextval('s'), id FROM a ORDER BY name LIMIT 2 OFFSET 1
SELECT nextval('s'), id FROM a OFFSET 3
SELECT nextval('s') FROM a ORDER BY name LIMIT 0
SELECT nextval('s') FROM a LIMIT 0 OFFSET 2
SELECT nextval('s'), id FROM a ORDER BY name LIMIT nextval('s') + 1
SELECT nextval('s'), id FROM a ORDER BY 1 DESC LIMIT 2
SELECT * FROM (SELECT nextval('s'), id FROM a ORDER BY nextval('s') DESC) AS q
SELECT nextval('s'), nextval('s') + 100, id FROM a ORDER BY 1 DESC
SELECT nextval('s'), nextval('s'), id FROM a ORDER BY 1 DESC
SELECT id FROM a ORDER BY -nextval('s') LIMIT 1
SELECT id FROM a ORDER BY id, nextval('s')
SELECT count(*) FROM (SELECT id FROM a ORDER BY nextval('s')) AS q
SELECT nextval('s'), name FROM (SELECT name FROM a ORDER BY name) AS q
WITH q AS (SELECT name FROM a ORDER BY name LIMIT 3) SELECT nextval('s'), name FROM q
SELECT (SELECT nextval('s') + 0 * a.id), name FROM a ORDER BY name
SELECT (SELECT nextval('s')), name FROM a ORDER BY name
SELECT nextval('s') + generate_series(1, g) FROM a ORDER BY name LIMIT 4
SELECT DISTINCT nextval('s') / 2 FROM a ORDER BY 1
SELECT DISTINCT nextval('s') * 0 FROM a LIMIT 1
SELECT DISTINCT ON (g) g, nextval('s') FROM a ORDER BY g, name
SELECT DISTINCT ON (nextval('s') / 2) id FROM a ORDER BY nextval('s') / 2, id
SELECT nextval('s') % 2, count(*) FROM a GROUP BY 1
SELECT nextval('s') % 2, count(*) FROM a GROUP BY nextval('s') % 2 ORDER BY 1
SELECT g, nextval('s') FROM a GROUP BY g HAVING count(*) > 1 ORDER BY sum(n) DESC
SELECT count(*) FROM (SELECT g FROM a GROUP BY g HAVING nextval('s') > 1 AND count(*) > 1) AS q
SELECT sum(nextval('s')), sum(nextval('s')), array_agg(DISTINCT nextval('s')) IS NULL FROM b WHERE id = 1
SELECT array_agg(nextval('s') ORDER BY name) FROM a
SELECT sum(nextval('s')) FILTER (WHERE g = 1), sum(nextval('s')) FILTER (WHERE g = 1) FROM a
SELECT array_agg(nextval('s') ORDER BY nextval('s') DESC), sum(nextval('s') ORDER BY -nextval('s')) > 0 FROM a
SELECT array_agg(nextval('s') ORDER BY name) FILTER (WHERE g = 1) FROM a
SELECT g, count(DISTINCT nextval('s')) FILTER (WHERE id > 1) FROM a GROUP BY g ORDER BY g
SELECT setval('s', max(id)) FROM a
SELECT nextval('s'), rank() OVER (ORDER BY n) FROM a ORDER BY name
SELECT nextval('s'), rank() OVER (ORDER BY name) FROM a
SELECT id, rank() OVER (ORDER BY -nextval('s')) FROM a
SELECT nextval('s') FROM b UNION SELECT nextval('s') FROM b ORDER BY 1 LIMIT 1
SELECT nextval('s') FROM b UNION ALL SELECT nextval('s') FROM b LIMIT 1 OFFSET 3
SELECT 1 INTERSECT SELECT nextval('s') FROM b
SELECT EXISTS (SELECT nextval('s') FROM a ORDER BY 1)
SELECT EXISTS (SELECT nextval('s') FROM a OFFSET 1)
SELECT EXISTS (SELECT sum(nextval('s')) FROM a)
SELECT id FROM a WHERE EXISTS (SELECT 1 FROM b WHERE nextval('s') > 1)
SELECT id FROM a WHERE id IN (SELECT nextval('s') FROM b)
SELECT id FROM a WHERE id = (SELECT nextval('s'))
SELECT id FROM a WHERE id = nextval('s')
SELECT id FROM a WHERE nextval('s') > 1 AND g = 2
SELECT id FROM a WHERE g = 2 OR nextval('s') > 1
SELECT count(*) FROM a, b WHERE nextval('s') % 2 = 0
SELECT count(*) FROM a JOIN b ON a.g = b.g WHERE nextval('s') % 2 = 0
SELECT count(*) FROM a JOIN b ON a.g = b.g AND nextval('s') % 2 = 0
SELECT g = 1 AND nextval('s') > 1, g = 1 OR nextval('s') > 3, nextval('s') > 0 AND false FROM a
SELECT nextval('s') BETWEEN 2 AND 5, nextval('s') IN (2, 5), nullif(nextval('s'), 3) FROM a
SELECT CASE nextval('s') WHEN 2 THEN nextval('s') WHEN 4 THEN 0 END, coalesce(g, nextval('s')) FROM a
SELECT greatest(NULL, nextval('s')), least(nextval('s'), nextval('s'), g) FROM a
SELECT (SELECT a.id + greatest(NULL, nextval('s'))) FROM a
SELECT greatest(count(*), nextval('s'), NULL) FROM a GROUP BY g ORDER BY g
SELECT nextval('s') > ALL (ARRAY(SELECT g FROM b)), 4 = ANY (ARRAY[nextval('s')] || 0::bigint) FROM a
SELECT nextval('s') = ANY (NULLIF(ARRAY[g], ARRAY[1])) FROM a
SELECT 1 IN (nextval('s'), nextval('s')) FROM a
SELECT id > ALL (SELECT nextval('s')) FROM a
SELECT ARRAY(SELECT nextval('s') * 10 + id FROM a ORDER BY name)
SELECT nextval('s')::numeric(5, 1)::text, nextval('s') IS NULL, (nextval('s'), 1) < (4, 2) FROM b
SELECT nextval('s'), id FROM a ORDER BY name LIMIT 2 FOR UPDATE
SELECT nextval('s'), id FROM a LIMIT 2 OFFSET 1 FOR UPDATE OF a SKIP LOCKED
SELECT id FROM (SELECT id, nextval('s') FROM a) AS q FOR UPDATE
INSERT INTO b SELECT 10 + nextval('s'), id FROM a ORDER BY name LIMIT 3 RETURNING *
INSERT INTO b VALUES (1, nextval('s')), (20, nextval('s')) ON CONFLICT DO NOTHING RETURNING *
INSERT INTO b VALUES (1, nextval('s')) ON CONFLICT (id) DO UPDATE SET w = excluded.g + greatest(nextval('s'), NULL) RETURNING *
UPDATE a SET n = greatest(NULL, nextval('s')) WHERE g = 2 RETURNING id, n
UPDATE a SET n = x FROM (SELECT id, nextval('s') AS x FROM a ORDER BY name) AS q WHERE q.id = a.id RETURNING a.id, n
DELETE FROM a WHERE nextval('s') > 1 AND g = 2 RETURNING id
SELECT count(DISTINCT x), count(*) FROM (SELECT floor(random() * 4) AS x FROM generate_series(1, 500) GROUP BY 1) AS q
SELECT count(DISTINCT random() < ALL (SELECT 0.5)) FROM generate_series(1, 100)
SELECT count(DISTINCT x), bool_and(x = x) FROM (SELECT gen_random_uuid() AS x FROM a) AS q, b
SELECT nextval('s') > ALL (SELECT 2) FROM a
WITH c AS (SELECT nextval('s') FROM a) SELECT * FROM (SELECT * FROM c) AS q LIMIT 2
SELECT nextval('s'), name FROM (SELECT name FROM a ORDER BY name) AS q WHERE name > 'b' LIMIT 2
SELECT nextval('s'), name FROM (SELECT * FROM (SELECT name FROM a ORDER BY name) AS p) AS q
SELECT array_agg(nextval('s') * 10 + id) FROM (SELECT id FROM a ORDER BY name) AS q
SELECT id FROM (SELECT id FROM a ORDER BY name LIMIT 4) AS q WHERE nextval('s') > 1 LIMIT 1
SELECT id FROM (SELECT id FROM a WHERE g = 2) AS q WHERE nextval('s') > 1
SELECT id FROM (SELECT id, g FROM a WHERE nextval('s') > 1) AS q WHERE g = 2
SELECT * FROM b JOIN numbered AS v ON v.id = 3 WHERE b.id = 1
SELECT nextval('s'), b.id FROM (SELECT id FROM a ORDER BY name LIMIT 3) AS b OFFSET 1
SELECT count(*) FROM a WHERE id = (SELECT nextval('s')) OR g = 1
SELECT count(*) FROM a WHERE (id, g) IN (SELECT nextval('s'), 2 FROM b)
SELECT count(*) FROM a WHERE id IN ((SELECT nextval('s')), 4)
SELECT count(*) FROM (SELECT DISTINCT g FROM a) AS q WHERE g = (SELECT nextval('s'))
SELECT count(*) FROM (SELECT id FROM a UNION ALL SELECT id FROM b) AS q WHERE id = (SELECT nextval('s'))
SELECT (SELECT nextval('s')), id FROM (SELECT id FROM a UNION ALL SELECT id FROM b) AS q
SELECT x, id FROM (SELECT id FROM a UNION ALL SELECT id FROM b) AS q, (SELECT nextval('s') AS x) AS p
SELECT x, id FROM (SELECT id FROM a UNION ALL SELECT id FROM b) AS q, nextval('s') AS x
SELECT g = 1 AND (SELECT nextval('s')) = 1 FROM a
SELECT min(id) FROM a WHERE nextval('s') > 0
SELECT DISTINCT g FROM a WHERE nextval('s') > 0
SELECT count(*) FROM a LEFT JOIN nextval('s') ON true
SELECT count(nextval('s')), max(nextval('s')) FROM a
SELECT 1 FROM a HAVING nextval('s') > 0
SELECT 1 ORDER BY nextval('s')
SELECT (SELECT x FROM (SELECT nextval('s') AS x) AS q WHERE a.id > 0) FROM a
SELECT id, (SELECT nextval('s') * 10 + b.id FROM b WHERE b.g = a.g ORDER BY w DESC LIMIT 1) FROM a
UPDATE b SET w = x FROM numbered AS v WHERE v.id = 3 AND b.id = 1 RETURNING w
UPDATE b SET w = nextval('s') FROM a WHERE a.id = b.id RETURNING b.id, w
DELETE FROM a USING (SELECT nextval('s') AS x) AS q WHERE id = x RETURNING id
SELECT id, EXISTS (SELECT 1 FROM b WHERE b.g = a.g AND nextval('s') > 1) FROM a
SELECT id, (SELECT max(x) FROM (SELECT a.id * 100 + nextval('s') AS x) AS q, b) FROM a
SELECT id, (WITH c AS (SELECT a.id AS i) SELECT (SELECT i * 100 + nextval('s') FROM c)) FROM a
SELECT g, (SELECT g * 100 + count(*) + 0 * random() FROM (SELECT 1) AS q) FROM a GROUP BY g
SELECT id, (SELECT b.g FROM b WHERE b.g = a.g ORDER BY random() LIMIT 1), rank() OVER (ORDER BY name) FROM a
SELECT * FROM (SELECT id, g FROM a) AS q WHERE g = (SELECT b.g FROM b WHERE b.id = q.id ORDER BY random() LIMIT 1)
DELETE FROM a USING (SELECT id FROM a ORDER BY random() LIMIT 2) AS q WHERE a.id = q.id RETURNING 1
UPDATE a SET g = 0 WHERE id IN (SELECT id FROM a ORDER BY random() LIMIT 2 FOR UPDATE SKIP LOCKED) RETURNING g
UPDATE a SET (g, n) = (SELECT nextval('s'), a.id) RETURNING g, n
SELECT nextval('s') FROM a ORDER BY random() LIMIT 1 FOR UPDATE
SELECT random() < 2, clock_timestamp() IS NULL FROM a ORDER BY 1 LIMIT 1 FOR UPDATE
WITH c AS (SELECT id, nextval('s') FROM a) SELECT 1 FROM c, b LIMIT 1
WITH c AS (SELECT id, nextval('s') FROM a) SELECT 1 FROM b, c LIMIT 1
WITH c AS (SELECT id, nextval('s') FROM a) SELECT * FROM c JOIN b USING (id) LIMIT 1
WITH c AS (SELECT id, nextval('s') FROM a) SELECT * FROM c LEFT JOIN b USING (id) LIMIT 3
WITH c AS (SELECT id, nextval('s') FROM a) SELECT * FROM b, c LIMIT 100
WITH c AS (SELECT id, nextval('s') FROM a) SELECT * FROM b LEFT JOIN c ON c.id > b.id LIMIT 100
WITH c AS (SELECT id, nextval('s') FROM a) SELECT * FROM c FULL JOIN b USING (id) LIMIT 100
WITH c AS (SELECT id, nextval('s') FROM a) SELECT * FROM c, (SELECT id FROM a UNION ALL SELECT id FROM b) AS u LIMIT 100
WITH c AS (SELECT id, nextval('s') FROM a) SELECT count(*) FROM b LEFT JOIN c ON c.id > b.id LIMIT 1
WITH c AS (SELECT id, nextval('s') FROM a), d AS (SELECT * FROM c) SELECT * FROM d LIMIT 2
WITH c AS (SELECT id, nextval('s') FROM a) SELECT id FROM c UNION ALL SELECT 9 LIMIT 2
WITH c AS (SELECT id, nextval('s') FROM a) SELECT EXISTS (SELECT 1 FROM c)
WITH c AS (SELECT nextval('s') AS x) SELECT greatest((SELECT x FROM c), NULL)
WITH c AS (SELECT nextval('s') AS x) SELECT y, y FROM (SELECT (SELECT x FROM c) AS y) AS q
SELECT * FROM (SELECT g, rank() OVER (PARTITION BY g ORDER BY id), nextval('s') FROM a) AS q WHERE g = 2
SELECT g, sum FROM (SELECT g, sum(id) OVER w, nextval('s') FROM a WINDOW w AS (PARTITION BY g)) AS q WHERE g = 2
SELECT id, sum FROM (SELECT id, sum(id) OVER (PARTITION BY g), nextval('s') FROM a) AS q WHERE id = 2
SELECT g, sum FROM (SELECT g, rank() OVER (PARTITION BY g), sum(id) OVER (), nextval('s') FROM a) AS q WHERE g = 2
SELECT * FROM (SELECT DISTINCT ON (g) g, id, nextval('s') FROM a ORDER BY g, id) AS q WHERE g = 2
SELECT id FROM (SELECT DISTINCT ON (1) g, id, nextval('s') FROM a ORDER BY g, id) AS q WHERE id = 4
SELECT * FROM b LEFT JOIN numbered AS q ON q.id = b.id AND q.id > 1
SELECT * FROM b LEFT JOIN numbered AS q ON q.id = b.id WHERE q.id IN (2, 3)
SELECT * FROM b LEFT JOIN numbered AS q ON q.id = b.id WHERE q.id IS NULL
SELECT * FROM b LEFT JOIN numbered AS q ON q.id = b.id WHERE coalesce(q.id, 2) = 2
SELECT * FROM b LEFT JOIN numbered AS q USING (id) WHERE id = 2
SELECT * FROM b JOIN numbered AS q ON q.id = b.id WHERE b.id = 2
SELECT * FROM b RIGHT JOIN numbered AS q ON q.id = b.id AND q.id = 2
SELECT * FROM b RIGHT JOIN numbered AS q ON q.id = b.id AND q.id = 2 WHERE w > 0
SELECT * FROM b FULL JOIN numbered AS q ON q.id = b.id AND q.id = 2
SELECT * FROM b FULL JOIN numbered AS q ON q.id = b.id WHERE q.id > 3
SELECT id FROM a WHERE id > 9 INTERSECT SELECT nextval('s') FROM b
SELECT id FROM a WHERE id > 9 EXCEPT SELECT nextval('s') FROM b
SELECT g FROM a EXCEPT SELECT nextval('s') + 1 FROM b
SELECT g FROM a INTERSECT SELECT nullif(nextval('s'), 1) FROM b INTERSECT SELECT g FROM a ORDER BY 1
SELECT * FROM numbered, (SELECT id FROM a UNION ALL SELECT id FROM b) AS u LIMIT 100
WITH c AS (SELECT id, nextval('s') FROM a) SELECT * FROM b LEFT JOIN (SELECT c.* FROM c, b) AS q ON q.id > b.id LIMIT 100
WITH c AS (SELECT id, nextval('s') FROM a) SELECT * FROM c JOIN b ON b.id = c.id OR b.id = c.nextval + 1 LIMIT 100
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id FROM b WHERE EXISTS (SELECT 1 FROM c)
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id FROM b WHERE NOT EXISTS (SELECT 1 FROM c WHERE c.id = 3)
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id FROM b WHERE id = (SELECT id FROM c LIMIT 1)
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id, (SELECT x FROM c WHERE id > 1 LIMIT 1) FROM b
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id FROM b WHERE id BETWEEN 0 AND (SELECT x FROM c LIMIT 1) OR w = 50
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id FROM b WHERE id IN (SELECT id FROM c LIMIT 2)
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id FROM b WHERE id IN (SELECT id FROM c)
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id FROM b WHERE EXISTS (SELECT 1 FROM c WHERE c.id = b.id)
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id, (SELECT count(*) FROM c) FROM c LIMIT 2
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT * FROM c JOIN c AS d USING (id) ORDER BY id LIMIT 2
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id FROM c LEFT JOIN (SELECT 1 AS id UNION ALL SELECT 2) AS u USING (id) LIMIT 2
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id FROM c JOIN (SELECT 1 AS id UNION ALL SELECT 2) AS u USING (id) LIMIT 2
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT * FROM c, united LIMIT 100
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT 1 FROM c, united LIMIT 1
WITH c AS (SELECT id, nextval('s') AS x FROM a) SELECT id FROM c JOIN b USING (id) UNION ALL SELECT 9 LIMIT 1
SELECT 1 FROM numbered, united LIMIT 1
SELECT id, nextval('s') FROM (SELECT id, row_number() OVER (ORDER BY id) AS r FROM a) AS q WHERE r <= 2
SELECT * FROM (SELECT nextval('s'), row_number() OVER (ORDER BY id) AS r FROM a) AS q WHERE r > 2
SELECT * FROM (SELECT x, row_number() OVER (ORDER BY -id) AS r FROM numbered) AS q WHERE r <= 2
WITH c AS (SELECT nextval('s'), row_number() OVER (ORDER BY id) AS r FROM a) SELECT * FROM c WHERE r <= 2
WITH c AS (SELECT nextval('s'), row_number() OVER () AS r FROM a) SELECT * FROM c WHERE r <= 2
SELECT id FROM numbered WHERE id <= (SELECT min(id) FROM b)
WITH c AS (SELECT * FROM numbered) SELECT 1 FROM b WHERE id IN (SELECT id FROM c) LIMIT 1
WITH c AS (SELECT * FROM numbered) INSERT INTO b SELECT x + 10 FROM c LIMIT 1 RETURNING id
WITH c AS (SELECT id FROM a WHERE pg_try_advisory_xact_lock(nextval('s')) LIMIT 2) SELECT * FROM a WHERE id IN (SELECT id FROM c) LIMIT 2
WITH c AS (SELECT id AS k FROM a WHERE pg_try_advisory_xact_lock(nextval('s')) LIMIT 2) DELETE FROM a WHERE EXISTS (SELECT 1 FROM c WHERE k=id) RETURNING a.id
WITH c AS (SELECT id FROM a WHERE pg_try_advisory_xact_lock(nextval('s'))) UPDATE a SET g=0 WHERE id = (SELECT id FROM c LIMIT 1) RETURNING id
WITH c AS (SELECT id FROM a WHERE pg_try_advisory_xact_lock(nextval('s')) ORDER BY g) UPDATE a SET g=0 WHERE id = (SELECT id FROM c LIMIT 1) RETURNING id
WITH RECURSIVE j AS (SELECT id, pg_try_advisory_xact_lock(nextval('s')) AND id>1 AS ok FROM (SELECT min(id) id FROM a) t UNION ALL SELECT id+1, pg_try_advisory_xact_lock(nextval('s')) FROM j WHERE id<5 AND NOT ok) UPDATE a SET g=0 WHERE id=(SELECT id FROM j WHERE ok LIMIT 1) RETURNING id
WITH c AS (SELECT pg_try_advisory_xact_lock(nextval('s')) AS ok FROM a WHERE id=1) UPDATE a SET g=0 WHERE id=1 AND EXISTS (SELECT 1 FROM c WHERE ok) RETURNING id
WITH c AS (SELECT pg_try_advisory_xact_lock(nextval('s')) AS ok FROM a WHERE id=1) INSERT INTO b SELECT 9 FROM c WHERE ok LIMIT 1 RETURNING id
WITH c AS (SELECT id, g, nextval('s') x FROM a) SELECT * FROM c LEFT JOIN c p ON p.id=c.g LIMIT 100
WITH c AS (SELECT id, nextval('s') x FROM a) INSERT INTO b SELECT x+10 FROM c LIMIT 100 RETURNING id
WITH c AS (SELECT id FROM a WHERE pg_try_advisory_xact_lock(nextval('s'))) SELECT id FROM b WHERE id NOT IN (SELECT id FROM c) LIMIT 1
WITH c AS (SELECT id, nextval('s') AS x FROM a) UPDATE b SET g = (SELECT x FROM c LIMIT 1) RETURNING g
WITH c AS (SELECT id, nextval('s') AS x FROM a) UPDATE a SET n = (SELECT x FROM c LIMIT 1) RETURNING n
WITH c AS (SELECT id, nextval('s') AS x FROM a) DELETE FROM a WHERE id IN (SELECT id FROM c LIMIT 2) RETURNING id
WITH c AS (SELECT id, nextval('s') AS x FROM a) UPDATE b SET g = x FROM (SELECT * FROM c LIMIT 2) q WHERE q.id = b.id RETURNING g
WITH c AS (SELECT id, nextval('s') AS x FROM a) INSERT INTO a SELECT x FROM c LIMIT 2 ON CONFLICT (id) DO UPDATE SET g = 9 RETURNING id
WITH c AS (SELECT id, nextval('s') AS x FROM a) UPDATE b SET (g, w) = (SELECT id, x FROM c LIMIT 1) RETURNING g, w
WITH c AS (SELECT nextval('s') AS x FROM a WHERE id = 2) SELECT (SELECT x FROM c LIMIT 1) FROM c LIMIT 1

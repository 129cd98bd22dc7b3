-- One statement in each line. Each must have PostgreSQL's rows and names. A comment gives the error that both raise.
SELECT * FROM a JOIN b USING (id) JOIN a AS c ON c.id = a.g
SELECT * FROM a AS c JOIN (a JOIN b USING (g)) ON c.id = a.id
SELECT * FROM a AS c, a JOIN b USING (g, id)
SELECT * FROM (a JOIN b USING (id)) CROSS JOIN (a AS c JOIN b AS d USING (id))
SELECT id FROM a JOIN b USING (id), a AS c -- 42702
SELECT * FROM a FULL JOIN b USING (id) FULL JOIN (VALUES (9), (7), (1)) AS v (id) USING (id) ORDER BY id
SELECT * FROM (VALUES (9), (7)) AS v (id) LEFT JOIN (a FULL JOIN b USING (id)) USING (id)
SELECT * FROM a NATURAL RIGHT JOIN b NATURAL LEFT JOIN (SELECT 2 AS g, 5 AS z) AS c
SELECT * FROM a JOIN b USING (id) JOIN b AS c USING (g) -- 42702
SELECT * FROM a JOIN b USING (id, id) -- 42701
SELECT * FROM a JOIN b USING (w) -- 42703
SELECT j.*, j.w FROM (a JOIN b USING (id)) AS j (k)
SELECT a.id FROM (a JOIN b USING (id)) AS j -- 42P01
SELECT j.id, a.id FROM a LEFT JOIN (a JOIN b USING (id)) AS j ON j.id = a.id + 1 ORDER BY 1, 2
SELECT u.*, a.g FROM a FULL JOIN b USING (id) AS u
SELECT * FROM a LEFT JOIN b JOIN a AS c ON c.id = b.g ON a.id = b.id
SELECT count(*) FROM b AS c, a JOIN b ON w > n
SELECT 1 FROM a AS c, a JOIN b ON c.id = b.id -- 42P01
SELECT 1 FROM a JOIN a ON true -- 42712
SELECT id, (SELECT count(*) FROM b JOIN b AS c ON c.id = t.id JOIN a AS t ON t.id = b.g) FROM a AS t
SELECT id, (SELECT count(*) FROM a AS t, b JOIN b AS c ON c.id = t.id) FROM a AS t
SELECT (SELECT max(t.n) FROM b AS t) FROM a AS t -- 42703
SELECT (SELECT max(id + p) FROM b AS t (p, q)) FROM a AS t
SELECT (SELECT max(id + p) FROM b AS t) FROM a AS t (p, q)
SELECT (SELECT max(n + w) FROM b AS t) FROM a AS t
UPDATE a AS t SET n = 0 RETURNING (SELECT max(a.id + t.id) FROM b AS a)
SELECT * FROM abs(-1) WITH ORDINALITY
SELECT id, u FROM a, upper(name) AS u
SELECT id FROM a WHERE 2 IN (SELECT c FROM (VALUES (a.g)) AS t (c))
SELECT id, (SELECT max(c) FROM (VALUES (a.g), (a.id), (2)) AS t (c)) FROM a
SELECT id, (SELECT b.id FROM b ORDER BY abs(b.id - a.id), 1 LIMIT 1) FROM a
SELECT id, (SELECT count(*) FROM b GROUP BY b.id > a.id ORDER BY 1 LIMIT 1) FROM a
SELECT g FROM a GROUP BY g HAVING count(*) >= ALL (SELECT count(*) FROM a GROUP BY g)
SELECT g, sum(1) > ANY (ARRAY[1, 5]), 2 = ANY (ARRAY[count(*)]), 3 <> ALL (array_agg(id)) FROM a GROUP BY g
SELECT g, (g, 2) IN ((1, count(*)), (2, count(*))) FROM a GROUP BY g
SELECT id, row_number() OVER w > ALL (SELECT g FROM b) FROM a WINDOW w AS (ORDER BY name) ORDER BY name
SELECT g, rank() OVER (ORDER BY sum(n)) < ANY (ARRAY[count(*)]) FROM a GROUP BY g HAVING g > 0
SELECT DISTINCT count(*) > ALL (SELECT 1) FROM a GROUP BY g ORDER BY 1 DESC
SELECT a.*, count(b.*) < ALL (SELECT 2) FROM a LEFT JOIN b USING (g) GROUP BY a.id ORDER BY n DESC, id LIMIT 3
SELECT count(*) > ALL (SELECT 0), max(name) LIKE ANY (ARRAY['e%']) FROM a WHERE id > 9
SELECT count(*) = ALL (SELECT 1)
SELECT id, (g, id) > ALL (SELECT g, id FROM b WHERE id < 3) FROM a
SELECT 1 + ANY (ARRAY[1]) -- 42809
SELECT (SELECT max(a.n) FROM b LIMIT 1) FROM a
SELECT (SELECT max(a.n) FROM b) FROM a -- 21000
SELECT g, (SELECT count(*) FROM b WHERE b.id < max(a.id)) FROM a GROUP BY g
SELECT g, (SELECT sum(b.id + max(a.id)) FROM b) FROM a GROUP BY g
SELECT g, ARRAY(SELECT x FROM (SELECT sum(a.n) AS x FROM b) AS q) FROM a GROUP BY g
SELECT g, (SELECT sum(x) FROM generate_series(1, max(id)) AS x) FROM a GROUP BY g
SELECT (SELECT count(*) FILTER (WHERE a.g = 1)) FROM a
SELECT g, (SELECT count(*) > ALL (SELECT min(a.id)) FROM b WHERE b.g = a.g) FROM a GROUP BY g
SELECT id FROM a WHERE EXISTS (SELECT 1 FROM b WHERE b.id = max(a.id)) -- 42803
SELECT id, (SELECT max(a.n)) FROM a -- 42803
SELECT sum(count(*)) FROM a -- 42803
SELECT count(*) FROM a GROUP BY 1 -- 42803
SELECT 1 FROM a WHERE rank() OVER () = 1 -- 42P20
SELECT 1 FROM a WINDOW w AS (), w AS () -- 42P20
SELECT 1 FROM a HAVING count(*) > 0
SELECT id FROM b WHERE EXISTS (SELECT 1 FROM a HAVING count(*) > b.id)
SELECT (SELECT 1 FROM a HAVING false), 1 IN (SELECT 1 FROM a HAVING true)
SELECT id FROM a FULL JOIN b USING (id) GROUP BY a.id -- 42803
SELECT id, coalesce(a.id, b.id) FROM a FULL JOIN b USING (id) GROUP BY id
SELECT id FROM a FULL JOIN b USING (id) GROUP BY a.id, b.id
SELECT name FROM a JOIN b USING (id) GROUP BY id
SELECT y FROM unnest(ARRAY[1]) AS x, unnest(ARRAY[1, 2]) AS y GROUP BY x -- 42803
SELECT DISTINCT x FROM unnest(ARRAY[1]) AS x, unnest(ARRAY[1, 2]) AS y ORDER BY y -- 42P10
SELECT g = ANY (ARRAY[id, 2]), count(*) FROM a GROUP BY a.g = ANY (ARRAY[a.id, 2])
SELECT (SELECT count(*) FROM generate_series(1, g) AS x) FROM a GROUP BY (SELECT count(*) FROM generate_series(1, g) AS x)
SELECT (g + 1) * 2, g::int + 1 FROM a GROUP BY g + 1
SELECT (SELECT a.n) FROM a GROUP BY g -- 42803
SELECT rank() OVER w FROM a GROUP BY g WINDOW w AS (ORDER BY n) -- 42803
SELECT DISTINCT ON (g) g, generate_series(1, id) FROM a ORDER BY g, id
SELECT g, unnest(array_agg(id)) FROM a GROUP BY g
SELECT generate_series(1, g) AS x, count(*) FROM a GROUP BY x ORDER BY x
SELECT generate_series(1, g), count(*) FROM a GROUP BY generate_series(1, g)
SELECT generate_series(1, g) AS x, rank() OVER (ORDER BY id) FROM a ORDER BY x, 2
SELECT CASE WHEN g = 1 THEN generate_series(1, 2) END FROM a -- 0A000
SELECT 1.5::float::int, CASE WHEN true THEN 1 END::text, id::text::int, CASE WHEN true THEN 1 ELSE 2::int END FROM a
SELECT count(*) OVER (ORDER BY max(n)) FROM a HAVING true
SELECT rank() OVER (ORDER BY max(n)) FROM a
SELECT count(*) > 0 AND false FROM a
SELECT id, (SELECT max(x) || a.name FROM (VALUES ('1'), ('2')) AS v (x) RIGHT JOIN b ON x = b.id::text) FROM a
WITH v (x) AS (VALUES ('1'), ('2')) SELECT * FROM a, v FULL JOIN b ON x = b.id::text
SELECT id FROM a WHERE id > ANY ((SELECT id FROM b LIMIT 2) INTERSECT SELECT g FROM a)
SELECT (1, 5) IN ((1, 3), (rank() OVER (), count(*))) FROM a
SELECT id, (g, 1) IN ((id, 1), (2, id - 3)) FROM a
SELECT * FROM b NATURAL JOIN (a JOIN generate_series(0, 2) AS s (g) USING (g))
SELECT * FROM a LEFT JOIN (b CROSS JOIN abs(-2) WITH ORDINALITY AS f) ON a.id = b.id
SELECT x IN (0.1, 2), x IN (0.1), x IN (0.1, 2::float8), x IN (0.1, -x), x = ANY (ARRAY[0.1, 2]) FROM (SELECT 0.1::real) AS q (x)

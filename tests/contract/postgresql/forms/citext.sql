CREATE EXTENSION citext
CREATE TABLE person (id int, mail citext PRIMARY KEY, nick varchar(20), names citext[])
CREATE TABLE post (author citext REFERENCES person ON DELETE CASCADE)
CREATE INDEX ON person USING gin (names)
INSERT INTO person VALUES (1, 'Éva@x.org', 'éva@x.org', '{Ann,BO}'), (2, 'bob', 'Bob', '{}'), (3, 'Cy', 'BOB', NULL)
!INSERT INTO person VALUES (4, 'éVA@X.org')
INSERT INTO person VALUES (4, 'BOB') ON CONFLICT (mail) DO UPDATE SET id = excluded.id RETURNING id, mail
INSERT INTO post VALUES ('CY'), ('boB')
!INSERT INTO post VALUES ('dee')
SELECT mail, mail = 'BOB', mail = 'BOB'::text, mail = nick, nick = mail, mail = nick::citext, mail::text = 'BOB', mail IN ('cy', 'x'), mail >= 'CY', mail || '' = 'cy' FROM person ORDER BY mail
SELECT mail LIKE 'é%', mail NOT LIKE 'B_B', mail LIKE 'c!Y' ESCAPE '!', mail ~ '^c', mail !~ 'B', nick LIKE mail, 'cy' LIKE mail, mail LIKE nick, mail LIKE nick::citext, mail SIMILAR TO 'c%', mail ILIKE 'C%' FROM person ORDER BY id
SELECT strpos(mail, 'B'), position('B' IN mail), strpos(mail, 'B'::text), replace(mail, 'X.', '-'), split_part(mail, 'O', 2), split_part(mail, 'O', -1), translate(mail, 'cB', '12'), upper(mail), length(mail), starts_with(mail, 'c') FROM person ORDER BY id
SELECT regexp_match(mail, '(B)'), regexp_match(mail, '(B)', 'c'), regexp_replace(mail, 'B', '-'), regexp_replace(mail, 'B', '-', 'g'), regexp_split_to_array(mail, 'O'), substring(mail FROM 'B'), regexp_like(mail, 'B') FROM person ORDER BY id
SELECT id FROM person WHERE names @> '{ann}' AND 'bo' = ANY (names) AND names && ARRAY['bO']::citext[] AND names = '{ANN,bo}'
SELECT id FROM person WHERE mail = ANY ('{CY}') OR mail = ANY (ARRAY['BOB']) ORDER BY id
SELECT id FROM person WHERE mail IN (SELECT author FROM post) AND mail LIKE 'c%'
SELECT id FROM person WHERE mail IN ('BOB'::text, 'cy'::text) OR mail IN (SELECT nick FROM person) ORDER BY id
SELECT count(DISTINCT nick::citext), min(mail), max(mail) = 'ÉVA@X.ORG', count(DISTINCT mail::text), string_agg(mail, ',' ORDER BY mail) FROM person
SELECT coalesce(mail, 'x') = 'BOB', coalesce(mail, nick) = 'BOB', nullif(mail, 'BOB'), nullif(mail, nick) = 'BOB', CASE mail WHEN 'cy' THEN 1 END FROM person ORDER BY id
SELECT 12::citext, true::citext, '7'::citext::int, 'abc'::citext::varchar(2), to_jsonb('A'::citext), 'a '::char(3)::citext
UPDATE person SET mail = 'cy' WHERE mail = 'CY'
SELECT mail, author FROM person JOIN post ON author = mail ORDER BY 1
DELETE FROM person WHERE mail = 'Bob'
SELECT count(*) FROM post
CREATE UNIQUE INDEX nicks ON person (nick)
CREATE INDEX nicks_like ON person (nick varchar_pattern_ops)
INSERT INTO person VALUES (5, 'e', 'bob')
!ALTER TABLE person ALTER nick TYPE citext
DELETE FROM person WHERE id = 5
ALTER TABLE person ALTER nick TYPE citext USING nick::citext
!INSERT INTO person VALUES (5, 'e', 'bob')
SELECT id FROM person WHERE nick = 'bob'
ALTER TABLE person ALTER nick TYPE varchar(20)
INSERT INTO person VALUES (5, 'e', 'bob')
SELECT id FROM person WHERE nick = 'bob'
!CREATE UNIQUE INDEX ON person ((nick::citext))
CREATE VIEW mails AS SELECT mail, nick::citext FROM person
SELECT mail FROM mails WHERE nick = 'boB' AND mail <> 'E'
SET TIME ZONE 'Asia/Tokyo'
SELECT at::citext, at::name, ARRAY[at]::citext[]::text, '2030-01-01'::citext::timestamptz = at FROM (SELECT timestamptz '2030-01-01' AS at) s
RESET TIME ZONE

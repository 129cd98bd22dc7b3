CREATE EXTENSION pg_trgm
CREATE TABLE word AS SELECT unnest('{translate,translator,transport,late,other}'::text[]) AS w
CREATE INDEX ON word USING gin (w gin_trgm_ops)
CREATE VIEW near AS SELECT w FROM word WHERE w % 'translate'
SELECT show_limit(), array_agg(w ORDER BY w) FROM near
SELECT 1 FROM set_limit(0.1)
SELECT show_limit(), array_agg(w ORDER BY w) FROM near
SELECT set_limit(0)
SELECT count(*), 7 % 4 FROM word WHERE w % 'translate'
!SELECT set_limit(2)
SET pg_trgm.word_similarity_threshold = 0.2; SET pg_trgm.strict_word_similarity_threshold = 0.9
SELECT w, w %>> ANY ('{translate}') FROM word WHERE 'translate' <% w ORDER BY w
RESET ALL

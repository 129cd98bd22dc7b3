!CREATE TABLE item (tags hstore)
CREATE EXTENSION hstore
SELECT ' bb => 1 , a=>NULL,"c d"=>"NULL", é=>"q\"\\", a=>2, x,y=>=z,'::hstore, ''::hstore, hstore('k=>v'), '""=>""'::hstore
SELECT hstore('a', NULL), hstore(NULL, 'a'), hstore(ARRAY['a', '1', 'b', NULL]), hstore(ARRAY[['a', '1']]), ARRAY['a', '1']::hstore
SELECT hstore(ARRAY['a', 'b'], ARRAY['1', '2']), hstore(ARRAY['a'], NULL), hstore('{}'::text[])
!SELECT hstore(ARRAY['a'])
!SELECT hstore(ARRAY['a'], ARRAY['1', '2'])
!SELECT hstore(ARRAY[NULL, 'a'])
CREATE TABLE item (id int PRIMARY KEY, tags hstore DEFAULT '' UNIQUE CHECK (NOT tags ? 'bad'), many hstore[])
CREATE INDEX ON item USING gin (tags)
CREATE INDEX item_a ON item ((tags -> 'a'))
INSERT INTO item VALUES (1, 'a=>1, b=>t', ARRAY['a=>1'::hstore]), (2, 'a=>NULL, cc=>01, d=>1.5e1', NULL), (3, DEFAULT, '{}'), (4, NULL, NULL), (5, 'a=>""', NULL), (6, 'a=>NULL', NULL)
!INSERT INTO item VALUES (7, 'b=>t,a=>1')
!INSERT INTO item VALUES (7, 'bad=>1')
SELECT id, tags, many::text, to_jsonb(many), many @> ARRAY['a => 1'::hstore] FROM item ORDER BY tags
SELECT tags -> 'a', tags['b'], tags -> ARRAY['b', NULL, 'a'], defined(tags, 'a'), exist(tags, 'a'), akeys(tags), avals(tags) FROM item ORDER BY id
SELECT tags - 'a=>1', tags - 'a'::text, tags - ARRAY['b'], delete(tags, 'a'), slice(tags, '{a,z}'), tags || 'a=>9' FROM item ORDER BY id
SELECT hstore_to_array(tags), hstore_to_matrix(tags), tags::json, tags::jsonb, to_json(tags), hstore_to_json_loose(tags), hstore_to_jsonb_loose(tags) FROM item ORDER BY id
SELECT id FROM item WHERE tags @> 'a=>NULL' OR tags ?& ARRAY['b', NULL] ORDER BY id
SELECT id FROM item WHERE tags @> '' AND tags ?& '{}' AND tags <@ 'a=>NULL' ORDER BY id
SELECT id FROM item WHERE tags ?| '{cc,b}' AND tags ? 'a' ORDER BY id
SELECT id, key, value FROM item, each(tags) ORDER BY 1, 2
SELECT skeys(tags) FROM item WHERE id = 2
SELECT * FROM svals('a=>1, b=>NULL')
UPDATE item SET tags['n'] = 'x' WHERE id IN (1, 4) RETURNING tags
SELECT hstore(item) FROM item ORDER BY id
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'item'::regclass AND attnum > 0 ORDER BY attnum
!DROP EXTENSION hstore
DROP INDEX item_a, item_tags_idx
ALTER TABLE item ALTER tags DROP DEFAULT, DROP CONSTRAINT item_tags_check
ALTER TABLE item ALTER tags TYPE text
!ALTER TABLE item ALTER tags TYPE hstore
ALTER TABLE item ALTER tags TYPE hstore USING tags::hstore
ALTER TABLE item ALTER tags TYPE jsonb USING tags::jsonb
DROP EXTENSION hstore CASCADE
SELECT * FROM item ORDER BY id
SELECT '{"a": 1}'::jsonb ? 'a', 'a' || 'b'

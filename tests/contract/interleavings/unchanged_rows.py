"""Statements that lock rows which they neither change nor return, or that look as if they did."""

from tests.contract.interleavings.scenarios import FOREIGN, ITEMS, LOCKS, OTHER_KEYS, UNIQUE

ITEM = "INSERT INTO items VALUES ({new}, {bit}, {n}) ON CONFLICT (id)"
UPSERTS = [
    ITEM + " DO UPDATE SET v = 0 WHERE false",
    ITEM + " DO UPDATE SET v = items.v + 1 WHERE items.{predicate} RETURNING v",
    ITEM + " DO UPDATE SET v = items.v - 25",
    ITEM + " DO NOTHING",
    "INSERT INTO items AS i VALUES (1, 0, 0), ({new}, 0, 0) ON CONFLICT (id) DO UPDATE SET v = {n} WHERE i.{predicate}",
    "INSERT INTO items SELECT {id}, 0, 0 WHERE true ON CONFLICT (id) DO UPDATE SET v = 0 WHERE excluded.v > NULL",
]
OTHER_UPSERTS = [
    "INSERT INTO tags VALUES ('{letter}', {n}) ON CONFLICT (name) DO UPDATE SET v = {n} WHERE tags.v > 0",
    "INSERT INTO pairs VALUES ({two}, '{letter}', {n}) ON CONFLICT (a, b) DO UPDATE SET v = 0 WHERE false",
]
USER = "INSERT INTO users VALUES ({n}, {id}, '{name}', NULL, 0, 0) ON CONFLICT"
UNIQUE_UPSERTS = [
    USER + " (code) DO UPDATE SET v = {n} WHERE users.active = {bit}",
    USER + " (lower(name)) DO UPDATE SET v = {n} WHERE false",
]
PARENT = "INSERT INTO parents VALUES ({id}, NULL, 0) ON CONFLICT (id) DO UPDATE SET"
KEYS = [
    PARENT + " v = {n} WHERE {bit} = 1",
    PARENT + " id = excluded.id",
    PARENT + " (v, code) = (1, {n}) WHERE false",
    "UPDATE parents SET code = {n} WHERE id = {id}",
    "UPDATE parents SET id = id, code = code WHERE id = {id}",
]
OFFSETS = [
    "SELECT id FROM items ORDER BY id LIMIT 1 OFFSET {two} {lock} {wait}",
    "SELECT v, v FROM items ORDER BY id DESC LIMIT {bit} OFFSET {id} {lock} {wait}",
    "SELECT id FROM items WHERE {predicate} ORDER BY id LIMIT 5 OFFSET 1 {lock}",
    "SELECT i.v FROM items i JOIN parents p ON p.id = i.id ORDER BY i.id LIMIT 1 OFFSET 1 {lock} {of}",
    "WITH n AS (SELECT 1 AS n) SELECT id FROM items ORDER BY v LIMIT 1 OFFSET (SELECT n FROM n) {lock}",
    "SELECT (SELECT v FROM items ORDER BY id LIMIT 1 OFFSET 1 {lock} {wait})",
    "SELECT * FROM (SELECT id FROM items ORDER BY id LIMIT 1 OFFSET 1) s {lock}",
    "DELETE FROM items WHERE id = (SELECT id FROM items ORDER BY id LIMIT 1 OFFSET 1 FOR UPDATE {wait})",
]
SOME = "(SELECT * FROM items ORDER BY id LIMIT 2 {lock} {wait})"
SUBQUERIES = [
    f"SELECT count(*) FROM {SOME} s",
    f"SELECT v FROM {SOME} s WHERE id = {{id}}",
    f"SELECT v FROM {SOME} s LIMIT 1",
    f"WITH s AS {SOME} SELECT v FROM s WHERE {{predicate}}",
    f"WITH s AS {SOME} SELECT 1",
    f"WITH s AS {SOME} SELECT s.v FROM parents p LEFT JOIN s ON s.id = p.id WHERE p.id = {{id}}",
    f"WITH s AS {SOME} SELECT count(*) FROM s, s AS t WHERE s.id = t.kind",
    f"WITH s AS {SOME} UPDATE parents SET v = 1 FROM s WHERE s.id = parents.id AND s.v > 15",
    f"INSERT INTO parents SELECT {{n}}, NULL, v FROM {SOME} s WHERE id = {{id}}",
    "WITH s AS (SELECT * FROM items ORDER BY id {lock}) SELECT v FROM s WHERE id = {id}",
    "SELECT v FROM (SELECT * FROM items WHERE id = {id} {lock} {wait}) s",
    "SELECT s.v FROM parents p JOIN (SELECT * FROM (SELECT * FROM items) t) s USING (id) WHERE id = {id} {lock}",
    "SELECT (SELECT v FROM items WHERE id = p.id {lock} {wait}) FROM parents p WHERE id > 1 ORDER BY id",
    "UPDATE parents SET (v, code) = (SELECT v, id FROM items WHERE id = parents.id {lock}) WHERE id = {id}",
    "SELECT v FROM (SELECT * FROM items) s WHERE id = {id} {lock} {wait}",
    "SELECT * FROM (SELECT * FROM items) s ORDER BY id DESC LIMIT 1 {lock} {wait}",
    "SELECT 1 WHERE EXISTS (SELECT * FROM items WHERE id = {id} {lock} {wait})",
    "SELECT id FROM parents p WHERE id = {id} AND EXISTS (SELECT 1 FROM items WHERE id = p.id {lock} {wait})",
    "SELECT id FROM parents p WHERE id = {id} AND NOT EXISTS (SELECT * FROM items WHERE id = p.id {lock})",
    "SELECT id FROM items WHERE id IN (SELECT id FROM parents WHERE id = {id}) {lock} {wait}",
    "SELECT (WITH items AS (SELECT 1 AS v) SELECT v FROM items) FROM items WHERE id = {id} {lock}",
]
# What other transactions do to the same rows.
ON_ITEMS = [*ITEMS[3:7], ITEMS[11], *LOCKS[:2]]
TOPICS = {
    "upserts": (["items"], UPSERTS + ON_ITEMS),
    "upserts by other keys": (["tags", "pairs"], OTHER_UPSERTS * 3 + OTHER_KEYS),
    "upserts by unique values": (["users"], UNIQUE_UPSERTS * 3 + UNIQUE[5:]),
    "keys of parents": (["parents", "{child}"], KEYS + FOREIGN[:3] + FOREIGN[-2:]),
    "offsets": (["items", "parents"], OFFSETS + ON_ITEMS),
    "subqueries": (["items", "parents"], SUBQUERIES + ON_ITEMS * 2),
}

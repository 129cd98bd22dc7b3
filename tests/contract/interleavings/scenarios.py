"""Generates interleavings of transactions, in the SQL that SQLite and PostgreSQL share, and plays them."""

import random
from typing import NamedTuple

LEVELS = READ_COMMITTED, REPEATABLE_READ, SERIALIZABLE = "read committed", "repeatable read", "serializable"
FAILURE, DEADLOCK, LOCKED, DUPLICATE, ORPHAN, CHECK = "40001", "40P01", "55P03", "23505", "23503", "23514"
# The ids of orders are generated above this, and those of lines above its double.
LAST_GIVEN_ID = 1_000_000

SCHEMA = """
CREATE TABLE items (id INTEGER PRIMARY KEY, kind INT, v INT CHECK (v >= 0));
CREATE TABLE users (id INTEGER PRIMARY KEY, code INT UNIQUE, name TEXT, seat INT, active INT, v INT);
CREATE UNIQUE INDEX by_name ON users (lower(name));
CREATE UNIQUE INDEX by_seat ON users (seat) WHERE active = 1;
CREATE TABLE tags (name TEXT PRIMARY KEY, v INT);
CREATE TABLE pairs (a INT, b TEXT, v INT, PRIMARY KEY (a, b)) {without_rowid};
CREATE TABLE parents (id INTEGER PRIMARY KEY, code INT UNIQUE, v INT);
CREATE TABLE checked (id INTEGER PRIMARY KEY, parent INT REFERENCES parents, v INT);
CREATE TABLE delayed (id INTEGER PRIMARY KEY, parent INT REFERENCES parents DEFERRABLE INITIALLY DEFERRED, v INT);
CREATE TABLE owned (id INTEGER PRIMARY KEY, parent INT REFERENCES parents ON DELETE CASCADE ON UPDATE CASCADE, v INT);
CREATE TABLE loose (id INTEGER PRIMARY KEY, parent INT REFERENCES parents (code) ON DELETE SET NULL, v INT);
CREATE TABLE orders (v INT, id {generated});
CREATE TABLE lines (v INT, id {never_reused}, parent INT REFERENCES orders ON DELETE CASCADE);
CREATE TABLE sales (id INTEGER PRIMARY KEY, item INT, v INT);
"""
TRIGGERS = {
    "INSERT": "UPDATE items SET v = v + NEW.v WHERE id = NEW.item; INSERT INTO orders (v) VALUES (NEW.v);",
    "DELETE": "UPDATE items SET v = v - OLD.v WHERE id = OLD.item;",
}
CHILDREN = ["checked", "delayed", "owned", "loose"]
# Tables are emptied from the last to the first.
ROWS = {
    "users": "(1, 1, 'a', 1, 1, 0), (2, 2, 'b', 1, 0, 0)",
    "tags": "('a', 0)",
    "pairs": "(1, 'a', 0), (2, 'a', 0)",
    "parents": "(1, 1, 0), (2, 2, 0), (3, 3, 0)",
    **dict.fromkeys(CHILDREN, "(1, 1, 0), (2, NULL, 0)"),
    "orders": f"(0, {LAST_GIVEN_ID})",
    "lines": f"(0, {2 * LAST_GIVEN_ID}, NULL)",
    "sales": "(1, 0, 1)",
    "items": "(1, 0, 10), (2, 0, 20), (3, 1, 30)",
}

# With `id > 0` PostgreSQL visits rows by their key, as SQLite does, and not in the order of their last updates.
ITEMS = [
    "SELECT * FROM items WHERE id = {id}",
    "SELECT * FROM items WHERE {predicate} ORDER BY id",
    "SELECT count(*), sum(v) FROM items",
    "UPDATE items SET v = v + {n} WHERE id = {id}",
    "UPDATE items SET v = {n} WHERE id = {id} RETURNING *",
    "UPDATE items SET v = v - 15 WHERE id = {id} RETURNING v",
    "UPDATE items SET v = v WHERE id = {id}",
    "UPDATE items SET kind = 1 - kind WHERE id = {id} AND {predicate}",
    "UPDATE items SET v = v + {n} WHERE id > 0 AND {predicate} RETURNING id",
    "UPDATE items SET v = (SELECT max(v) FROM items) + 1 WHERE id = {id} RETURNING v",
    "UPDATE items SET id = {new} WHERE id = {id}",
    "DELETE FROM items WHERE id = {id} RETURNING v",
    "DELETE FROM items WHERE id > 0 AND {predicate} RETURNING id",
    "INSERT INTO items VALUES ({new}, {bit}, {n})",
    "INSERT INTO items VALUES ({new}, {bit}, {n}) ON CONFLICT (id) DO UPDATE SET v = items.v + excluded.v RETURNING v",
]
LOCKS = [
    "SELECT * FROM items WHERE id = {id} {lock} {wait}",
    "SELECT v FROM items WHERE id = {id} {lock}",
    "SELECT * FROM items WHERE {predicate} ORDER BY id {lock} {wait}",
    "SELECT id FROM items ORDER BY id LIMIT 1 {lock} {wait}",
    "SELECT id FROM items ORDER BY id DESC LIMIT 2 {lock} SKIP LOCKED",
    "SELECT i.v, p.v FROM items i JOIN parents p ON p.id = i.id WHERE i.id = {id} {lock} {of} {wait}",
    "UPDATE items SET kind = 1 WHERE id = (SELECT id FROM items WHERE kind = 0 ORDER BY id LIMIT 1 FOR UPDATE {wait})",
    "UPDATE items SET v = v + {n} WHERE id = {id}",
    "UPDATE parents SET v = v + {n} WHERE id = {id}",
    "DELETE FROM items WHERE id = {id}",
]
UNIQUE = [
    "INSERT INTO users VALUES ({n}, {new}, NULL, NULL, 0, 0) {ignore}",
    "INSERT INTO users VALUES ({n}, NULL, '{name}', NULL, 0, 0) {ignore}",
    "INSERT INTO users VALUES ({n}, NULL, NULL, {two}, {bit}, 0) {ignore}",
    "INSERT INTO users VALUES ({n}, {id}, NULL, NULL, 0, 0) ON CONFLICT (code) DO UPDATE SET v = users.v + 1 RETURNING *",
    "INSERT INTO users VALUES ({n}, NULL, '{name}', NULL, 0, 0) ON CONFLICT (lower(name)) DO UPDATE SET v = {n}",
    "UPDATE users SET code = {new} WHERE id = {two}",
    "UPDATE users SET name = '{name}' WHERE id = {two}",
    "UPDATE users SET active = 1 - active WHERE id = {two}",
    "UPDATE users SET v = v + {n} WHERE code = {id}",
    "DELETE FROM users WHERE id = {two}",
    "SELECT * FROM users WHERE lower(name) = lower('{name}')",
]
OTHER_KEYS = [
    "INSERT INTO tags VALUES ('{letter}', {n}) {ignore}",
    "INSERT INTO tags VALUES ('{letter}', {n}) ON CONFLICT (name) DO UPDATE SET v = tags.v + excluded.v RETURNING v",
    "UPDATE tags SET v = v + {n} WHERE name = '{letter}'",
    "DELETE FROM tags WHERE name = '{letter}'",
    "SELECT * FROM tags WHERE name = '{letter}' {lock} {wait}",
    "INSERT INTO pairs VALUES ({two}, '{letter}', {n}) {ignore}",
    "UPDATE pairs SET v = v + {n} WHERE a = {two}",
    "UPDATE pairs SET b = 'b' WHERE a = {two} AND b = 'a'",
    "DELETE FROM pairs WHERE a = {two} AND b = '{letter}'",
    "SELECT * FROM pairs WHERE a = {two} ORDER BY b {lock} {wait}",
]
FOREIGN = [
    "INSERT INTO {child} VALUES ({n}, {id}, 0)",
    "INSERT INTO {child} VALUES ({n}, {new}, 0)",
    "UPDATE {child} SET parent = {id} WHERE id = {two}",
    "UPDATE {child} SET v = v + {n} WHERE id = {two}",
    "DELETE FROM {child} WHERE id = {two}",
    "SELECT * FROM {child} ORDER BY id",
    "INSERT INTO parents VALUES ({new}, {new}, {n})",
    "UPDATE parents SET v = v + {n} WHERE id = {id}",
    "UPDATE parents SET id = {n}, code = {n} WHERE id = {id}",
    "DELETE FROM parents WHERE id = {id}",
    "DELETE FROM parents WHERE id = {two}",
    "SELECT * FROM parents WHERE id = {id} {lock} {wait}",
    "SELECT * FROM parents WHERE id = {id} FOR KEY SHARE {wait}",
]
GENERATED = [
    "INSERT INTO orders (v) VALUES ({n}) RETURNING v, id",
    "INSERT INTO orders (v) VALUES ({n}), ({n} + 100)",
    "INSERT INTO lines (v, parent) SELECT {n}, id FROM orders ORDER BY v DESC LIMIT 1 RETURNING parent",
    "INSERT INTO lines (v) VALUES ({n}) RETURNING v, id",
    "DELETE FROM orders WHERE v > 0 AND v = (SELECT max(v) FROM orders) RETURNING v",
    "SELECT * FROM orders ORDER BY v",
]
TRIGGERED = [
    "INSERT INTO sales VALUES ({n}, {id}, {n})",
    "INSERT INTO sales VALUES ({new}, {id}, {n})",
    "DELETE FROM sales WHERE id = {new}",
    *ITEMS[:6],
]
# Topic → its tables and statements. Few rows and one topic at a time make most transactions meet.
TOPICS = {
    "rows": (["items"], ITEMS),
    "deadlocks": (["items"], [ITEMS[3], ITEMS[3], LOCKS[1]]),
    "locking clauses": (["items", "parents"], LOCKS),
    "unique keys": (["users"], UNIQUE),
    "other primary keys": (["tags", "pairs"], OTHER_KEYS),
    "foreign keys": (["parents", "{child}"], FOREIGN),
    "generated ids": (["orders", "lines"], GENERATED),
    "triggers": (["items", "orders", "sales"], TRIGGERED),
}
CHOICES = {
    "id": [1, 1, 2, 2, 3],
    "two": [1, 2],
    "new": [2, 3, 4, 4],
    "bit": [0, 1],
    "name": "aABcC",
    "letter": "ab",
    "predicate": ["kind = 0", "kind = 1", "v > 15", "v < 25", "v % 2 = 0"],
    # FOR KEY SHARE is stronger than in PostgreSQL on tables that nothing refers to, so only parents get it.
    "lock": ["FOR UPDATE", "FOR UPDATE", "FOR NO KEY UPDATE", "FOR SHARE"],
    "wait": ["", "", "NOWAIT", "SKIP LOCKED"],
    "of": ["", "OF i", "OF p", "OF i, p"],
    "ignore": ["", "", "ON CONFLICT DO NOTHING"],
}


class Scenario(NamedTuple):
    name: str
    level: str
    tables: list[str]
    # The session and text of each statement. A session has one transaction, which has begun before the first step.
    steps: list[tuple[int, str]]
    # Where PostgreSQL is to act as Quorate does: pairs of a kind and the number of a move. See `differences.py`.
    adaptations: tuple[tuple[str, int], ...] = ()

    def setup(self, used_tables=ROWS):
        return [f"DELETE FROM {table}" for table in reversed(ROWS) if table in used_tables] + [
            f"INSERT INTO {table} VALUES {ROWS[table]}" for table in self.tables
        ]

    def session_setup(self, *, is_postgresql):
        """Return what each session runs after `setup`."""
        return []

    def final_queries(self):
        return [f"SELECT * FROM {table} ORDER BY 1, 2" for table in self.tables]


class Move(NamedTuple):
    """A statement, and the outcomes of all statements that have ended before the next: rows, a count or an SQLSTATE."""

    session: int
    text: str
    outcomes: dict[int, object]


def written(level, tables, *steps):
    """Return a scenario from steps that begin with their session: A, B or C. All that remain open commit."""
    pairs = [("ABC".index(step[0]), step[2:]) for step in steps]
    ends = [(one, "COMMIT") for one, text in sorted(dict(pairs).items()) if text not in ("COMMIT", "ROLLBACK")]
    return Scenario("an example", level, tables.split(), pairs + ends)


def filled(form, rng, **given):
    """Return a statement with random values for its placeholders."""
    values = {name: rng.choice(choices) for name, choices in CHOICES.items()}
    return " ".join(form.format(**given, **values).split())


def interleaved(statements, rng):
    """Return the steps for the statements of each session, with savepoints and ends."""
    programs = []
    for program in statements:
        if rng.random() < 0.25:
            start, end = sorted(rng.sample(range(len(program) + 1), 2))
            program[start:end] = ["SAVEPOINT s", *program[start:end], rng.choice(["ROLLBACK TO s"] * 3 + ["RELEASE s"])]
        programs.append([*program, "COMMIT" if rng.random() < 0.8 else "ROLLBACK"])
    order = [session for session, program in enumerate(programs) for _ in program]
    rng.shuffle(order)
    return [(session, programs[session].pop(0)) for session in order]


def generate(seed, topics=TOPICS):
    rng = random.Random(seed)
    topic = rng.choice([*topics, *(one for one in ("rows", "foreign keys") if one in topics)])
    (tables, statements), child = topics[topic], rng.choice(CHILDREN)
    numbers = iter(range(5, 100))
    programs = (
        [filled(form, rng, n=next(numbers), child=child) for form in rng.choices(statements, k=rng.randint(1, 4))]
        for _ in range(rng.choice([2, 3]))
    )
    steps = interleaved(programs, rng)
    level = rng.choice([READ_COMMITTED, *LEVELS])
    return Scenario(f"seed {seed}, {topic}", level, [table.format(child=child) for table in tables], steps)


def play(scenario, system):
    """Return the moves of a scenario, the last of which read all rows.

    The steps of a session that waits are postponed. After 40001 and 40P01 the system rolls back, and they are dropped.
    """
    system.begin(scenario)
    steps, waiting, moves = list(scenario.steps), set(), []
    while steps:
        step = next((step for step in steps if step[0] not in waiting), None)
        assert step, f"all sessions wait in {scenario.name}:\n{shown(moves)}"
        steps.remove(step)
        moves.append(Move(*step, outcomes := system.run(*step)))
        waiting = (waiting | {step[0]}) - set(outcomes)
        steps = [step for step in steps if outcomes.get(step[0]) not in (FAILURE, DEADLOCK)]
    assert not waiting, f"a session still waits in {scenario.name}:\n{shown(moves)}"
    return moves + [Move(0, text, system.run(0, text)) for text in scenario.final_queries()]


def shown(moves):
    return "\n".join(
        f"{index:3} T{move.session} {move.text}  → {move.outcomes.get(move.session, 'waits')}"
        + "".join(f"; T{other}: {outcome}" for other, outcome in move.outcomes.items() if other != move.session)
        for index, move in enumerate(moves)
    )

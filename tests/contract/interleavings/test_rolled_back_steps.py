"""After rollbacks in and of a migration, sequences and ids continue where they do in PostgreSQL."""

import random

import pytest

from quorate.sql.concurrent import branches, kept_steps, transaction
from quorate.sql.concurrent.own_sequences import OwnSequences
from tests.contract.interleavings.scenarios import LEVELS, READ_COMMITTED, Scenario, play, shown, written
from tests.contract.interleavings.test_migrations import UnpreparedPort
from tests.contract.interleavings.test_through_port import play_all
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

CREATE = "CREATE TABLE {t} (id serial PRIMARY KEY, v int CHECK (v > 0))"
INSERT = "INSERT INTO {t} (v) VALUES (1) RETURNING id"
NEXT = "SELECT nextval('{s}')"
STEPS = [
    INSERT,
    INSERT,
    NEXT,
    "SELECT nextval(pg_get_serial_sequence('{t}', 'id'))",
    "SELECT setval(pg_get_serial_sequence('{t}', 'id'), {n})",
    "SELECT setval('{s}', {n}, false)",
    "INSERT INTO marks VALUES (nextval('{s}')) RETURNING v",
    "INSERT INTO marks VALUES (-nextval('{s}'))",
]
DEFINITIONS = [
    "ALTER TABLE {t} ADD c{n} int",
    "ALTER TABLE {t} ALTER v TYPE bigint USING v + 1",
    "ALTER TABLE {t} RENAME TO {other_t}",
    "TRUNCATE {t}",
    "TRUNCATE {t} RESTART IDENTITY",
    "ALTER SEQUENCE IF EXISTS tickets_id_seq RESTART {n}",
    f"DROP TABLE {{t}}; {CREATE}",
    "ALTER SEQUENCE {s} RESTART",
    "ALTER SEQUENCE {s} MAXVALUE {n}000",
    "ALTER SEQUENCE {s} OWNED BY marks.v",
    "ALTER SEQUENCE {s} RENAME TO {other_s}",
    "DROP SEQUENCE {s}; CREATE SEQUENCE {s}",
]
LOCK_DATABASE = "CREATE OR REPLACE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql AS 'SELECT 1'"


class Steps(Scenario):
    def setup(self, used_tables=()):
        return [
            "DROP TABLE IF EXISTS tickets, passes, marks",
            "DROP SEQUENCE IF EXISTS codes, pins",
            "CREATE SEQUENCE codes",
            "CREATE TABLE marks (v int CHECK (v > 0))",
            CREATE.format(t="tickets"),
        ]

    def final_queries(self):
        return [INSERT.format(t=self.tables[0]), NEXT.format(s=self.tables[1])]


def generate(seed):
    """Return one transaction with nested savepoints. Its `tables` are the final names of the table and sequence."""
    rng = random.Random(seed)
    names = first = {"t": "tickets", "other_t": "passes", "s": "codes", "other_s": "pins"}
    savepoints = []
    texts = []
    for n in range(100, 2_100, 100):
        form = rng.choice(rng.choice([STEPS, STEPS, DEFINITIONS, ["SAVEPOINT", "ROLLBACK TO"]]))
        if form == "ROLLBACK TO" and savepoints:
            number = rng.randrange(len(savepoints))
            del savepoints[number + 1 :]
            names = savepoints[number]
            texts.append(f"ROLLBACK TO s{number}")
        elif form in ("SAVEPOINT", "ROLLBACK TO"):
            texts.append(f"SAVEPOINT s{len(savepoints)}")
            savepoints.append(names)
        else:
            texts += form.format(n=n, **names).split("; ")
            if "RENAME" in form:
                kind = form[-2]
                names = names | {kind: names[f"other_{kind}"], f"other_{kind}": names[kind]}
    end, names = rng.choice([("COMMIT", names), ("ROLLBACK", first)])
    level = rng.choice([READ_COMMITTED, *LEVELS])
    if seed % 2:  # before the first definition it takes the turn, and afterwards it stays on its branch
        texts.insert(rng.randrange(10), LOCK_DATABASE)
    return Steps(f"seed {seed}, {level}", level, [names["t"], names["s"]], [(0, text) for text in (*texts, end)])


def differences(scenarios, postgres):
    for scenario, ours in zip(scenarios, play_all(scenarios, UnpreparedPort), strict=True):
        for at, (our, their) in enumerate(zip(ours, play(scenario, postgres), strict=True)):
            if our != their:
                yield f"{scenario.name}\n{shown(ours[: at + 1])}\nPostgreSQL: {their.outcomes}"
                break


@pytest.mark.parametrize("first", search(range(0, 600, 20), quick_count=1))
def test_random_transactions_get_the_same_values(postgres, first):
    found = "\n\n".join(differences([*map(generate, range(first, first + 20))], postgres))
    assert not found, found


def example(*steps):
    return Steps(*written(READ_COMMITTED, "tickets codes", *(one.format(t="tickets", s="codes") for one in steps)))


ALTER = "A ALTER TABLE tickets ADD c int"
RENAMED = ["A ALTER TABLE tickets RENAME TO passes", f"A {INSERT.format(t='passes')}", "A ROLLBACK"]
OWN = "A ALTER SEQUENCE codes OWNED BY marks.v"
ALONE = f"A {LOCK_DATABASE}"
# Each with the function without which it fails.
EXAMPLES = [
    (kept_steps, "keep_at_end", [ALTER, f"A {INSERT}", f"B {INSERT}", "A ROLLBACK"]),
    (kept_steps, "commit_released", ["A SAVEPOINT s", OWN, f"A {NEXT}", f"B {NEXT}", "A ROLLBACK TO s"]),
    (kept_steps, "restore_own", [ALTER, "A SAVEPOINT s", f"A {INSERT}", "A ROLLBACK TO s"]),
    (kept_steps, "keep_after_error", [OWN, f"A {STEPS[-1]}"]),
    (branches, "take_over_ids", [f"B {INSERT}", "B ROLLBACK", ALTER]),
    (branches, "take_over_all_ids", [f"B {INSERT}", "B ROLLBACK", OWN, ALONE]),
    (transaction, "take_over_all_ids", [f"B {INSERT}", "B ROLLBACK", ALONE, f"A {INSERT}"]),
    (kept_steps, "commit_all", [ALONE, f"A {INSERT}", f"A {NEXT}", "A ROLLBACK"]),
    (kept_steps, "commit_all", ["A SAVEPOINT s", OWN, ALONE, f"A {INSERT}", f"A {NEXT}", "A ROLLBACK TO s"]),
    (OwnSequences, "note_rename", RENAMED),
    (OwnSequences, "note_end", ["A ALTER SEQUENCE codes RESTART 9", f"A {NEXT}", "A ROLLBACK"]),
]


def test_other_sessions_get_no_value_that_was_rolled_back(postgres):
    assert not [*differences([example(*steps) for *_, steps in EXAMPLES], postgres)]


@pytest.mark.parametrize("number", search(range(len(EXAMPLES)), quick_count=1))
def test_a_planted_bug_is_found(postgres, monkeypatch, number):
    owner, name, steps = EXAMPLES[number]
    monkeypatch.setattr(owner, name, lambda *_: None)
    assert [*differences([example(*steps)], postgres)]


def test_a_temporary_table_gives_no_id_twice(postgres):
    create = CREATE.replace("TABLE", "TEMP TABLE")
    steps = [create, "SAVEPOINT s", INSERT, "ROLLBACK TO s", INSERT, DEFINITIONS[1], INSERT, "ROLLBACK TO s", INSERT]
    scenario = example(*(f"A {one.format(t='drafts')}" for one in steps), "A ROLLBACK")
    assert not [*differences([scenario], postgres)]

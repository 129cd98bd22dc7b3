"""The search skips equivalent orders. If it skipped another one, a proof would hold for the wrong reason."""

import random

import pytest

from quorate.races.orders import Access, Move, Orders, still_asleep
from quorate.races.statements import Reading, Tables
from tests.searches import sized


def run(programs, beginning, sleepers):
    """Run programs that read, write, skip a step after reading 0, wait for one lock, and start the task."""
    left = {name: list(steps) for name, steps in programs.items() if name != "t"}
    memory, seen, line, moves = {}, dict.fromkeys(programs, ()), [], []
    while ready := tuple(name for name in left if left[name] and name not in line[1:]):
        name = beginning[len(moves)] if len(moves) < len(beginning) else min(ready, key=lambda one: one in sleepers)
        assert name in ready
        verb, cell = left[name].pop(0)
        if verb == "read":
            seen[name] += (memory.get(cell),)
            if cell not in memory and left[name][:1] == [("write", "y")]:
                del left[name][0]
        elif verb == "write":
            memory[cell] = name, seen[name]
        elif verb == "start":
            left["t"] = list(programs["t"])
        else:
            (line.append if verb == "lock" else line.remove)(name)
        moves.append(Move(name, ready, Access({cell}) if verb == "read" else Access(writes={cell})))
        if len(moves) >= len(beginning):
            sleepers = still_asleep(sleepers, moves[-1])
    return moves, repr((sorted(memory.items()), seen))


@pytest.mark.slow
def test_the_search_finds_every_outcome_that_brute_force_finds():
    run_count = all_count = 0
    for seed in range(sized(quick=25, soak=600)):
        rng = random.Random(seed)
        programs = {
            name: [(rng.choice(["read", "write"]), rng.choice("xyz")) for _ in range(2)]
            for name in rng.choice(["12t", "123"])
        }
        for name in rng.sample(sorted(programs), rng.choice([0, 2])):
            programs[name].insert(at := rng.randrange(2), ("lock", "l"))
            programs[name].insert(rng.randint(at + 2, 3), ("unlock", "l"))
        if "t" in programs:
            programs["1"].insert(rng.randrange(3), ("start", "s"))
        everything, rest = set(), [()]
        while rest:
            moves, outcome = run(programs, beginning := rest.pop(), {})
            everything.add(outcome)
            all_count += 1
            order = [move.actor for move in moves]
            rest += [
                (*order[:n], one)
                for n in range(len(beginning), len(moves))
                for one in moves[n].ready
                if one != order[n]
            ]
        found, orders = set(), Orders()
        for beginning, sleepers in orders:
            moves, outcome = run(programs, beginning, sleepers)
            orders.learn(beginning, moves)
            found.add(outcome)
            run_count += 1
        assert found == everything, programs
    assert run_count * 10 < all_count


TABLES = Tables(
    [
        ("table", "a", "CREATE TABLE a (n)"),
        ("table", "b", "CREATE TABLE b (n)"),
        ("table", "odd name", 'CREATE TABLE "odd name" (n)'),
        ("table", "child", "CREATE TABLE child (n REFERENCES a ON DELETE CASCADE)"),
        ("table", "log", "CREATE TABLE log (n)"),
        ("view", "v", "CREATE VIEW v AS SELECT n FROM a"),
        ("trigger", "b", "CREATE TRIGGER t AFTER UPDATE ON b BEGIN INSERT INTO log VALUES (1); END"),
    ]
)


@pytest.mark.parametrize(
    ("one", "other", "is_conflict"),
    [
        ("SELECT n FROM a", "SELECT n FROM a", False),
        ("SELECT n FROM a", "UPDATE b SET n = 1", False),
        ("SELECT n FROM a", "SELECT n FROM a FOR UPDATE", False),
        ("SELECT n FROM a FOR\nUPDATE", "SELECT n FROM a FOR SHARE", True),
        ("SELECT n FROM v", '/* why */ UPDATE "A" SET n = 1', True),
        ("SELECT n FROM log", "UPDATE b SET n = 1", True),
        ("SELECT n FROM child", "WITH x AS (SELECT 1) DELETE FROM a", True),
        ("INSERT INTO child VALUES (1)", "SELECT n FROM a FOR UPDATE", True),
        ('SELECT n FROM "odd name"', 'UPDATE "odd name" SET n = 1', True),
        ("SELECT n FROM later", "INSERT INTO later SELECT n FROM b", True),
        ("SELECT n FROM a", "SELECT 1; DELETE FROM a", True),
        ("SELECT pg_advisory_xact_lock(1)", "SELECT pg_advisory_xact_lock(1)", True),
    ],
)
def test_statements_conflict_also_through_views_triggers_and_keys(one, other, is_conflict):
    def access(text):
        now, later = TABLES.accesses(Reading.of(text), has_snapshot=False, has_level=True)
        now.add(later)
        return now

    assert access(one).conflicts_with(access(other)) == is_conflict

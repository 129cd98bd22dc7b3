"""The search by rows finds each outcome that some order has in a real database.

Every order runs once. A statement that would wait for a lock fails instead, so a wait is part of the outcome.
The search then chooses among the recorded runs. `test_whole_races.py` does the same with waits, through `race`.
"""

import pytest

from quorate.races import row_sets, statements
from quorate.races.bounds import RaceSearch
from quorate.races.id_flow import IdFlow
from quorate.races.interleaving import Event
from quorate.races.orders import Access, Move, still_asleep
from quorate.races.points import Point
from quorate.races.row_use import RowUse
from quorate.races.shapes import TableShape
from quorate.races.statements import Reading, Tables
from quorate.sqlbase.core import POSTGRESQL
from tests.contract.reduction.programs import CONTENT, FIXTURES, Request, generate, perform
from tests.searches import sized

pytestmark = [pytest.mark.slow, pytest.mark.real]


class AllOrders:
    def __init__(self, database, program):
        self.database = database
        self.program = program
        # By the beginnings of orders: who can go on, the answer to the last step, and the outcome of a whole order.
        self.ready = {}
        self.answers = {}
        self.outcomes = {}
        for connection in database.connections.values():
            connection.execute("SET lock_timeout = '5ms'")
        beginnings = [()]
        for beginning in beginnings:
            order = self.record(beginning)
            for at in range(len(beginning), len(order)):
                beginnings += [(*order[:at], other) for other in self.ready[order[:at]] if other != order[at]]

    def record(self, beginning):
        connections = self.database.connections
        for text in ["BEGIN", "SET LOCAL lock_timeout = 0", *FIXTURES, "COMMIT"]:
            connections["1"].execute(text)
        running = {name: perform(connections[name], request) for name, request in self.program.items()}
        seen = {name: [] for name in running}
        order = ()
        while running:
            self.ready[order] = tuple(running)
            name = beginning[len(order)] if len(order) < len(beginning) else min(running)
            order += (name,)
            answer = next(running[name])
            self.answers.setdefault(order, answer)
            seen[name].append(answer)
            request = self.program[name]
            if len(seen[name]) == len(request.steps) or (answer.has_failed and request.level):
                del running[name]
        results = [[answer.seen for answer in answers] for answers in seen.values()]
        self.outcomes[order] = repr((results, connections["1"].execute(CONTENT).fetchall()))
        return order

    def replay(self, beginning, sleepers):
        tables = Tables(self.database.entries, self.database.rows)
        endings = {name: Access() for name in self.program}
        last_ids = dict.fromkeys(self.program, 1)
        order = ()
        moves = []
        events = []
        while ready := self.ready.get(order):
            name = min(ready, key=lambda one: (one in sleepers, (one,) != order[-1:]))
            if len(order) < len(beginning):
                name = beginning[len(order)]
            request = self.program[name]
            step = request.steps[order.count(name)]
            text = step.replace("LAST", str(last_ids[name]))
            order += (name,)
            answer = self.answers[order]
            reading = Reading.of(text, (), POSTGRESQL)
            options = {"has_snapshot": request.level not in ("", "read committed"), "has_level": True}
            tables.accesses(reading, **options)
            if reading.verb == "insert" and answer.rows:
                last_ids[name] = answer.rows[0][0]
                tables.learn_ids(reading, answer.rows)
            now, later = tables.accesses(reading, **options)
            endings[name].add(later)
            point = Point("statement", step, now, bound_text=text)
            point.own_access.add(now)
            events.append(Event(name, point))
            if not request.level or answer.has_failed or text == "COMMIT":
                now.add(endings[name])
                endings[name] = Access()
            moves.append(Move(name, ready, now))
            if len(order) >= len(beginning):
                sleepers = still_asleep(sleepers, moves[-1])
        return order, moves, events

    def searched(self, switch_count_max=None):
        search = RaceSearch(switch_count_max)
        for beginning, sleepers in search:
            order, moves, events = self.replay(beginning, sleepers)
            flow = IdFlow()
            steady = [point for _, point, _ in events if "LAST" not in point.text]
            flow.learn(steady, steady)
            search.learn(beginning, moves, flow.compared(events))
            yield order

    def switch_count(self, order):
        return sum(order[at] != order[at - 1] in self.ready[order[:at]] for at in range(1, len(order)))

    def missed(self, limit=None):
        found = {self.outcomes[order] for order in self.searched(limit)}
        wanted = [order for order in self.outcomes if limit is None or self.switch_count(order) <= limit]
        return {order: self.outcomes[order] for order in wanted if self.outcomes[order] not in found}


def test_generated_programs_lose_no_outcome(database):
    run_count = order_count = 0
    for seed in range(sized(quick=3, soak=60)):
        orders = AllOrders(database, generate(seed))
        for limit in (None, 1, 2):
            assert not orders.missed(limit), (seed, limit, orders.program)
        run_count += len(list(orders.searched()))
        order_count += len(orders.outcomes)
    assert run_count * 1.5 < order_count


def without(attribute, real=TableShape.of):
    def shape_of(text):
        shape = real(text)
        getattr(shape, attribute).clear()
        return shape

    return TableShape, "of", shape_of


def skipping(skipped, real=Tables._read):
    def read(tables, kind, table, text):
        real(tables, kind, table, "" if kind == skipped else text)

    return Tables, "_read", read


def no_phantoms(wanted, row, real=row_sets.RowFilter.matches):
    return not row.drawn and real(wanted, row)


def no_cascades(*args, real=RowUse._change_one_table):
    return list(real(*args))[:0]


def no_snapshots(tables, reading, real=Tables.accesses, **_):
    return real(tables, reading, has_snapshot=False, has_level=True)


def no_memory(known, values, real=row_sets.KnownRows.find):
    return [(row_sets.RowImage(), row) for _, row in real(known, values)]


READ = "SELECT n FROM shelf WHERE id = 1"
WRITE = "UPDATE shelf SET n = 5 WHERE id = 1"
ADD = "INSERT INTO shelf (code, n) VALUES ('{}', 5)"
FIVES = "SELECT code FROM shelf WHERE n = 5 ORDER BY id"
DELETE = "DELETE FROM shelf WHERE id = 1"
PLANTED = {
    "phantom": ((row_sets.RowFilter, "matches", no_phantoms), [FIVES], [ADD.format("c")]),
    "unique key": (without("unique_keys"), *([f"INSERT INTO seat (id, n) VALUES (3, {n})"] for n in (1, 2))),
    "partial index": (skipping("index"), *([f"UPDATE seat SET is_taken = true WHERE id = {n}"] for n in (1, 2))),
    "expression": (skipping("index"), *([f"INSERT INTO member VALUES ('{name}')"] for name in "aA")),
    "foreign key": (without("parent_keys"), [DELETE], ["INSERT INTO loan VALUES ('a', 'x')"]),
    "cascade": ((RowUse, "_change_one_table", no_cascades), [DELETE], ["SELECT item FROM label WHERE tag = 'x'"]),
    "trigger": (skipping("trigger"), [READ], ["INSERT INTO sale VALUES (1)"]),
    "view": (skipping("view"), [WRITE], ["SELECT code FROM stock WHERE id = 5"]),
    "sequence": ((statements, "_SEQUENCE_CALLS", ()), *[["SELECT nextval('numbers')"]] * 2),
    "order of ids": ((IdFlow, "compared", lambda *_: set()), [ADD.format("c"), FIVES], [ADD.format("d")]),
    "changed value": (
        (row_sets.KnownRows, "find", no_memory),
        [WRITE, "UPDATE shelf SET code = 'c' WHERE id = 1"],
        [FIVES],
    ),
    "snapshot": ((Tables, "accesses", no_snapshots), ["SELECT name FROM member", READ], [WRITE]),
}


def test_planted_bugs_lose_outcomes(database, monkeypatch):
    for name, (bug, one, other) in PLANTED.items():
        level = "repeatable read" if name == "snapshot" else ""
        orders = AllOrders(database, {"1": Request(one, level), "2": Request(other)})
        assert not orders.missed(), name
        with monkeypatch.context() as patch:
            patch.setattr(*bug)
            assert orders.missed(), name

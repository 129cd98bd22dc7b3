"""The soak of the demo's shop, and its judgements, each with planted violations."""

import contextlib
import copy
import time
from types import SimpleNamespace

import psycopg
import pytest

from benchmarks.shop_soak import verdict, waits
from benchmarks.shop_soak.faults import FAULTS
from benchmarks.shop_soak.levels import levels
from benchmarks.shop_soak.run import _Run, soak
from benchmarks.shop_soak.samples import POSTGRESQL, Sample, Usage, stolen_spans
from benchmarks.shop_soak.site import READ_TASK_TIMES, TIME_TASKS
from benchmarks.shop_soak.verdict import Accounts, Incident
from benchmarks.shop_soak.waits import Wait
from quorate.kernel import SECOND
from quorate.lab.demo.books import Books, OrderRow
from quorate.lab.demo.postgres import shop_postgres
from quorate.lab.demo.terms import BUYERS, OPENING_CENTS, OPENING_STOCK, PRICES_CENTS
from quorate.lab.load import Call, Recorder
from tests.waiting import wait_until

INCIDENTS = [
    Incident("switchover", 100, 130, 1, preparation_s=6),
    Incident("server-crashes", 200, 240, 1),
    Incident("primary-loses-power", 300, 305, 1),
]
LISTING = """backup 21 of 2026-05-01T12:20:04.113520Z: 48,114,806 bytes, 4,806 of them new, with PostgreSQL 18
  log: any time up to 2026-05-01T12:25:04.113520Z
last successful restore test: 2026-05-01T12:21:00.000000Z
"""


def healthy_samples():
    """Return two hours in which a cache fills, the data grows, faults delay orders, and a process is replaced."""
    samples = []
    for number in range(240):
        heap_bytes = min(50 + number, 100) * 1_000_000
        processes = {pid: Usage("web", heap_bytes, 20, 4, 0) for pid in (1, 2 + number // 60)}
        sample = Sample(30 * number, 60 * number, processes, {"node-1": 120_000 * number}, 20, 50, 80)
        if number % 7 == 0:
            sample.median_ms = 100 * number
        if number % 50 == 0:
            sample.median_ms = sample.cpu_ms_per_order = None
        samples.append(sample)
    return samples


def grown(samples):
    return [level.name for level in levels(samples) if level.late > level.limit]


def test_caches_data_and_faults_are_not_growth():
    assert grown(healthy_samples()) == []


@pytest.mark.parametrize(("steps", "expected"), [([130], []), ([130, 170], ["node-1, process 9: MB of memory"])])
def test_the_memory_of_a_node_may_rise_for_one_snapshot_but_not_for_each(steps, expected):
    samples = healthy_samples()
    for number, sample in enumerate(samples):
        heap_bytes = sum(25_000_000 for step in steps if step <= number)
        sample.processes[9] = Usage("node-1", heap_bytes, 20, 4, 0)
    assert grown(samples) == expected


@pytest.mark.parametrize(("session_count", "expected"), [(30, []), (25, ["all nodes: open files"])])
def test_sessions_that_pass_a_second_port_are_not_growth_but_sockets_without_a_session_are(session_count, expected):
    samples = healthy_samples()
    for sample in samples[:150]:
        sample.processes[9] = Usage("node-1", 0, 15, 1, 0)
    for sample in samples[150:]:
        sample.processes[9] = Usage("node-1", 0, 75, 1, 0, session_count)
    assert grown(samples) == expected


def test_a_slow_growth_of_each_quantity_is_found():
    samples = healthy_samples()
    for number, sample in enumerate(samples):
        fault_count = number * 32 // 240
        sample.processes[1].heap_bytes += 2_000 * sample.order_count
        sample.processes[1].file_count += fault_count
        sample.processes[1].thread_count += fault_count
        sample.processes[9] = Usage("node-1", 0, fault_count, 0, 0)
        sample.processes.update({100 + pid: Usage("orphan", 0, 0, 0, 0) for pid in range(fault_count // 8)})
        sample.median_ms = sample.cpu_ms_per_order = 20 + sample.order_count / 200
        sample.disk_bytes["node-1"] += 20_000 * sample.order_count
        sample.processes.update({1_000 + pid: Usage(POSTGRESQL, 0, 0, 0, 0) for pid in range(number // 10)})
        sample.processes[2_000 + number] = Usage(POSTGRESQL, 5_000 * sample.order_count, 0, 0, 0)
        sample.wal_bytes = {"node-1": 0, "node-2": 2**24 * (fault_count // 4)}
    assert grown(samples) == [
        "web, process 1: MB of memory",
        "web, process 1: open files",
        "web, process 1: threads",
        "all nodes: open files",
        "processes",
        "PostgreSQL: connections and other processes",
        "PostgreSQL: MB of memory",
        "PostgreSQL: MB of WAL on the fullest node",
        "ms until an order is answered",
        "ms of processor time for an order",
        "node-1: MB on disk",
    ]


def test_the_times_in_which_the_host_takes_the_processors_are_named():
    samples = [Sample(at_s, 0, {}, {}, stolen_s=stolen_s) for at_s, stolen_s in [(0, 900), (30, 902), (60, 923)]]
    assert list(stolen_spans(samples)) == ["the host has taken 70% of the processors from 30 to 60 s"]


def request(began_s, ended_s, outcome="info"):
    times = {"invoke_ns": began_s * SECOND, "complete_ns": ended_s * SECOND}
    return Call(index=0, process=0, worker=0, f="order", key="tea", value=None, outcome=outcome, **times)


@pytest.mark.parametrize(
    ("calls", "expected"),
    [
        ([request(50, 51, "ok"), request(100, 150, "ok")], None),
        ([request(199, 201), request(209, 230, "fail"), request(304, 306)], None),
        ([request(201, 202)] * 8 + [request(301, 302)] * 8, None),
        ([request(201, 202)] * 9, "9 requests failed in server-crashes at 200 s, and its bound is 8"),
        ([request(101, 102, "fail")], "1 requests failed in switchover at 100 s, and its bound is 0"),
        ([request(198, 199)], "1 requests failed outside the window of a fault, the first at 198 s"),
        ([request(211, 212)], "1 requests failed outside the window of a fault, the first at 211 s"),
        ([request(306, 307)], "1 requests failed outside the window of a fault, the first at 306 s"),
        ([request(400, 0, "open")], "1 requests failed outside the window of a fault, the first at 400 s"),
    ],
)
def test_requests_may_fail_only_in_the_window_of_a_fault_and_within_its_bound(calls, expected):
    bounds = {name: fault.bounds for name, fault in FAULTS.items()}
    assert list(verdict.failed_requests(calls, INCIDENTS, bounds)) == ([expected] if expected else [])


PROMPT = [Wait(second, second + 0.1) for second in range(40)]


def beyond_bounds(requests, tasks):
    bounds = {name: fault.bounds for name, fault in FAULTS.items()}
    figures = waits.figures(requests, tasks, INCIDENTS, bounds)
    return [(figure.name, figure.bound_s) for figure in figures if figure.seen_s > figure.bound_s]


@pytest.mark.parametrize(
    ("requests", "tasks", "expected"),
    [
        ([Wait(50, 54.5), Wait(101, 108), Wait(201, 213)], [Wait(50, 56.5), Wait(101, 130), Wait(201, 235)], None),
        ([Wait(88, 95), Wait(139, 146)], [Wait(139, 160)], None),
        ([Wait(50, 55)], [], ("longest request outside the faults", 4.75)),
        ([Wait(141, 146)], [], ("longest request outside the faults", 4.75)),
        ([Wait(50, 51)] * 5, [], ("nine of ten requests outside the faults", 0.8)),
        ([Wait(101, 109)], [], ("longest request in switchover", 7.25)),
        ([Wait(301, 310)], [], ("longest request in primary-loses-power", 8.75)),
        ([], [Wait(50, 57)], ("longest task outside the faults", 6.75)),
        ([], [Wait(50, 53)] * 5, ("nine of ten tasks outside the faults", 2)),
        ([], [Wait(101, 131)], ("longest task in switchover", 29.25)),
        ([], [Wait(50, 400)], ("longest task in server-crashes", 34.75)),
    ],
)
def test_requests_and_tasks_may_wait_only_within_their_bounds(requests, tasks, expected):
    assert beyond_bounds(PROMPT + requests, PROMPT + tasks) == ([expected] if expected else [])


def test_a_run_without_a_request_or_a_task_outside_its_faults_has_not_met_their_bounds():
    assert [name for name, _bound_s in beyond_bounds([Wait(101, 102)], [])] == [
        "nine of ten requests outside the faults",
        "longest request outside the faults",
        "nine of ten tasks outside the faults",
        "longest task outside the faults",
    ]


@pytest.mark.parametrize(
    ("order_s", "task_s", "expected"),
    [
        (0, {"receipt": 1, "shipment": 1, "invoice": 1}, []),
        (30, {"receipt": 1, "shipment": 1, "invoice": 1}, ["nine of ten requests", "longest request"]),
        (0, {"receipt": 1, "shipment": 30, "invoice": 1}, ["nine of ten tasks", "longest task"]),
        (0, {"receipt": 1, "shipment": 1}, ["nine of ten tasks", "longest task"]),
    ],
)
def test_a_slow_shop_with_right_books_is_invalid(tmp_path, order_s, task_s, expected):
    now_ns = 0
    recorder, (_operations, accounts) = Recorder(lambda: now_ns), one_order()
    call = recorder.invoke(process=0, worker=0, f="order", key="tea", value=(7, 1))
    now_ns = order_s * SECOND
    recorder.ok(call, OPENING_STOCK - 1)
    accounts.task_times = [(kind, 7, time.time() + wait_s) for kind, wait_s in task_s.items()]

    class OnlyTheBooks(_Run):
        _inject_faults = _wait_for_expiry = _lose_cluster = _check_restore = lambda *_arguments: None

    site = SimpleNamespace(running=contextlib.nullcontext, load=contextlib.nullcontext, final_accounts=lambda: accounts)
    site.buyers = SimpleNamespace(recorder=recorder)

    *problems, last = OnlyTheBooks(site, tmp_path, tmp_path, print, 60).judge()

    assert [problem.partition(" outside the faults: ")[0] for problem in problems] == expected
    assert last.startswith("these faults never happened")


@pytest.mark.real
@pytest.mark.slow
def test_only_a_task_that_commits_leaves_its_time(tmp_path):
    with shop_postgres(tmp_path / "data", tmp_path / "log") as server:
        server.start()
        url = f"host={server.host} user=shop dbname=shop"
        wait_until(lambda: psycopg.pq.PGconn.ping(url.encode()) == psycopg.pq.Ping.OK, "the server")
        with psycopg.connect(url, autocommit=True) as sql:
            sql.execute("CREATE TABLE shop_order AS SELECT 1 AS id, 7 AS number, 0 AS shipment_count")
            sql.execute("CREATE TABLE shop_receipt (order_id integer); CREATE TABLE invoices_invoice (number integer)")
            for _start in ("of the shop", "of the restored shop"):
                sql.execute(TIME_TASKS)
            began_s = time.time()
            sql.execute("BEGIN; INSERT INTO shop_receipt VALUES (1); ROLLBACK")
            sql.execute("INSERT INTO invoices_invoice VALUES (7)")
            sql.execute("INSERT INTO shop_receipt VALUES (1)")
            sql.execute("UPDATE shop_order SET shipment_count = 1")
            rows = sql.execute(READ_TASK_TIMES).fetchall()

    assert [row[:2] for row in rows] == [("invoice", 7), ("receipt", 7), ("shipment", 7)]
    assert all(began_s <= time_s <= time.time() for _kind, _number, time_s in rows)


def test_a_kind_of_fault_that_never_happened_is_named():
    incidents = [Incident(name, 0, 1, 0) for name in FAULTS]
    assert list(verdict.missing_faults(incidents, FAULTS)) == []
    assert list(verdict.missing_faults(incidents[:-1] * 2, FAULTS)) == ["these faults never happened: all-lose-power"]


def one_order():
    """Return the operations and the right accounts of a shop that has sold one tea, under the number 7."""
    recorder, cents = Recorder(), PRICES_CENTS["tea"]
    recorder.ok(recorder.invoke(process=0, worker=0, f="order", key="tea", value=(7, 1)), OPENING_STOCK - 1)
    books = Books(
        unfinished_count=0,
        stock=dict.fromkeys(PRICES_CENTS, OPENING_STOCK) | {"tea": OPENING_STOCK - 1},
        cents=OPENING_CENTS | {"tea": cents, BUYERS[0]: OPENING_CENTS[BUYERS[0]] - cents},
        orders=[OrderRow(7, BUYERS[0], "tea", 1, OPENING_STOCK - 1, receipt_count=1, shipment_count=1)],
    )
    return recorder.history().operations, Accounts(books, [7], celery_done_count=1, dead_letter_count=0, task_times=[])


@pytest.mark.parametrize(
    ("plant", "expected", "field"),
    [
        (lambda accounts: accounts.invoices.clear(), "1 orders have no invoice", "invoices"),
        (lambda accounts: accounts.invoices.append(7), "1 orders have several invoices", "invoices"),
        (lambda accounts: accounts.invoices.append(8), "1 invoices have no order", "invoices"),
        (lambda accounts: setattr(accounts, "celery_done_count", 0), "no task of Celery", "celery_done_count"),
        (lambda accounts: setattr(accounts, "dead_letter_count", 2), "2 dead letters", "dead_letter_count"),
        (lambda accounts: accounts.books.stock.update(tea=0), "the books is invalid", "books"),
        (lambda accounts: setattr(accounts.books, "unfinished_count", 1), "the books is unknown", "books"),
    ],
)
def test_a_planted_error_shows_in_the_accounts_and_in_the_comparison_with_a_restore(plant, expected, field):
    operations, right = one_order()
    wrong = copy.deepcopy(right)
    assert [*verdict.wrong_accounts(operations, wrong), *verdict.wrong_restore(right, wrong)] == []

    plant(wrong)

    [problem] = verdict.wrong_accounts(operations, wrong)
    assert expected in problem
    assert list(verdict.wrong_restore(right, wrong)) == [f"the restored shop differs in `{field}`"]


@pytest.mark.parametrize(
    ("listing", "expected"),
    [
        (LISTING, []),
        (LISTING.replace("backup 21", "backup 1"), ["no backup has expired"]),
        (LISTING.replace("test: 2026-05-01T12:21:00.000000Z", "test: never"), ["no restore test has passed"]),
        (f"{LISTING}  gap: no log from A to B\n", ["the backups have a gap: no log from A to B"]),
        ("", ["no backup has expired", "no restore test has passed"]),
    ],
)
def test_backups_must_expire_be_tested_and_have_no_gap(listing, expected):
    assert list(verdict.wrong_backups(listing)) == expected


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.long
def test_a_short_soak_ends_with_right_books_and_an_equal_restore(tmp_path):
    """The bounds on failed requests and on waits need a quiet machine, so the verdict is not checked."""
    lines = []

    soak(tmp_path, lines.append, length_s=180, orders_per_s=2)

    books = [line.partition(":")[0] for line in lines if line.startswith("The books are")]
    assert books == ["The books are right"] * 3, lines
    assert "The restored shop has the same books. It takes new orders." in lines
    assert not [line for line in lines if line.startswith("| longest task in") and "| inf |" in line]

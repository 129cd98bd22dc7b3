"""The parts of what is slow that need no server."""

import random

import msgspec
import pytest

from quorate.kernel.errors import Refused
from quorate.postgresql.activity import server_log
from quorate.postgresql.activity.facts import Statement, Table
from quorate.postgresql.activity.index_hints import ScannedTable, missing_indexes
from quorate.postgresql.activity.last_hour import HOUR_S, Items, LastHour, Sample
from quorate.postgresql.activity.redaction import HIDDEN, without_secrets
from quorate.postgresql.activity.statements import STATEMENT_COUNT_MAX, Label, Reading, Totals, Work, work_between
from quorate.postgresql.settings import why_refused
from quorate.postgresql.statement_library import TRACKING, without_library


def work(call_count):
    return Work(call_count, 2.0 * call_count, call_count, 10 * call_count)


def reading(**call_counts):
    return Reading(
        costliest={key: work(count) for key, count in call_counts.items()},
        labels={key: Label("shop", "app", key) for key in call_counts},
        total_ms=2.0 * sum(call_counts.values()),
    )


def calls(last_hour):
    return {statement.text: statement.call_count for statement in last_hour.statements().statements}


def sent(items):
    return msgspec.msgpack.decode(msgspec.msgpack.encode(items), type=Items)


# -- statements --------


def test_an_entry_that_is_new_evicted_or_reset_counts_from_zero():
    former = Totals("monday", 0, {"idle": work(5), "busy": work(5), "evicted": work(5), "gone": work(5)})
    entries = {"idle": work(5), "busy": work(8), "evicted": work(2), "new": work(1)}

    assert work_between(former, Totals("monday", 1, entries)) == {"busy": work(3), "evicted": work(2), "new": work(1)}
    assert work_between(former, Totals("tuesday", 0, entries)) == entries


def test_work_is_forgotten_after_an_hour():
    last_hour = LastHour()
    for number, at_s in enumerate((0, 10, 1_800)):
        last_hour.add_reading(reading(old=1) if at_s < 60 else reading(new=4), at_s, number)
    assert calls(last_hour) == {"new": 4, "old": 2}

    last_hour.merge(Items(), HOUR_S + 1)

    assert (calls(last_hour), last_hour.statements().total_ms) == ({"new": 4}, 8)


def test_a_statement_has_one_row_across_a_major_upgrade_and_the_pages_of_its_last_minute():
    last_hour, label = LastHour(), Label("shop", "app", "SELECT $1")
    last_hour.add_reading(Reading(costliest={"15": Work(1, 9.0, 1, 900)}, labels={"15": label}), 0, 1)
    last_hour.add_reading(Reading(costliest={"18": Work(2, 1.0, 2, 6)}, labels={"18": label}), 60, 2)

    [statement] = last_hour.statements().statements

    assert (statement.call_count, statement.page_count, statement.recent_pages_per_call) == (3, 906, 3)


@pytest.mark.parametrize("seed", range(5))
def test_nodes_agree_after_lost_and_repeated_messages_a_failover_and_a_restart(seed):
    """Their clocks have different origins."""
    rng, nodes, origins_s, messages = random.Random(seed), [LastHour() for _ in range(3)], (0, 5e6, -7e3), []
    for step in range(40):
        primary = step // 20
        messages.append(nodes[primary].add_reading(reading(order=1), origins_s[primary] + 10 * step, step))
        for node, origin_s in zip(nodes, origins_s, strict=True):
            for _ in range(rng.randrange(3)):
                node.merge(sent(rng.choice(messages[-3:])), origin_s + 10 * step)
    nodes[2] = LastHour()

    for to, source in ((0, 1), (1, 0), (2, 1), (2, 0)):
        nodes[to].merge(sent(nodes[source].all_items(origins_s[source] + 400)), origins_s[to] + 400)

    assert [calls(node) for node in nodes] == [{"order": 40}] * 3


@pytest.mark.slow
def test_memory_is_bounded_if_every_statement_is_new():
    last_hour = LastHour()
    for step in range(80):
        rare = {f"{step}-{number}": 1 for number in range(STATEMENT_COUNT_MAX - 1)}
        last_hour.add_reading(reading(usual=50, **rare), 50.0 * step, step)
        last_hour.check_invariants()

    assert len(last_hour.all_items(4_000).minutes) <= 61
    assert last_hour.statements().statements[0].text == "usual"


# -- samples --------


def test_a_failover_is_marked_once_although_the_old_primary_goes_on():
    last_hour = LastHour()
    for number, (node, epoch) in enumerate(((1, 3), (2, 0), (2, 4), (1, 3), (2, 4), (2, 6))):
        sample = Sample(id=number, at_s=0, node=node, epoch=epoch, free_bytes=number, lag_bytes={3: 7} if epoch else {})
        last_hour.merge(Items(samples=[sample, sample]), number)

    history = last_hour.history(10, 1_010)

    assert [msgspec.structs.astuple(failover) for failover in history.failovers] == [(1_002, 2, 1), (1_005, 2, 2)]
    assert history.free_bytes[0].points == [(1_000, 0), (1_003, 3)]
    assert [(series.node, len(series.points)) for series in history.lag_bytes] == [(3, 5)]
    assert history.transactions_per_s == []


# -- hints --------


def hints(text, *, indexes=(("id",),), in_expressions=(), pages=500, rows=1):
    counts = dict.fromkeys(("size_bytes", "index_bytes", "dead_row_count", "scan_count", "scanned_row_count"), 1)
    table = Table(database="shop", name="public.orders", row_count=50_000, vacuumed_s_ago=None, **counts)
    columns = {name: name for name in ("id", "buyer_id", "number", "placed_at", "state")}
    scanned = ScannedTable(
        table=table,
        page_count=500,
        is_scanned=True,
        names=["orders"],
        columns=columns,
        indexes=[*map(list, indexes)],
        in_expressions=[*in_expressions],
    )
    costs = {"call_count": 1, "total_ms": 9.0, "row_count": rows, "page_count": pages, "recent_pages_per_call": pages}
    statement = Statement(database="shop", user="app", text=text, **costs)
    return [hint.columns for hint in missing_indexes([scanned], [statement, statement])]


@pytest.mark.parametrize(
    ("text", "columns"),
    [
        ('SELECT "orders"."state" FROM "orders" WHERE "orders"."number" = $1 ORDER BY "orders"."id"', ["number"]),
        ("select * from public.ORDERS o where o.placed_at>=$1 and O.state in ($2, $3)", ["state", "placed_at"]),
        ("UPDATE orders SET state = $1 WHERE $2 = number RETURNING id", ["number"]),
        ("SELECT count(*) FROM orders WHERE buyer_id = ANY($1) /* where state = 1 */", ["buyer_id"]),
        ("SELECT FROM buyers b JOIN orders AS o ON b.id = o.buyer_id WHERE b.state = $1", ["buyer_id"]),
        ("SELECT FROM buyers b JOIN orders o ON b.id = o.buyer_id WHERE o.state = $1", ["state"]),
        ("SELECT sum(number) FROM orders WHERE placed_at > $1", None),
        ('SELECT FROM "orders" WHERE UPPER("orders"."state"::text) = UPPER($1)', ["upper(state)"]),
        ("SELECT FROM orders WHERE (lower(state) = $1 AND number = $2)", ["lower(state)", "number"]),
        ("SELECT FROM orders WHERE md5(state) = $1 OR state LIKE $2 OR number <> $3", None),
        ("SELECT FROM orders WHERE id = $1", None),
        ("SELECT FROM invoices WHERE number = $1", None),
        ("SELECT FROM orders WHERE number", None),
    ],
)
def test_a_hint_has_the_columns_that_a_statement_compares(text, columns):
    assert hints(text) == ([columns] if columns else [])


def test_a_statement_that_reads_little_returns_much_or_can_use_an_index_gets_no_hint():
    text = "SELECT FROM orders WHERE buyer_id = $1 AND number = $2"

    assert hints(text, pages=4) == hints(text, rows=20_000) == hints(text, indexes=[("number", "buyer_id")]) == []
    assert hints(text, indexes=[("buyer_id", "state", "number")]) == [["number"]]
    assert hints("SELECT FROM orders WHERE upper(state) = $1", in_expressions=["state"]) == []


def test_any_beginning_of_a_statement_can_be_read():
    text = 'SELECT \'a\' FROM s."orders" AS o JOIN b ON o . id = b.id /* c */ WHERE o.number = b."x" -- end'

    assert {len(hints(text[:length])) for length in range(len(text))} == {0, 1}


# -- passwords --------


@pytest.mark.parametrize(
    "text",
    [
        "ALTER ROLE eve ENCRYPTED PASSWORD 'hunter2'",
        "BEGIN; create user eve password\n\tE'hunter2",
        "ALTER ROLE eve PASSWORD $x$hunter2$x$",
        "ALTER ROLE eve PASSWORD /* new */ 'hunter2'",
        "DO $$ BEGIN EXECUTE 'ALTER ROLE eve PASSWORD ''hunter2'''; END $$",
        "CREATE USER MAPPING FOR eve SERVER s OPTIONS (user 'eve', \"password\" 'hunter2')",
        "CREATE SUBSCRIPTION s CONNECTION 'password = hunter2' PUBLICATION p",
        "SELECT dblink('host=db password=hunter2', 'SELECT 1')",
        "SELECT dblink('postgresql://eve:hunter2@db', 'SELECT 1')",
        "ALTER SERVER s OPTIONS (SET secret_access_key 'hunter2')",
        'UPDATE "auth_user" SET "password" = \'hunter2\'',
    ],
)
def test_a_password_is_hidden(text):
    shown = without_secrets(text)

    assert "hunter2" not in shown
    assert shown.endswith(HIDDEN)
    assert text.startswith(shown.removesuffix(HIDDEN))


@pytest.mark.parametrize(
    "text",
    [
        'SELECT "auth_user"."password", "auth_user"."email" FROM "auth_user" WHERE "email" = $1',
        "UPDATE users SET password=$1, secret = $2 WHERE site = 'https://example.org:8080/a b'",
        'FATAL:  password authentication failed for user "eve"',
    ],
)
def test_a_text_without_a_password_stays_whole(text):
    assert without_secrets(text) == text


# -- the library --------


def test_a_recovery_does_not_need_the_library():
    listed = 'citus, "$libdir/pg_stat_statements.so","a,b"'

    assert without_library({"shared_preload_libraries": listed, "jit": "a"}) == {
        "shared_preload_libraries": 'citus,"a,b"',
        "jit": "a",
    }
    assert (why_refused(TRACKING, "off"), why_refused(TRACKING, "yes")) == ("", "must be on or off, got 'yes'")


# -- the log --------


def append(log, *numbers):
    with log.open("a") as file:
        file.writelines(f"line {number}\n" for number in numbers)


def rotate(log):
    log.with_suffix(".log.1").write_bytes(log.read_bytes())
    log.write_bytes(b"")


@pytest.mark.real
def test_a_reader_that_follows_the_log_gets_each_line_once_across_rotations(tmp_path, monkeypatch):
    def read_on():
        nonlocal cursor
        while True:
            lines, cursor = server_log.lines_after(log, cursor)
            if not lines:
                return
            seen.extend(lines)

    monkeypatch.setattr(server_log, "PART_BYTES_MAX", 30)
    log, rng = tmp_path / "postgresql.log", random.Random(1)
    seen, cursor = server_log.last_lines(log, 10)
    for first in range(0, 200, 10):
        append(log, *range(first, first + 5))
        if rng.random() < 0.5:
            read_on()
        if rng.random() < 0.7:
            rotate(log)
        if rng.random() < 0.5:
            read_on()
        append(log, *range(first + 5, first + 10))
        read_on()

    assert seen == [f"line {number}" for number in range(200)]


@pytest.mark.real
def test_the_last_lines_reach_into_the_older_file_and_are_whole(tmp_path):
    log = tmp_path / "postgresql.log"
    append(log, 1, 2, 3)
    rotate(log)
    log.write_bytes(b"caf\xe9\nhalf a li")

    assert server_log.last_lines(log, 3)[0] == ["line 2", "line 3", "caf\ufffd"]
    assert server_log.last_lines(log, 0)[0] == []
    with pytest.raises(Refused, match="cursor"):
        server_log.lines_after(log, "../x")


@pytest.mark.real
@pytest.mark.parametrize("later", [[], ["later"]])
def test_a_very_long_line_is_cut_and_hides_no_other(tmp_path, later):
    log = tmp_path / "postgresql.log"
    log.write_text("\n".join(["ERROR: too long", "STATEMENT: " + "x" * 3_000_000, *later]) + "\n")

    first, long, *rest = server_log.last_lines(log, 10)[0]

    assert (first, rest) == ("ERROR: too long", later)
    assert long == "STATEMENT: " + "x" * 65_525 + " [2934476 more bytes]"


@pytest.mark.real
def test_the_last_line_of_a_message_is_hidden_if_a_password_begins_before_it(tmp_path):
    (log := tmp_path / "postgresql.log").write_text("STATEMENT: ALTER ROLE ann PASSWORD\n\t'sesame'\n")

    assert "sesame" not in server_log.last_lines(log, 1)[0][0]

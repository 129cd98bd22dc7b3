"""A proof puts back what it has changed in PostgreSQL, and only that, without a superuser."""

import contextlib
import os
import random
import signal
import subprocess
import sys
import time
from functools import partial

import psycopg
import pytest

from quorate.kernel.errors import UsageError
from quorate.races import race
from quorate.races.forks import NoVerdict
from quorate.races.real.footprints import Footprint
from quorate.races.real.kept_rows import Control, KeptRows
from tests.contract.races.test_drivers import ADD, READ, expect, run
from tests.searches import search, sized

pytestmark = [pytest.mark.real, pytest.mark.slow]

SCHEMA = r"""
CREATE SCHEMA "Other";
CREATE TABLE "Other"."Log" (n bigserial, t text);
CREATE TABLE team (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, gone int, rank int UNIQUE, boss int,
    twice int GENERATED ALWAYS AS (rank * 2) STORED);
ALTER TABLE team DROP gone;
CREATE TABLE member (id serial PRIMARY KEY, team int REFERENCES team ON DELETE CASCADE,
    friend int REFERENCES member ON DELETE SET NULL, data json DEFAULT '{"a":  "%s\\"}', blob bytea DEFAULT '\x0027',
    ratio float8 DEFAULT random(), at timestamptz DEFAULT 'infinity', tags text[] DEFAULT '{"é''",NULL}');
ALTER TABLE team ADD FOREIGN KEY (boss) REFERENCES member DEFERRABLE INITIALLY DEFERRED;
CREATE TABLE badge (member int REFERENCES member ON DELETE RESTRICT);
CREATE TABLE visit (day int PRIMARY KEY, n serial, member int REFERENCES member ON DELETE CASCADE)
    PARTITION BY RANGE (day);
CREATE TABLE early PARTITION OF visit FOR VALUES FROM (0) TO (5);
CREATE TABLE late PARTITION OF visit DEFAULT;
CREATE TABLE remark (day int REFERENCES visit ON DELETE CASCADE ON UPDATE CASCADE);
CREATE VIEW ranks AS SELECT id, rank FROM team;
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN INSERT INTO "Other"."Log" (t) VALUES (TG_OP); RETURN NULL; END $$;
CREATE FUNCTION forbid() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'append only'; END $$;
CREATE TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON member EXECUTE FUNCTION note();
CREATE TRIGGER note AFTER INSERT OR DELETE ON visit FOR EACH ROW EXECUTE FUNCTION note();
CREATE TRIGGER whole AFTER DELETE ON visit EXECUTE FUNCTION note();
CREATE CONSTRAINT TRIGGER note AFTER INSERT ON team INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note();
CREATE TRIGGER forbid BEFORE DELETE ON "Other"."Log" FOR EACH ROW EXECUTE FUNCTION forbid();
CREATE TRIGGER off BEFORE INSERT ON team EXECUTE FUNCTION forbid();
CREATE RULE keep AS ON DELETE TO badge DO INSTEAD NOTHING;
ALTER TABLE team DISABLE TRIGGER off; ALTER TABLE member ENABLE ALWAYS TRIGGER note;
INSERT INTO team (rank) SELECT generate_series(1, 6);
INSERT INTO member (team, friend) SELECT n, 7 - n FROM generate_series(1, 6) n;
UPDATE team SET boss = id; INSERT INTO badge VALUES (2), (2);
INSERT INTO visit (day, member) SELECT id, id FROM member; INSERT INTO remark SELECT day FROM visit;
"""
WRITES = [
    "DELETE FROM team WHERE id = {}",
    "UPDATE ranks SET rank = -rank; UPDATE ONLY public.team SET rank = 7 + rank",
    "WITH new AS (INSERT INTO team DEFAULT VALUES RETURNING id) INSERT INTO member (team) TABLE new",
    "UPDATE member SET ratio = 'NaN' WHERE id = {}",
    "UPDATE visit SET day = day + 10 WHERE member = {}",
    "INSERT INTO visit VALUES (20 + {})",
    "INSERT INTO badge VALUES ({})",
    "MERGE INTO team USING member ON team.id = member.id AND friend = {} WHEN MATCHED THEN UPDATE SET boss = NULL",
    "DO $$ BEGIN EXECUTE 'DELETE FROM rem' || 'ark WHERE day = {}'; END $$",
    "TRUNCATE visit RESTART IDENTITY CASCADE",
    "SELECT nextval('member_id_seq')",
]


def content(sql):
    tables = ['"Other"."Log"', "team", "member", "badge", "visit", "remark"]
    others = ["(TABLE pg_sequences ORDER BY 2)", "(SELECT oid, tgenabled FROM pg_trigger ORDER BY 1)"]
    return {name: sql(f"SELECT x::text FROM {name} x").fetchall() for name in tables + others}


@pytest.fixture
def keep(url):
    with contextlib.ExitStack() as stack:
        yield lambda driver="psycopg": KeptRows(
            *(stack.enter_context(contextlib.closing(Control(driver, url))) for _ in range(2))
        )


def write(kept, sql, text):
    kept.begin_write(kept.schema().consequences.closure(Footprint.of(text)))
    with contextlib.suppress(psycopg.IntegrityError):
        sql(text)
    kept.end_write()


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
@pytest.mark.promise("Rows are put back")
def test_any_writes_are_put_back_in_their_order_and_without_triggers(sql, keep, driver):
    sql(SCHEMA)
    before = content(sql)
    untouched = sql("SELECT xmin FROM account").fetchall()
    kept = keep(driver)
    kept.begin_runs()
    chance = random.Random(driver)
    for _ in range(sized(quick=15, soak=60)):
        texts = [text.format(chance.randint(1, 6)) for text in chance.sample(WRITES, 3)]
        for text in texts:
            write(kept, sql, text)
        sql("SELECT txid_current()")  # as a client of another database does
        assert kept.changes() != ([], [])

        kept.undo_run()

        assert content(sql) == before, texts
    assert sql("SELECT xmin FROM account").fetchall() == untouched


def test_in_a_large_table_only_the_changed_rows_are_written(sql, keep):
    sql("INSERT INTO account (balance) SELECT 0 FROM generate_series(3, 5000)")
    kept = keep()
    write(kept, sql, ADD % 7)

    kept.undo_all()

    assert sql("SELECT count(*), sum(balance) FROM account GROUP BY xmin::text ORDER BY 1").fetchall() == [
        (1, 0), (2, 0), (4997, 0)
    ]  # fmt: skip


def test_the_rows_of_another_client_are_kept(sql, keep):
    sql("CREATE TABLE apart AS SELECT 1 AS n")
    kept = keep()
    write(kept, sql, ADD % 1)
    sql(f"DELETE FROM apart; INSERT INTO account (balance) VALUES (9); {ADD % 2}")

    with pytest.raises(NoVerdict, match="another client writes to account"):
        kept.changes()
    kept.undo_all()

    assert sql("TABLE account ORDER BY id").fetchall() == [(1, 0), (2, 1), (3, 9)]
    assert sql("SELECT count(*), nextval('account_id_seq') FROM apart").fetchall() == [(0, 4)]


def test_a_row_that_another_client_has_deleted_stays_deleted(sql, keep):
    kept = keep()
    write(kept, sql, ADD % 1)
    sql("DELETE FROM account WHERE id = 2")

    kept.undo_all()

    assert sql("TABLE account").fetchall() == [(1, 0)]


def test_a_row_of_the_setup_is_not_taken_for_that_of_another_client(sql, keep):
    kept = keep()
    write(kept, sql, ADD % 1)
    kept.begin_runs()
    write(kept, sql, ADD % 1)
    kept.undo_run()
    assert sql(READ).fetchone() == (1,)

    kept.undo_all()

    assert sql(READ).fetchone() == (0,)


def test_a_write_that_could_not_be_put_back_is_refused_first(sql, keep):
    sql("REVOKE DELETE ON account FROM shop")

    with pytest.raises(UsageError, match=r"could not put back public\.account"):
        write(keep(), sql, ADD % 1)
    assert sql(READ).fetchone() == (0,)


@pytest.mark.long
def test_the_setup_and_the_invariant_are_undone_too(url, sql):
    def invariant():
        run(psycopg, url, ADD % 1)
        return psycopg.connect(url).execute(READ).fetchone() == (4,)

    add = partial(run, psycopg, url, ADD % 1)

    expect("held", race(add, add, setup=add, invariant=invariant))

    assert sql(READ).fetchone() == (0,)


INTERRUPTED = """
import signal, sys
from quorate.races import race

def request():
    import psycopg
    connection = psycopg.connect(sys.argv[1], autocommit=True)
    connection.execute("UPDATE account SET balance = 5")
    connection.execute("DELETE FROM account; SELECT pg_sleep(200)")

signal.signal(signal.SIGINT, signal.default_int_handler)
race(request)
"""


@pytest.mark.parametrize(
    "case", search([(os.killpg, signal.SIGINT), (os.kill, signal.SIGINT), (os.killpg, signal.SIGKILL)], quick_count=1)
)
@pytest.mark.promise("Rows are put back")
def test_an_interrupted_proof_puts_its_rows_back(url, sql, case):
    send, number = case
    command = [sys.executable, "-c", INTERRUPTED, url]
    with subprocess.Popen(command, start_new_session=True, stderr=subprocess.PIPE) as proof:
        while not sql("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'").fetchall():
            assert proof.poll() is None, proof.stderr.read()
            time.sleep(0.05)
        send(proof.pid, number)
        proof.communicate(timeout=60)  # the pipe ends with the last process of the proof

    assert sql("TABLE account").fetchall() == [(1, 0), (2, 0)]


def test_fixtures_with_ids_above_their_sequence_are_not_exchanged(url, sql):
    sql("DELETE FROM account; INSERT INTO account VALUES (7, 0), (8, 1)")

    def pass_on():
        with psycopg.connect(url, autocommit=True) as connection:
            [rich] = connection.execute("SELECT id FROM account WHERE balance = 1").fetchone()
            connection.execute("UPDATE account SET balance = CAST(id <> %s AS int)", [rich])

    assert race(pass_on, pass_on).verdict == "refuted"

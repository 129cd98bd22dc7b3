"""A shop beside the cluster's PostgreSQL. `quorate worker postgresql_shop` runs its jobs and workflows.

As a program, it prints a line for each acknowledged order and payment, until its input ends. With `create`, it creates
its tables instead.
"""

import contextlib
import itertools
import os
import sys
import threading
import time

import psycopg
import sqlalchemy as sa
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy.orm import sessionmaker

import quorate
from quorate.services import workflows
from quorate.sqlalchemy import connection_of, exactly_once, ticket_tables, use_tickets

URL = os.environ["SHOP_DATABASE"]
TABLES = """CREATE TABLE orders (name text PRIMARY KEY, id bigserial); CREATE TABLE payments (name text PRIMARY KEY);
CREATE TABLE effects (kind text, name text); CREATE TABLE relay (step int); INSERT INTO relay VALUES (0);
CREATE TABLE reviews (id serial PRIMARY KEY, text text);
INSERT INTO reviews (text) SELECT 'review ' || n FROM generate_series(1, 100) AS n"""

engine = sa.create_engine("postgresql+psycopg://", connect_args=conninfo_to_dict(URL), pool_pre_ping=True)
Session = sessionmaker(engine)
app = quorate.App()
use_tickets(engine, app)
invoices, notes = (app.queue(name, attempts=None, backoff=(0.2, 1)) for name in ("invoices", "notes"))


def write(kind, name):
    with Session.begin() as session:
        session.execute(sa.text("INSERT INTO effects VALUES (:kind, :name)"), {"kind": kind, "name": name})
    if kind == os.environ.get("SHOP_DIES_AFTER"):  # the connection returns to the pool after its commit
        sa.event.listen(engine, "checkin", lambda *_arguments: os._exit(1))


@invoices.worker(concurrency=3, lease=3)
@exactly_once(Session)
def invoice(job):
    write("invoice", job.payload)


@notes.worker(concurrency=3, lease=3)
@exactly_once(Session)
def note(job):
    write("note", job.payload)


@workflows.step(attempts=100, delays=[1])
@exactly_once(Session)
def record(kind: str, name: str) -> None:
    write(kind, name)


@workflows.workflow
async def deliver(name: str) -> None:
    await record("charge", name)
    await workflows.signal("paid")
    await record("ship", name)


app.workflows(deliver, lease=3)


def order(name):
    notes.sync.put(name)  # it has no ticket, so only an exact cut keeps it for each order
    with Session.begin() as session:
        session.execute(sa.text("INSERT INTO orders VALUES (:name)"), {"name": name})
        invoices.put_in(connection_of(session), name)
        app.sync.start_in(connection_of(session), deliver, name, id=name)
    print("order", name, flush=True)
    with Session.begin() as session:
        session.execute(sa.text("INSERT INTO payments VALUES (:name)"), {"name": name})
        app.sync.workflow_run(deliver, name).signal_in(connection_of(session), "paid")
    print("payment", name, flush=True)


def take_orders():
    for number in itertools.count():
        with contextlib.suppress(Exception):
            order(f"{os.getpid()}-{number}")
        time.sleep(0.2)


def pass_baton():
    """Write each step to a row and then to a key. So at any one moment the key is equal to the row, or one behind."""
    while True:
        with contextlib.suppress(Exception), psycopg.connect(URL, autocommit=True) as sql:
            [step] = sql.execute("SELECT step FROM relay").fetchone()
            while True:
                app.sync.put("relay", step)
                sql.execute("UPDATE relay SET step = greatest(step, %s)", [step := step + 1])
                time.sleep(0.005)
        time.sleep(0.2)


if __name__ == "__main__":
    if sys.argv[1:] == ["create"]:
        with engine.begin() as connection:
            connection.exec_driver_sql(TABLES)
            ticket_tables(tables := sa.MetaData())
            tables.create_all(connection)
    elif sys.argv[1:2] == ["order"]:
        order(sys.argv[2])
    else:
        for work in (take_orders, pass_baton):
            threading.Thread(target=work, daemon=True).start()
        sys.stdin.read()
        os._exit(0)

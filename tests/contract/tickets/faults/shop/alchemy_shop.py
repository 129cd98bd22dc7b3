"""The shop with SQLAlchemy. With an asynchronous driver, its handlers are `async def`."""

import asyncio
import secrets

import sqlalchemy as sa
from common import CLUSTER, DRIVER, HOST, LEASE_S, PORT, Abandoned, reach
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

import quorate
from quorate.services import workflows
from quorate.sqlalchemy import connection_of, exactly_once, ticket_tables, use_tickets

# What any application needs behind PgBouncer.
CONNECT_ARGS = {
    "psycopg2": {},
    "psycopg": {"prepare_threshold": None},
    "psycopg_async": {"prepare_threshold": None},
    "asyncpg": {
        "statement_cache_size": 0,
        "prepared_statement_cache_size": 0,
        "prepared_statement_name_func": lambda: secrets.token_hex(8),
    },
}
URL = f"postgresql+{DRIVER}://shop@/shop?host={HOST}&port={PORT}"

if "async" in DRIVER:
    engine = create_async_engine(URL, connect_args=CONNECT_ARGS[DRIVER])
    Session = async_sessionmaker(engine)
    runner = asyncio.Runner()

    def in_session(function):
        async def call(argument, **options):
            async with Session.begin() as session:
                await session.run_sync(function, argument, **options)

        return call

    def request(function):
        return lambda argument=None, **options: runner.run(in_session(function)(argument, **options))

else:
    engine = sa.create_engine(URL, connect_args=CONNECT_ARGS[DRIVER])
    Session = sessionmaker(engine)

    def in_session(function):
        def call(argument=None, **options):
            with Session.begin() as session:
                function(session, argument, **options)

        return call

    request = in_session

app = quorate.App(CLUSTER)
use_tickets(engine, app)
invoices, mails, notices = (
    app.queue(name, attempts=None, backoff=(0.2, 1)) for name in ("invoices", "mails", "notices")
)


def write(session, kind, order):
    session.execute(sa.text("INSERT INTO effects VALUES (:kind, :order)"), {"kind": kind, "order": order})
    reach(kind)


@invoices.worker(concurrency=3, lease=LEASE_S)
@exactly_once(Session)
@in_session
def invoice(session, job):
    mails.put_in(connection_of(session), job.payload)
    write(session, "invoice", job.payload)


@mails.worker(concurrency=3, lease=LEASE_S)
@exactly_once(Session)
@in_session
def mail(session, job):
    write(session, "mail", job.payload)


@notices.worker(concurrency=3, lease=LEASE_S)
@in_session
def notify(session, job):
    write(session, "notify", job.payload)


@workflows.step(name="record", attempts=100, delays=[1])
@exactly_once(Session)
@in_session
def record(session, effect):
    write(session, *effect)


@workflows.workflow
async def deliver(order: str) -> None:
    await record(["charge", order])
    await workflows.signal("paid")
    await record(["ship", order])


app.workflows(deliver, lease=LEASE_S)


@request
def place(session, order, *, is_abandoned):
    connection = connection_of(session)
    invoices.put_in(connection, order)
    notices.put_in(connection, order)
    app.sync.start_in(connection, deliver, order, id=order)
    session.execute(sa.text("INSERT INTO orders VALUES (:order)"), {"order": order})
    if is_abandoned:
        raise Abandoned
    reach("order")


@request
def pay(session, order):
    app.sync.workflow_run(deliver, order).signal_in(connection_of(session), "paid")


@request
def put(session, queue):
    app.queue(queue).put_in(connection_of(session), None, key="only")


@request
def migrate(session, _):
    tables = sa.MetaData()
    ticket_tables(tables)
    tables.create_all(session.connection())


def worker_app():
    return app

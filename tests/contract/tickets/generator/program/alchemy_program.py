"""A generated project on SQLAlchemy. It also runs on release e9de2851. Every job has one attempt."""

import asyncio
import os
import secrets

import sqlalchemy as sa
from common import (
    CLUSTER,
    FOLDER,
    HOST,
    IS_PREVIEW,
    LEASE_S,
    PORT,
    PROJECT,
    ROLE,
    RolledBack,
    database_name,
    record,
    search_path,
    wait_if_held,
    work_for_a_while,
)
from sqlalchemy.ext.asyncio import create_async_engine

import quorate
from quorate.services import tickets
from quorate.sqlalchemy import connection_of, exactly_once, ticket_tables, use_tickets

DRIVER = PROJECT["framework"]
IS_ASYNC = DRIVER == "asyncpg"
# What any application needs behind PgBouncer.
CONNECT_ARGS = {
    "psycopg2": {},
    "psycopg": {"prepare_threshold": None},
    "asyncpg": {
        "statement_cache_size": 0,
        "prepared_statement_cache_size": 0,
        "prepared_statement_name_func": lambda: secrets.token_hex(8),
    },
}


def engine_for(alias, host=HOST):
    url = f"postgresql+{DRIVER}://{ROLE}@/{database_name(alias)}?host={host}&port={PORT}"
    pool = {} if PROJECT["keeps_connections"] else {"poolclass": sa.NullPool}
    engine = (create_async_engine if IS_ASYNC else sa.create_engine)(url, connect_args=CONNECT_ARGS[DRIVER], **pool)
    use_tickets(engine, app)
    return engine


app = quorate.App(directory=FOLDER / f"preview-{os.getpid()}") if IS_PREVIEW else quorate.App(CLUSTER)
engines = {alias: engine_for(alias) for alias in PROJECT["databases"]}
if PROJECT["has_dead_replica"]:
    engine_for("default", f"{HOST}/nothing")
queues = {name: app.queue(name, attempts=1) for name in ("invoice", "mail", "report")}
runner = asyncio.Runner()


def in_transaction(alias, function, *args):
    """Call a function with a connection. With an asynchronous driver, return what must be awaited."""

    async def call():
        async with engines[alias].begin() as connection:
            await connection.run_sync(function, *args)

    if IS_ASYNC:
        return call()
    with engines[alias].begin() as connection:
        return function(connection, *args)


def request(alias, function, *args):
    pending = in_transaction(alias, function, *args)
    if IS_ASYNC:
        runner.run(pending)


def write_effect(connection, name, tenant):
    connection.exec_driver_sql(search_path(tenant))
    connection.execute(sa.text("INSERT INTO public.effects VALUES (:name)"), {"name": name})


def write_once(alias, name, tenant):
    exactly_once(engines[alias])(in_transaction)(alias, write_effect, name, tenant)
    work_for_a_while()


async def write_once_async(alias, name, tenant):
    @exactly_once(engines[alias])
    async def write():
        await in_transaction(alias, write_effect, name, tenant)
        await asyncio.to_thread(work_for_a_while)

    await write()


def handler_of(arguments_of):
    async def on_loop(job):
        await write_once_async(*arguments_of(job))

    def in_thread(job):
        write_once(*arguments_of(job))

    return on_loop if IS_ASYNC else in_thread


queues["invoice"].worker(concurrency=4, lease=LEASE_S)(handler_of(lambda job: job.payload))
if PROJECT["has_schedule"]:
    close_books = handler_of(lambda tick: ("default", f"tick {tick.payload}", ""))
    # The crashes of its workers count among the attempts of a tick.
    app.every("2s", name="books", attempts=3, lease=LEASE_S)(close_books)


@queues["mail"].worker(lease=LEASE_S)
def mail(job):
    record("mail", job.payload[1])
    wait_if_held()
    work_for_a_while()


@queues["report"].worker(lease=LEASE_S)
def report(job):
    record("report", job.payload[1])


def write_order(connection, order):
    connection.exec_driver_sql(search_path(order["tenant"]))
    connection.execute(sa.text("INSERT INTO public.orders VALUES (:id)"), {"id": order["id"]})
    for name in order["tasks"]:
        queues[name].put_in(connection_of(connection), [order["database"], order["id"], order["tenant"]])
    if order["ending"] == "roll back":
        raise RolledBack


def place(order):
    try:
        request(order["database"], write_order, order)
    except Exception as error:  # of any driver; the table of orders says whether it has committed
        print(f"the order {order['id']} has raised {error!r:.200}", flush=True)
    if order["ending"] == "die":
        os._exit(0)


def create_tables(connection, tenant):
    if tenant:
        connection.exec_driver_sql(f'SET LOCAL search_path = "{tenant}"')
    tables = sa.MetaData()
    ticket_tables(tables)
    tables.create_all(connection)


def migrate(alias, tenant):
    request(alias, create_tables, tenant)


def adopt(alias):
    tickets.summarize(tickets.source_named(engines[alias].dialect), print, adopts=True)


def work_of(worker):
    """Return the block in which a process runs its jobs."""
    names = ["invoice", "mail", "books"] if PROJECT["has_schedule"] else ["invoice", "mail"]
    return app.work(only=["report"] if worker == "reader" else names)

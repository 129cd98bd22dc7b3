"""The tickets of SQLAlchemy reach the workers of an app, whose cluster need not exist."""

import pytest
from sqlalchemy import MetaData, create_engine, text
from sqlalchemy.orm import sessionmaker

import quorate
from quorate.races import crash, race
from quorate.services import Job, tickets
from quorate.sqlalchemy import connection_of, exactly_once, ticket_tables, use_tickets
from tests.contract.races.test_drivers import ADD, expect

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.parametrize("prove", [race, pytest.param(crash, marks=pytest.mark.long)])
def test_a_job_writes_once_if_its_ticket_commits(url, sql, tmp_path, monkeypatch, prove):
    monkeypatch.setattr(tickets.registry, "sources", [])
    engine = create_engine(url.replace("postgresql", "postgresql+psycopg", 1))
    sessions = sessionmaker(engine)
    app = quorate.App(directory=tmp_path)
    invoices = app.queue("invoices")
    ticket_tables(metadata := MetaData())
    metadata.create_all(engine)
    use_tickets(engine, app)

    @invoices.worker()
    @exactly_once(sessions)
    def invoice(job: Job[int]) -> None:
        with sessions.begin() as session:
            session.execute(text(ADD % job.payload))

    def order():
        with sessions.begin() as session:
            session.execute(text(ADD % 1))
            invoices.put_in(connection_of(session), 2)

    def is_even():
        return sessions().scalar(text("SELECT count(DISTINCT balance) FROM account")) == 1

    expect("held", prove(order, invariant=is_even))

    engine.dispose()
    assert sql("SELECT cluster FROM quorate_binding UNION ALL SELECT id FROM quorate_tickets").fetchall() == [("",)]

"""`race` and `crash` know when this transport publishes. They need no cluster."""

import celery
import pytest
from sqlalchemy import MetaData, create_engine, text
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from quorate.celery import use_sqlalchemy
from quorate.races import crash, race
from quorate.services import handler_calls, tickets
from quorate.sqlalchemy import exactly_once, ticket_tables
from tests.contract.races.conftest import sql, url
from tests.contract.races.test_drivers import ADD, READ, expect

pytestmark = [pytest.mark.real, pytest.mark.slow]
__all__ = ["sql", "url"]


def test_the_proofs_of_a_django_project_pass(make_shop, make_cluster):
    shop = make_shop("shop", make_cluster(1))

    assert "Ran 3 tests" in shop.run("test", "proofs", "--noinput")


def test_a_task_follows_a_session_of_sqlalchemy(url, sql, make_cluster, monkeypatch):
    monkeypatch.setattr(tickets.registry, "sources", [])
    engine = create_engine(url.replace("postgresql", "postgresql+psycopg", 1))
    sessions = sessionmaker(engine)
    app = celery.Celery(broker=f"{make_cluster(1).url}/shop", set_as_current=False, fixups=[])
    app.conf.broker_transport = "quorate.celery:Transport"
    ticket_tables(metadata := MetaData())
    metadata.create_all(engine)
    use_sqlalchemy(app, sessions)

    @app.task(shared=False)
    @exactly_once(sessions)
    def invoice():
        with sessions.begin() as session:
            assert session.scalar(text(READ)) == 1
            session.execute(text(ADD % 2))

    def order():
        with sessions.begin() as session:
            invoice.delay()
            savepoint = session.begin_nested()
            invoice.delay()
            savepoint.rollback()
            session.execute(text(ADD % 1))

    def is_even():
        with sessions() as session:
            return session.scalar(text("SELECT count(DISTINCT balance) FROM account")) == 1

    for prove in (race, crash):
        expect("held", prove(order, invariant=is_even))
    engine.dispose()


def test_exactly_once_takes_a_session_that_finds_its_engine_only_in_a_context(url, monkeypatch):
    """That of Flask-SQLAlchemy does. A worker has no context of the app when it checks its tasks."""
    monkeypatch.setattr(tickets.registry, "sources", [])
    engine = create_engine(url.replace("postgresql", "postgresql+psycopg", 1))
    context = {"engine": engine}

    class ContextSession(Session):
        def get_bind(self, *_args, **_options):
            return context["engine"]

    session = scoped_session(sessionmaker(class_=ContextSession))
    invoice = exactly_once(session)(lambda: "done")
    app = celery.Celery(broker="quorate://127.0.0.1:1/shop", set_as_current=False, fixups=[])
    app.conf.broker_transport = "quorate.celery:Transport"
    for _app_of_a_factory in range(2):
        use_sqlalchemy(app, session)
    context.clear()

    assert handler_calls.declared_source(invoice).alias is engine.dialect
    assert invoice() == "done"

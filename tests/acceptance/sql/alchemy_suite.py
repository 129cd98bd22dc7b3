"""Runs pytest in the sdist of SQLAlchemy, whose set-up for SQLite then also applies to our dialects."""

import importlib
import sys

import pytest
from sqlalchemy import event
from sqlalchemy.dialects import registry

from quorate.sql.alchemy import Dialect

LOCKS_ROWS = sys.argv[1] == "rows"


class OneSchema:
    """Leaves out the second schema, because a connection with an attached file locks the database instead of rows."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self):
        from sqlalchemy.testing import config, exclusions

        type(config.requirements).schemas = exclusions.closed()


def load_provisioning(_dialect):
    provision = importlib.import_module("sqlalchemy.testing.provision")
    importlib.import_module("sqlalchemy.dialects.sqlite.provision")
    attach = provision.post_configure_engine.fns["sqlite"]

    @provision.post_configure_engine.for_db("sqlite")
    def configure(url, engine, follower):
        if LOCKS_ROWS:
            return
        attach(url, engine, follower)
        # The second schema is a local file. Unless it is exempt from syncs, SQLite wants one atomic commit for both.
        event.listen(engine, "connect", lambda connection, _: connection.execute("PRAGMA test_schema.synchronous=OFF"))

    Dialect.load_provisioning = classmethod(lambda _dialect: None)


Dialect.load_provisioning = classmethod(load_provisioning)
if LOCKS_ROWS:  # the suite chooses its set-up and its tests by the "sqlite" in the URL
    registry.register("sqlite.quorate", "quorate.sql.alchemy.concurrent", "ConcurrentDialect")
    registry.register("sqlite.quorate_async", "quorate.sql.alchemy.concurrent", "AsyncConcurrentDialect")
sys.exit(pytest.main(sys.argv[2:], plugins=[OneSchema()] if LOCKS_ROWS else []))

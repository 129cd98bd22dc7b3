"""Runs pytest in the sdist of SQLAlchemy, whose set-up for SQLite and PostgreSQL then also applies to our dialects."""

import importlib
import sys

import pytest
from sqlalchemy import event
from sqlalchemy.dialects import registry

from quorate.sql.alchemy.engines import QuorateDialect

# The scheme "quorate" is the earlier dialect for PostgreSQL.
SCHEME = sys.argv[1]
BACKEND = "sqlite" if SCHEME == "sqlite" else "postgresql"
# What docs/sql/sqlalchemy.md lists as missing, by the names that the suite has for it.
MISSING = """schemas schema_create_delete cross_schema_fk_reflection default_schema_name_switch
    two_phase_transactions time_timezone fetch_ties hstore citext range_types multirange_types"""


class MissingFeatures:
    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self):
        from sqlalchemy.testing import config, exclusions

        for name in MISSING.split():
            setattr(type(config.requirements), name, exclusions.closed())


def load_provisioning(_dialect):
    provision = importlib.import_module("sqlalchemy.testing.provision")
    importlib.import_module(f"sqlalchemy.dialects.{BACKEND}.provision")
    QuorateDialect.load_provisioning = classmethod(lambda _dialect: None)
    configure_usual = provision.post_configure_engine.fns.pop(BACKEND)
    if BACKEND == "postgresql":  # these read the views of PostgreSQL's server
        del provision.drop_all_schema_objects_pre_tables.fns[BACKEND], provision.prepare_for_drop_tables.fns[BACKEND]

    @provision.post_configure_engine.for_db("sqlite")
    def configure(url, engine, follower):
        configure_usual(url, engine, follower)
        # The second schema is a local file. Unless it is exempt from syncs, SQLite wants one atomic commit for both.
        event.listen(engine, "connect", lambda connection, _: connection.execute("PRAGMA test_schema.synchronous=OFF"))


QuorateDialect.load_provisioning = classmethod(load_provisioning)
# The suite chooses its set-up and its tests by the first word of the URL.
if SCHEME == "quorate":
    MISSING += " materialized_views"
    registry.register("postgresql.quorate", "quorate.sql.alchemy.older.concurrent", "ConcurrentDialect")
    registry.register("postgresql.quorate_async", "quorate.sql.alchemy.older.concurrent", "AsyncConcurrentDialect")
else:
    registry.register("postgresql.quorate_async", "quorate.sql.alchemy.postgresql", "AsyncPostgresqlDialect")
sys.exit(pytest.main(sys.argv[2:], plugins=[MissingFeatures()] if BACKEND == "postgresql" else []))

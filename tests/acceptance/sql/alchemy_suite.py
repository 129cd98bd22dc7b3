"""Runs pytest in the sdist of SQLAlchemy, whose set-up for PostgreSQL then also applies to our dialect."""

import importlib
import sys

import pytest
from sqlalchemy.dialects import registry

from quorate.sql.alchemy.engines import QuorateDialect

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
    importlib.import_module("sqlalchemy.dialects.postgresql.provision")
    QuorateDialect.load_provisioning = classmethod(lambda _dialect: None)
    del provision.post_configure_engine.fns["postgresql"]
    # These read the views of PostgreSQL's server.
    del (
        provision.drop_all_schema_objects_pre_tables.fns["postgresql"],
        provision.prepare_for_drop_tables.fns["postgresql"],
    )


QuorateDialect.load_provisioning = classmethod(load_provisioning)
registry.register("postgresql.quorate_async", "quorate.sql.alchemy.postgresql", "AsyncPostgresqlDialect")
sys.exit(pytest.main(sys.argv[1:], plugins=[MissingFeatures()]))

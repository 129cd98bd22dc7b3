"""The schema of the generated programs, in Quorate and in PostgreSQL."""

import contextlib
from functools import partial
from types import SimpleNamespace

import psycopg
import pytest

import quorate.sql
from quorate.races.outcomes import Stored
from quorate.races.real.catalog import Catalog
from tests.contract.postgresql.server import new_database
from tests.contract.reduction import programs


@pytest.fixture(params=["quorate", "postgresql"])
def database(request):
    with contextlib.ExitStack() as stack:
        if request.param == "quorate":
            db = request.getfixturevalue("quorate_db")
            connect = partial(quorate.sql.open, db, "shop", dialect="postgresql", isolation_level=None)
            own_schema = programs.OF_QUORATE
        else:
            connect = partial(psycopg.connect, stack.enter_context(new_database()), autocommit=True)
            own_schema = programs.OF_POSTGRESQL
        connections = {name: stack.enter_context(contextlib.closing(connect())) for name in "123"}
        execute = connections["1"].execute
        for text in [*programs.SCHEMA, *own_schema, *programs.FIXTURES]:
            execute(text)
        rows = {}
        for table in programs.TABLES:
            cursor = execute(f"SELECT * FROM {table}")
            rows[table] = [dict(zip([one[0] for one in cursor.description], row, strict=True)) for row in cursor]
        if request.param == "quorate":
            stored = Stored()
            stored.learn(db)
            entries = stored.entries
        else:
            entries = Catalog(lambda text: execute(text).fetchall()).entries()
        yield SimpleNamespace(name=request.param, connect=connect, connections=connections, entries=entries, rows=rows)

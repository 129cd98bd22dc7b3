"""All names of the adapters for Django and SQLAlchemy have one implementation."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow]

CLASSES = """
import importlib, sys
for name in ("base", "db.base", "db.compiler", "postgresql.base"):
    importlib.import_module(f"quorate.django.{name}")
for name in ("postgresql", "older.concurrent", "older.dialect"):
    importlib.import_module(f"quorate.sql.alchemy.{name}")
adapters = ("quorate.django", "quorate.sqlalchemy", "quorate.sql.alchemy")
modules = [one for name, one in sys.modules.items() if name.startswith(adapters)]
classes = [
    one for module in modules for one in vars(module).values()
    if type(one) is type and one.__module__ == module.__name__
]
def stock_bases(kind):
    return [one for one in kind.__mro__ if one.__module__.startswith(("django.", "sqlalchemy."))]
"""
OPTIONS = """
from django.conf import settings
from django.db import connection, transaction
options = {"transaction_mode": "immediate", "init_command": "CREATE TABLE t (n int); ", "uri": True}
database = {"ENGINE": "quorate.django", "NAME": "quorate:///app?directory=data", "OPTIONS": options}
settings.configure(DATABASES={"default": database}, DEBUG=True)
with transaction.atomic():
    connection.cursor().execute("INSERT INTO t VALUES (1)")
transaction.set_autocommit(False)
connection.cursor().execute("INSERT INTO t VALUES (2)")
transaction.rollback()
print(connection.queries[0]["sql"], *connection.cursor().execute("SELECT sum(n) FROM t").fetchone())
print(connection.vendor, connection.get_database_version()[0], connection.is_in_memory_db())
"""


def printed(code, directory=None):
    return subprocess.check_output([sys.executable, "-c", code], cwd=directory, text=True, timeout=300).split()


def test_only_older_names_inherit_from_the_backends_for_sqlite():
    code = """
for kind in classes:
    if any("sqlite" in one.__module__ for one in stock_bases(kind)):
        print(kind.__module__.removeprefix("quorate."))"""
    oldest = {"django.db.base", "django.db.schema", "sql.alchemy.older.dialect", "sql.alchemy.older.compilers"}

    assert set(printed(CLASSES + code)) == oldest | {"django.older.wrapper"}


def test_one_module_for_each_orm_overrides_its_private_methods():
    code = """
for kind in classes:
    private = {name for one in stock_bases(kind) for name in vars(one) if name[0] == "_" and name[:2] != "__"}
    for one in kind.__mro__:
        own = {name for name, value in vars(one).items() if getattr(value, "__module__", "") == one.__module__}
        if one in classes and private & own:
            print(one.__module__)"""

    assert set(printed(CLASSES + code)) == {"quorate.django.internals", "quorate.sqlalchemy.internals"}


def test_the_older_engine_keeps_its_options_and_answers_of_sqlite(tmp_path):
    assert printed(OPTIONS, tmp_path) == ["BEGIN", "IMMEDIATE", "1", "sqlite", "3", "False"]

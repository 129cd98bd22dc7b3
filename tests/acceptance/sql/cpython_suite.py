"""Runs the interpreter's tests of `sqlite3` on databases in an embedded store, and writes the results to a JSON file."""

import importlib
import itertools
import json
import os
import pkgutil
import sqlite3
import sys
import types
import unittest
from pathlib import Path

import quorate.sync
from quorate import sql
from quorate.sql import dbapi

KEYWORDS = ("timeout", "detect_types", "isolation_level", "check_same_thread", "factory", "cached_statements", "uri")
NUMBERS = itertools.count()
NAMES = {}  # of the databases that stand for the files of the current test


def connect(database, *args, **options):
    factory = (dict(zip(KEYWORDS, args, strict=False)) | options).get("factory", Connection)
    return factory(database, *args, **options)


class Connection(sql.Database):
    def __init__(self, database, *args, **options):
        def initialize(session, **given):
            sql.Database.__init__(self, session, **given)

        path, name = os.fsdecode(database), f"test{next(NUMBERS)}"
        name = name if path == ":memory:" else NAMES.setdefault(path, name)
        sql.open(DB, name, **dict(zip(KEYWORDS, args, strict=False)) | options | {"factory": initialize})


class Results(unittest.TextTestResult):
    def startTest(self, test):
        NAMES.clear()
        PASSED[test.id()] = True
        super().startTest(test)


for module in pkgutil.iter_modules(sqlite3.__path__):  # they keep the real module
    importlib.import_module(f"sqlite3.{module.name}")
stand_in = sys.modules["sqlite3"] = types.ModuleType("sqlite3")
vars(stand_in).update(connect=connect, Connection=Connection, __getattr__=lambda name: getattr(dbapi, name))

PASSED = {}
with quorate.sync.open(":memory:") as DB:
    results = unittest.TextTestRunner(resultclass=Results).run(
        unittest.defaultTestLoader.loadTestsFromName(sys.argv[1])
    )
for test, _ in results.skipped:
    PASSED.pop(test.id(), None)
for test, _ in results.errors + results.failures:
    PASSED[getattr(test, "test_case", test).id()] = False
Path(sys.argv[2]).write_text(json.dumps({name.removeprefix("test.test_sqlite3."): ok for name, ok in PASSED.items()}))

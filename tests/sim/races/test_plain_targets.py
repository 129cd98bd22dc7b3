"""`quorate prove` with plain functions, among them those of the shop in Getting started."""

import re
import sys
from pathlib import Path

import pytest

from quorate.races import prove

pytestmark = pytest.mark.slow
long = pytest.mark.long

DOCS = Path(__file__).parents[3] / "docs"
FILES = {
    "books.py": """
from shop import query
bank = None

def add():
    query("INSERT INTO orders (item) VALUES ('tea')")

def charge():
    bank.charge()
""",
    "work.py": """
import books, shop

@shop.app.queue("q").worker()
def repeats(job):
    books.add()

def joins(job):
    shop.tables(job.tx).execute("INSERT INTO orders (item) VALUES ('tea')")

def charges(job):
    books.charge()

def install(db):
    @db.queue("other").worker(lease=2)
    def counts(job):
        db.increment("n")

def writer(db):
    with db.write_lock("l", lease=2):
        db.put("n", (db.get("n", int) or 0) + 1)

def fenced_writer(db):
    with db.write_lock("l", lease=2) as held:
        db.put("n", (db.get("n", int) or 0) + 1, while_held=held)

def unfenced(db):
    with db.lock("l", lease=2):
        db.put("n", (db.get("n", int) or 0) + 1)
""",
    "prove_work.py": """
import shop
from quorate.races import Scenario

class Bank:
    count = 0
    def charge(self):
        self.count += 1

repeats = joins = Scenario(inputs=[1], setup=shop.create_tables, invariant=lambda: len(shop.query("SELECT * FROM orders")) == 1)
counts = charges = Scenario(inputs=[1], outside={"books.bank": Bank})
unfenced = writer = fenced_writer = Scenario(kind="lock")
""",
}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    page = (DOCS / "start/without-django.md").read_text() + (DOCS / "testing/race-tests.md").read_text()
    for name, text in [*re.findall(r"```python\n# (\w*shop\.py)\n(.*?)```", page, re.DOTALL), *FILES.items()]:
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delitem(sys.modules, "shop", raising=False)
    yield
    for name in ("shop", "books"):
        sys.modules.pop(name, None)
    assert not (tmp_path / "shop-data").exists()


def test_a_crash_after_the_commit_of_an_imported_module_repeats_its_row():
    line = Path("shop.py").read_text().split("\n").index("    with closing(tables(app)) as sql, sql:") + 1
    card = prove("work.py:repeats", schedule=f"crash@shop.py:{line}#2")
    assert list(card.refuted) == ["no effect is repeated", "your invariant and assertions"], card


@long
@pytest.mark.parametrize(
    "target",
    ["shop.py:place", "shop.py:pay", "shop.py:checkout", "shop.py:set_state", "work.py:joins", "work.py:fenced_writer"],
)
def test_right_code_holds(target):
    print(card := prove(target, pairs=2))
    card.check()


@long
@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("charges", "bank.charge at books.py:9"),
        ("counts", "2 times"),
        ("unfenced", "while_held"),
        ("writer", "while_held"),
    ],
)
def test_wrong_code_is_refuted(name, words):
    print(card := prove(f"work.py:{name}"))
    assert card.verdict == "refuted"
    assert words in card.summary()

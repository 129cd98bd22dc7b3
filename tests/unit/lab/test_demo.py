"""The checker of the demo refutes wrong books, and `make demo` installs exactly what the demo needs."""

import re
import tomllib
from importlib import metadata
from pathlib import Path

import pytest
from msgspec.structs import replace
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from quorate.check import Operation
from quorate.kernel.errors import UsageError
from quorate.lab.demo.books import Books, OrderRow, check_books
from quorate.lab.demo.deployment import deployed
from quorate.lab.demo.rows import Rows
from quorate.lab.demo.terms import OPENING_CENTS

ROOT = Path(__file__).parents[3]
HISTORY = [
    Operation(process=0, f="read", key="page", result=True),
    Operation(process=0, f="order", key="tea", value=[1, 2], result=9_998),
    Operation(process=1, f="order", key="tea", value=[2, 1], outcome="info"),
    Operation(process=9, f="order", key="tea", value=[3, 3], outcome="info"),
    Operation(process=2, f="order", key="honey", value=[4, 1], outcome="fail"),
]
FIRST, THIRD = OrderRow(1, "buyer-0", "tea", 2, 9_998, 1, 1), OrderRow(3, "buyer-1", "tea", 3, 9_995, 1, 1)
STOCK = {"tea": 9_995, "coffee": 10_000, "cocoa": 10_000, "honey": 10_000}
CENTS = OPENING_CENTS | {"buyer-0": 999_100, "buyer-1": 998_650, "tea": 2_250}
BOOKS = Books(0, STOCK, CENTS, [FIRST, THIRD])


def with_first(**changes):
    return {"orders": [replace(FIRST, **changes), THIRD]}


def test_an_order_with_an_unknown_outcome_may_exist_or_not():
    finding = check_books(HISTORY, BOOKS)
    assert finding.verdict == "valid"
    assert "5 items for 2,250 cents" in finding.explanation


@pytest.mark.parametrize(
    ("changes", "words", "witness"),
    [
        ({"orders": [THIRD]}, "acknowledged, but does not exist", [1]),
        ({"orders": [FIRST, THIRD, OrderRow(4, "buyer-2", "honey", 1, 9_999, 1, 1)]}, "refused, but exists", [4]),
        ({"orders": [FIRST, THIRD, THIRD]}, "exists 2 times", [3]),
        ({"orders": [FIRST, replace(THIRD, number=7)]}, "no buyer sent it", []),
        (with_first(quantity=1), "not stored as", [1]),
        (with_first(buyer_id="buyer-5"), "not stored as", [1]),
        (with_first(product_id="honey"), "not stored as", [1]),
        (with_first(stock_left=9_000), "not stored as", [1]),
        ({"orders": [FIRST, replace(THIRD, stock_left=9_997)], "stock": STOCK | {"tea": 9_997}}, "both took", [1, 3]),
        ({"stock": STOCK | {"honey": 9_999}}, "sold 0, but its stock is 9999", []),
        (with_first(receipt_count=0), "0 receipts", [1]),
        (with_first(receipt_count=2), "2 receipts", [1]),
        (with_first(receipt_count=2) | {"unfinished_count": 1}, "2 receipts", [1]),
        (with_first(shipment_count=0), "0 shipments", [1]),
        (with_first(shipment_count=2), "2 shipments", [1]),
        ({"orders": [FIRST, replace(THIRD, receipt_count=0)]}, "its job was lost", [3]),
        ({"cents": CENTS | {"tea": 2_251}}, "tea has 2251 cents", []),
        ({"cents": CENTS | {"buyer-0": 998_200, "tea": 3_150}}, "buyer-0 has 998200 cents", []),
    ],
)
def test_wrong_books_are_refuted_with_their_witness(changes, words, witness):
    finding = check_books(HISTORY, replace(BOOKS, **changes))
    assert (finding.verdict, [one.value[0] for one in finding.witness]) == ("invalid", witness)
    assert words in finding.explanation


def test_unfinished_jobs_or_no_orders_prove_nothing():
    unfinished = replace(BOOKS, unfinished_count=2, cents=OPENING_CENTS, **with_first(receipt_count=0))
    assert check_books(HISTORY, unfinished).verdict == "unknown"
    assert check_books(HISTORY[2:], Books(0, STOCK | {"tea": 10_000}, OPENING_CENTS, [])).verdict == "unknown"


@pytest.mark.real
def test_the_demo_deletes_neither_foreign_files_nor_a_running_demo(tmp_path):
    with deployed(tmp_path / "cluster", has_bug=False, keeps_data=False) as first:
        for directory, words in ((tmp_path, "not from a demo"), (tmp_path / "cluster", "another demo")):
            with pytest.raises(UsageError, match=words), deployed(directory, has_bug=False, keeps_data=False):
                pass
    for keeps_data in (True, False):
        with deployed(tmp_path / "cluster", has_bug=False, keeps_data=keeps_data) as later:
            assert (later.token == first.token) == keeps_data


def required_by(lines):
    wanted = (one for one in map(Requirement, lines) if not one.marker or one.marker.evaluate({"extra": ""}))
    names = {canonicalize_name(one.name) for one in wanted} - {"quorate-db"}
    return names.union(*(required_by(metadata.requires(name) or ()) for name in names))


def test_make_demo_installs_what_the_demo_needs():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    needed = required_by([*project["dependencies"], *extras["demo"], *extras["django"], "hatchling", "editables"])
    needed |= required_by([*extras["postgresql"], "psycopg-binary"])
    listed = set(re.search(r"DEMO_PACKAGES :=(.*)", (ROOT / "Makefile").read_text().replace("\\\n", ""))[1].split())
    assert listed == needed


@pytest.mark.parametrize(
    ("rows", "advice"),
    [(Rows.PRIVATE_POSTGRESQL, "install the postgresql package"), (Rows.CLUSTER_POSTGRESQL, "micromamba install")],
)
def test_a_demo_that_cannot_use_postgresql_says_why_and_keeps_the_last_data(tmp_path, monkeypatch, rows, advice):
    with deployed(tmp_path, has_bug=False, keeps_data=False) as first:
        assert first.postgres is None
    for module in ("programs", "versions"):
        monkeypatch.setattr(f"quorate.postgresql.{module}.installed_directories", list)
    for keeps_data, words in ((False, advice), (True, "has its rows in Quorate")):
        later = deployed(tmp_path, has_bug=False, keeps_data=keeps_data, rows=rows)
        with pytest.raises(UsageError, match=words), later:
            pass
    assert first.cluster.exists()

"""Statements and deployments that worked with f88801c7 keep working beside the features that came later."""

import sqlite3

import pytest

from quorate.cli.cluster import _versions
from quorate.sqlbase.core import formats
from quorate.sqlbase.values import SIGNATURES
from tests.contract.conftest import make_cluster  # noqa: F401  (a fixture)
from tests.releases.trees import FOURTH, ROOT, run_python, source_tree
from tests.unit.sql.test_typed_schemas import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
NAMES = "import quorate.sqlvalues.library as library, quorate.sqlvalues as values; print(*values.SIGNATURES)"
MANAGE = """
import sys, django, quorate.django, quorate.sql
from django.conf import settings
from django.core.management import call_command
place = {"NAME": f"quorate:///app?directory={sys.argv[1]}"}
settings.configure(
    DATABASES={"default": {"ENGINE": "quorate.django.postgresql", **place}}, INSTALLED_APPS=["quorate.django"]
)
django.setup()
untyped = quorate.sql.open(quorate.django.client(), "app", autocommit=True)
untyped.execute("CREATE TABLE notes (body text)")
call_command("migrate")
assert untyped.execute("PRAGMA application_id").fetchall() == [(0,)]
assert untyped.execute("SELECT * FROM quorate_tickets").fetchall() == []
call_command("quorate_upgrade")
"""
LEFT_OPEN = """
import logging, sys, time, quorate.base.system.shutdown, quorate.sync
logging.basicConfig(stream=sys.stdout, level=logging.CRITICAL)
def wait_for_the_node():
    while not db._inner.node.failed.done():
        time.sleep(0.05)
    print("noticed")
quorate.base.system.shutdown.closers.append(wait_for_the_node)
db = quorate.sync.open(":memory:")
"""
ADD_LABEL = """
import sys, quorate.sql, quorate.sync
_, url, label = sys.argv
with quorate.sync.connect(url) as db:
    sql = quorate.sql.open(db, "app", dialect="postgresql", autocommit=True)
    if label == "a":
        sql.execute("CREATE TYPE step AS ENUM ('z')")
    sql.execute(f"ALTER TYPE step ADD VALUE '{label}' BEFORE 'z'")
    if label in ("b", "d"):
        print(sql.execute("SELECT enumlabel, enumsortorder FROM pg_enum ORDER BY 2").fetchall())
"""
STOCK = """
CREATE TABLE stock (item text PRIMARY KEY, price int, n int); INSERT INTO stock VALUES ('tea', 3, 1), ('gift', 0, 5);
ALTER TABLE stock ADD CONSTRAINT paid CHECK (price > 0) NOT VALID"""


@pytest.mark.real
@pytest.mark.slow
def test_no_later_built_in_hides_a_function_of_the_application(site):
    released = run_python(source_tree(FOURTH), "-c", NAMES).decode().split()
    for name in sorted(filter(str.isidentifier, SIGNATURES.keys() - released)):
        site.typed.create_function(name, -1, lambda *_: "own")
        assert site.rows(f"SELECT {name}('a')") == [("own",)], name
    assert site.rows("SELECT current_user, current_user()") == [("default", "own")]
    assert site.open(dialect="postgresql").execute("SELECT quote_ident('a')").fetchall() == [("a",)]


@pytest.mark.parametrize(
    "write",
    [
        "INSERT INTO stock AS s VALUES (?, 1, 0) ON CONFLICT (item) DO UPDATE SET n = (SELECT max(n) FROM stock) RETURNING n",
        "WITH most AS (SELECT 5 AS n) UPDATE stock SET n = 0 WHERE item = ? RETURNING (SELECT n FROM most)",
        "UPDATE stock s SET n = 9 WHERE item = ? RETURNING (SELECT max(n) FROM stock)",
    ],
)
def test_a_late_subquery_works_beside_a_check_that_is_not_valid(site, write):
    site.rows(STOCK)
    assert site.rows(write, "tea") == [(5,)]
    with pytest.raises(sqlite3.IntegrityError, match="paid"):
        site.rows(write, "gift")
    assert sorted(site.rows("DELETE FROM stock RETURNING price")) == [(0,), (3,)]


def test_such_a_write_fires_no_trigger_of_the_checked_column(site):
    site.rows(STOCK + "; CREATE TABLE log (n int)")
    site.rows("CREATE TRIGGER priced AFTER UPDATE OF price ON stock BEGIN INSERT INTO log VALUES (1); END")
    site.rows("UPDATE stock SET n = 2 WHERE item = 'tea' RETURNING (SELECT count(*) FROM log)")
    assert site.rows("DELETE FROM stock; SELECT * FROM log") == []


@pytest.mark.parametrize("check", [r"code ~ '^\w+$'", "code SIMILAR TO '[[:alpha:]]+'", "initcap(code) <> code"])
def test_a_definition_can_have_the_letters_of_ascii(site, check):
    site.rows(f'CREATE TABLE t (code text COLLATE "C" CHECK ({check}))')
    site.rows("INSERT INTO t VALUES ('e')")
    with pytest.raises(sqlite3.IntegrityError):
        site.rows("INSERT INTO t VALUES ('é')")
    assert site.rows("PRAGMA application_id") == [(formats.EXTENDED_MARK,)]


@pytest.mark.real
@pytest.mark.slow
def test_the_migration_of_tickets_needs_no_upgrade_of_the_tables(tmp_path):
    assert b"Upgraded" in run_python(ROOT, "-c", MANAGE, tmp_path / "data")


@pytest.mark.real
@pytest.mark.slow
def test_a_temporary_store_that_is_left_open_reports_no_loss():
    assert run_python(ROOT, "-c", LEFT_OPEN, timeout=300) == b"noticed\n"


def test_no_later_built_in_hides_a_function_of_the_application_in_a_definition(site):
    site.typed.create_function("sinh", 1, lambda _: 7, deterministic=True)
    site.typed.execute(
        """CREATE TABLE wave (n int DEFAULT sinh(0) CHECK (sinh(n) = 7), at timestamptz);
        CREATE VIEW shown AS SELECT n, sinh(n), at::date FROM wave"""
    )
    for zone in ("UTC", "Asia/Tokyo"):
        site.typed.execute(f"SET TIME ZONE '{zone}'; DELETE FROM wave; INSERT INTO wave (at) VALUES (NULL)")
        assert site.rows("SELECT * FROM shown") == [(7, 7, None)]
    site.typed.execute("DROP TABLE wave CASCADE")


@pytest.mark.real
@pytest.mark.slow
def test_the_sort_orders_of_an_enum_need_no_new_format(make_cluster):
    cluster = make_cluster(1)
    cluster.start()

    def run(tree, label):
        return run_python(tree, "-c", ADD_LABEL, cluster.url, label).decode().strip()

    run(source_tree(FOURTH), "a")
    assert run(ROOT, "b") == "[('a', 1.0), ('b', 1.5), ('z', 2.0)]"
    run(source_tree(FOURTH), "c")
    assert run(ROOT, "d") == "[('a', 1.0), ('b', 2.0), ('c', 3.0), ('d', 3.5), ('z', 4.0)]"


def test_the_status_names_an_old_node_that_has_returned_after_the_upgrade():
    infos = [{"node": n, "role": "follower", "version": f"0.{n - 1}.0", "format": n, "format_max": n} for n in (4, 5)]
    assert ["too old" in line for line in _versions(infos).splitlines()] == [True, False]


@pytest.mark.real
@pytest.mark.slow
def test_the_current_directory_does_not_hide_the_project_from_its_worker(tmp_path):
    (tmp_path / "shop.py").write_text("raise SystemExit('the wrong shop')")
    program = f"""import os, sys
sys.path.insert(0, {str(ROOT / "examples/django_shop")!r})
os.environ.update(DJANGO_SETTINGS_MODULE="shop.settings", SHOP_DATABASE="quorate:///shop?directory={tmp_path}/data")
from quorate.workers.worker_process import _load
_load("quorate.django.worker:app")
print(sys.modules["shop"].__file__)"""
    assert b"django_shop" in run_python(ROOT, "-P", "-c", program, cwd=tmp_path)

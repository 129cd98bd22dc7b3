"""A node or a branch must not compute index entries with other functions than the writer has."""

import pytest

import quorate.sql
from quorate.sql.concurrent import commits
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811
DEFINITIONS = [
    "(a); CREATE INDEX i ON w (LOWER(a))",
    "(a); CREATE INDEX i ON w (twice(a))",
    "(a COLLATE NOCASE); CREATE INDEX i ON w (a)",
    '(a, b AS ("lower"(a)) STORED CHECK (b = lower(a)))',
]
FILL = "INSERT INTO w (a) VALUES ('É'), ('à'), ('é'), ('A'), ('a')"


def with_own(sql):
    sql.create_function("Lower", 1, str.lower, deterministic=True)
    sql.create_function("twice", 1, lambda text: text * 2, deterministic=True)
    sql.create_collation("NOCASE", lambda a, b: (a.lower() > b.lower()) - (a.lower() < b.lower()))
    return sql


@pytest.mark.parametrize("has_branch", [False, True])
@pytest.mark.parametrize("definition", DEFINITIONS)
def test_indexes_and_generated_columns_use_the_functions_of_the_writer(site, definition, has_branch):
    with_own(site.plain).executescript(f"CREATE TABLE w {definition}")
    (writer := with_own(site.open())).execute(FILL)
    if has_branch:
        (migration := site.begin()).execute("CREATE TABLE other (x)")
        commit = site.waiting(writer, "COMMIT")
        migration.commit()
        commit.result()
    writer.commit()
    assert (site.column("PRAGMA integrity_check"), site.column("SELECT count(*) FROM w")) == (["ok"], [5])


def test_a_partial_index_uses_the_like_of_the_writer(site):
    site.plain.executescript("CREATE TABLE w (a); CREATE INDEX i ON w (a) WHERE a LIKE 'a%'; SELECT * FROM w")
    site.plain.executescript(f"PRAGMA case_sensitive_like = 1; {FILL}")
    assert site.column("SELECT a FROM w INDEXED BY i WHERE a LIKE 'a%'") == ["a"]


def test_a_branch_does_not_apply_its_functions_to_the_rows_of_others(site):
    site.plain.executescript(f"CREATE TABLE w {DEFINITIONS[0]}")
    (migration := with_own(site.open())).executescript("BEGIN; CREATE TABLE other (x)")
    site.plain.execute(FILL)
    with pytest.raises(quorate.sql.SerializationFailure, match="has replaced a function"):
        migration.commit()


def test_the_node_commits_tables_that_use_them_only_in_checks_and_defaults(site, monkeypatch):
    with_own(site.plain).execute("CREATE TABLE w (a CHECK (twice(a) != ''), twice DEFAULT (lower('É')))")
    monkeypatch.setattr(commits, "_move_to_current", lambda *_: pytest.fail("a client has made other commits wait"))
    site.plain.execute(FILL)
    assert site.column("SELECT DISTINCT twice FROM w") == ["é"]

"""hstore, citext, whole rows and materialized views have PostgreSQL's answers. Each file is one script."""

from pathlib import Path

import psycopg
import pytest

from tests.contract.postgresql.outcomes import differences, empty_pair
from tests.contract.postgresql.server import new_database
from tests.contract.postgresql.test_moving import check, content, db, ours, shell, source  # noqa: F401  (fixtures)

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.mark.parametrize("path", sorted(Path(__file__).with_name("forms").glob("*.sql")), ids=lambda path: path.stem)
def test_a_script_has_the_answers_of_postgresql(postgresql, path):
    with empty_pair(postgresql) as pair:
        found = differences(pair, path.read_text())
    assert not found, "\n".join(map("\n  ".join, found))


MOVED = r"""CREATE EXTENSION hstore; CREATE EXTENSION citext;
CREATE TABLE person (mail citext PRIMARY KEY CHECK (mail <> ''), tags hstore DEFAULT 'a=>1', names citext[]);
CREATE INDEX ON person USING gin (tags);
INSERT INTO person VALUES ('Éva', 'b=>NULL, "x\\y"=>"q\""', '{Ann}'), ('bob', DEFAULT, NULL);
CREATE MATERIALIZED VIEW tagged AS SELECT mail, to_jsonb(p) AS whole FROM person p WHERE tags ? 'b';
CREATE UNIQUE INDEX ON tagged (mail);
CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM tagged;
CREATE VIEW shown AS SELECT * FROM tagged, counted;
CREATE MATERIALIZED VIEW later AS SELECT 1 WITH NO DATA"""


def test_they_return_whole_through_us_and_a_file(shell, source, ours, tmp_path):  # noqa: F811
    assert "tagged: refreshed" in check(shell("--import", url := source(MOVED))).output
    check(shell("--export", file := tmp_path / "people.db"))
    check(shell("--import", file, "--replace"))
    assert ours("SELECT mail, count FROM shown WHERE mail = 'éva'") == [("Éva", 1)]
    assert (
        '""a""=>""1""' in check(shell("REFRESH MATERIALIZED VIEW CONCURRENTLY tagged; SELECT tags FROM person")).output
    )
    assert "cannot change materialized view" in str(shell("DELETE FROM tagged").exception)
    with new_database() as other, psycopg.connect(other) as server:
        check(shell("--export", other))
        assert content(other) == content(url)
        assert server.execute("SELECT matviewname FROM pg_matviews WHERE NOT ispopulated").fetchall() == [("later",)]

"""Only the indexes that an upgrade in place has marked wait for a rebuild."""

import psycopg
import pytest

from quorate.postgresql.outdated_indexes import MARK, marked_names
from quorate.postgresql.session import Session
from tests.contract.supervisor import test_collation_repair
from tests.contract.supervisor.test_collation_repair import connect

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

login = test_collation_repair.login


def test_a_plain_index_whose_drop_was_interrupted_is_not_marked(login):
    """An index that is built after a HOT update has one of the two flags, and the drop sets the other."""
    with connect(login) as sql, connect(login) as reader, Session(login, None) as session:
        sql.execute("CREATE TABLE notes AS SELECT 'a' AS text; CREATE INDEX folded ON notes (lower(text))")
        sql.execute("ALTER TABLE notes ADD count int")
        sql.execute("UPDATE notes SET count = 1; CREATE INDEX plain ON notes (count)")
        reader.execute("BEGIN; SELECT FROM notes")
        sql.execute("SET lock_timeout = '100ms'")
        with pytest.raises(psycopg.errors.LockNotAvailable):
            sql.execute("DROP INDEX CONCURRENTLY plain")
        flags = "SELECT indisvalid, indcheckxmin FROM pg_index WHERE indexrelid = 'plain'::regclass"
        assert sql.execute(flags).fetchone() == (False, True)

        sql.execute(MARK)

        assert marked_names(session) == ["public.folded"]

"""FOR KEY SHARE keeps its effect although another transaction drops the foreign keys to its table."""

import pytest

from quorate.sql import LockTimeout
from tests.unit.sql.test_bystanders import typed  # noqa: F401  (a fixture)
from tests.unit.sql.test_row_locks import db, site  # noqa: F401  (fixtures)

# ruff: noqa: F811


@pytest.mark.parametrize(
    "definition",
    ["ALTER TABLE sales DROP CONSTRAINT sales_shop_fkey", "ALTER TABLE sales DROP shop", "DROP TABLE sales"],
)
def test_dropping_the_last_foreign_key_waits_for_shared_keys(typed, definition):
    one, _, impatient = typed
    one.execute("BEGIN; SELECT * FROM shops FOR KEY SHARE")
    with pytest.raises(LockTimeout):
        impatient.execute(definition)
    one.execute("COMMIT")
    one.execute(definition)


@pytest.mark.parametrize("definition", ["CREATE TABLE uses (shop int REFERENCES shops)", "ALTER TABLE sales ADD n int"])
def test_other_definitions_pass_them(typed, definition):
    one, other, impatient = typed
    one.execute("BEGIN; SELECT * FROM shops FOR KEY SHARE")
    other.execute(definition)
    with pytest.raises(LockTimeout):
        impatient.execute("DELETE FROM shops")

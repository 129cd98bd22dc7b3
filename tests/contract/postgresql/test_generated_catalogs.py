"""The catalog describes generated schemas as PostgreSQL does."""

import pytest

from tests.contract.postgresql.catalog_comparison import FILTERS, different_rows
from tests.contract.postgresql.generator import definitions, terms
from tests.contract.postgresql.generator.fragments import text_of
from tests.contract.postgresql.generator.scopes import Dice, Operand, Scope
from tests.contract.postgresql.outcomes import empty_pair, outcome
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]

TYPES = ("int", "bool", "text", "decimal", "wide", "float", "span", "json", "array", "date", "time")
CHECK = (
    "SELECT pg_get_expr(conbin, conrelid), pg_get_expr(conbin, conrelid, true) FROM pg_constraint WHERE conname = 'c'"
)


@pytest.fixture
def pair(postgresql):
    postgresql.execute("SET TIME ZONE UTC")
    with empty_pair(postgresql) as opened:
        run(opened, "CREATE EXTENSION pg_trgm")
        yield opened


def run(pair, statement):
    ours, theirs = (outcome(one, text_of(statement)) for one in pair)
    assert ours == theirs, text_of(statement)


@pytest.mark.parametrize("seed", search(range(20), quick_count=2))
def test_tables_keys_and_indexes(pair, seed):
    dice = Dice(seed)
    scope = Scope(dice, TYPES)
    for name in definitions.TABLE_NAMES:
        table = definitions.new_table(dice, name, TYPES)
        run(pair, definitions.create_table(dice, table))
        run(pair, definitions.foreign_key(dice, table, has_orphans=dice.chance(0.3)))
        for _ in range(4):
            change = dice.choice([definitions.add_column, definitions.set_default, definitions.copy_table])
            run(pair, change(scope, table))
            columns = dict(dice.sample([one for one in table.columns.items() if one[0] not in ("id", "n")], 2))
            run(pair, definitions.create_index(dice, table._replace(columns=columns)))
    for table in FILTERS:
        assert different_rows(pair, table) == ([], [])
    run(pair, "ALTER TABLE b RENAME n TO m; ALTER TABLE a RENAME code TO number")
    for table in ("pg_index", "pg_constraint", "information_schema.columns"):
        assert different_rows(pair, table) == ([], [])


@pytest.mark.parametrize("seed", search(range(10), quick_count=1))
def test_a_printed_expression_keeps_its_meaning_and_mostly_has_the_spelling_of_postgresql(pair, seed):
    dice = Dice(seed)
    table = definitions.new_table(dice, "a", TYPES)
    run(pair, definitions.create_table(dice, table))
    pair[1].execute(text_of(definitions.first_rows(dice, table, has_orphans=False)))
    row = Scope(dice, TYPES, query_depth=0).seeing([Operand(*column) for column in table.columns.items()])
    are_equal = []
    for _ in range(60):
        source = text_of(terms.condition(row))
        add = f"ALTER TABLE a DROP CONSTRAINT IF EXISTS c, ADD CONSTRAINT c CHECK ({source}) NOT VALID"
        if all(outcome(one, add) == "[]" for one in pair):
            ours, theirs = (one.execute(CHECK).fetchone() for one in pair)
            for text in ours:
                assert outcome(pair[1], f"SELECT id FROM a WHERE ({text}) IS DISTINCT FROM ({source})") == "[]", text
            are_equal.append(ours == theirs)
    assert are_equal.count(True) >= 40

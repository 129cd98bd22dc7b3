"""After a definition that its snapshot lacks, a write does what it does on PostgreSQL, or fails with 40001."""

import pytest

from tests.contract.interleavings.examples import FUNCTION, assert_same, example
from tests.contract.interleavings.scenarios import FAILURE, REPEATABLE_READ, play, shown
from tests.contract.interleavings.test_migrations import UnpreparedPort
from tests.contract.interleavings.test_through_port import play_all
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

VIEW = "CREATE OR REPLACE VIEW inner_view AS SELECT {} AS n".format
SKIPPING = [
    FUNCTION("g()", "trigger", "RETURN NULL"),
    "CREATE TRIGGER t BEFORE INSERT ON p FOR EACH ROW EXECUTE FUNCTION g()",
]
INSERT = "INSERT INTO p VALUES (7, 1.25) ON CONFLICT DO NOTHING"
# The schema of the snapshot, a later definition, and a write.
OUTDATED = [
    ([VIEW(1)], VIEW(7), "UPDATE p SET v = (SELECT n FROM inner_view)"),
    (SKIPPING, "DROP TRIGGER t ON p", INSERT),
    (SKIPPING, FUNCTION("g()", "trigger", "RETURN NEW"), INSERT),
    ([FUNCTION("f()", "int", "RETURN 9")], FUNCTION("f()", "int", "RETURN 2"), "DELETE FROM p WHERE id = f()"),
    ([], "ALTER TABLE c DROP CONSTRAINT c_p_fkey", "DELETE FROM p WHERE id = 1"),
    (["CREATE UNIQUE INDEX pv ON p (v)"], "DROP INDEX pv", INSERT),
    (["ALTER TABLE p ALTER v TYPE numeric(5, 1)"], "ALTER TABLE p ALTER v TYPE numeric(6, 2)", INSERT),
    (["ALTER TABLE p ALTER v TYPE numeric(5)"], "ALTER TABLE p ALTER v TYPE numeric", INSERT),
    (
        [FUNCTION("g()", "trigger", "INSERT INTO x VALUES (1, 1); RETURN NULL")],
        "CREATE TRIGGER t AFTER UPDATE ON p EXECUTE FUNCTION g()",
        "UPDATE p SET v = 7 WHERE id = 9",
    ),
]
HARMLESS = [
    (["ALTER TABLE p ALTER v TYPE varchar(5)"], "ALTER TABLE p ALTER v TYPE varchar(9)", INSERT),
    ([], "CREATE INDEX ON p (v)", INSERT),
    ([], "ALTER TABLE p ADD CHECK (v < 5)", INSERT),
    ([], "ALTER TABLE c DROP CONSTRAINT c_p_fkey", "UPDATE c SET p = 2"),
    ([], "ALTER TABLE c ADD n int", "UPDATE p SET v = (SELECT max(id) FROM c)"),
    ([VIEW(1)], "COMMENT ON VIEW inner_view IS 'one'", "UPDATE p SET v = (SELECT n FROM inner_view)"),
]
# What follows the definition.
ORDERS = {
    "at once": ["B COMMIT", "A {}"],
    "during a wait": ["B LOCK p", "A {}", "B COMMIT"],
    "with the lock of the table": ["B COMMIT", "A SELECT 1 FROM p WHERE id = 0 FOR UPDATE", "A {}"],
    "after LOCK TABLE": ["B COMMIT", "A LOCK p", "A {}"],
    "in a block": ["B COMMIT", "A DO $$BEGIN {}; END$$"],
    "in a block after LOCK TABLE": ["B COMMIT", "A LOCK p", "A DO $$BEGIN {}; END$$"],
}


def scenario_of(case, order):
    schema, definition, write = case
    steps = [one.format(write) for one in ORDERS[order]]
    return example(REPEATABLE_READ, schema, "A SELECT 1 FROM x", f"B {definition}", *steps)


@pytest.mark.parametrize("order", search(ORDERS, quick_count=1))
def test_a_write_never_commits_the_effect_of_an_outdated_definition(postgres, order):
    scenarios = [scenario_of(case, order) for case in OUTDATED]
    for scenario, moves in zip(scenarios, play_all(scenarios, UnpreparedPort), strict=True):
        if not any(move.outcomes.get(0) == FAILURE for move in moves):
            assert shown(moves) == shown(play(scenario, postgres))


def test_a_definition_that_makes_no_difference_fails_no_write(postgres):
    assert_same({case[1]: scenario_of(case, "at once") for case in HARMLESS}, postgres)

"""A write with triggers heeds the definitions that it depends on, and no others."""

import pytest

from tests.contract.interleavings.examples import FUNCTION, TRIGGER, assert_same, example
from tests.contract.interleavings.scenarios import READ_COMMITTED, REPEATABLE_READ

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

WATCHED = TRIGGER("BEFORE INSERT OR UPDATE OR DELETE ON p")
MOOD = "CREATE TYPE mood AS ENUM ('a', 'c')"
ADD_LABEL = "ALTER TYPE mood ADD VALUE 'b' BEFORE 'c'"
ONE = FUNCTION("f()", "int", "RETURN 1")
UNRELATED = ["B CREATE VIEW inner_view AS SELECT 1", f"B {MOOD}", f"B {FUNCTION('f()', 'int', 'RETURN 2')}", "B COMMIT"]


def compiled_before(definitions, changes, write):
    """The client of the write knows only the old schema."""
    steps = [f"B {one}" for one in changes]
    return example(READ_COMMITTED, [WATCHED, *definitions], "A SELECT 1 FROM x", *steps, "B COMMIT", f"A {write}")


DEPENDENT = {
    "a cast": compiled_before([MOOD], [ADD_LABEL], "UPDATE p SET v = 0 WHERE chr(96 + id)::mood < 'c'"),
    "a view of a view": compiled_before(
        ["CREATE VIEW inner_view AS SELECT 1 AS n", "CREATE VIEW outer_view AS SELECT n FROM inner_view"],
        ["CREATE OR REPLACE VIEW inner_view AS SELECT max(v) AS n FROM p"],
        "UPDATE p SET v = (SELECT n FROM outer_view)",
    ),
    "an inner function begins to write": compiled_before(
        [ONE, FUNCTION("g()", "int", "RETURN f()")],
        [FUNCTION("f()", "int", "INSERT INTO x VALUES (1, 1); RETURN 5")],
        "INSERT INTO p VALUES (4, g())",
    ),
    "a trigger begins to read": compiled_before(
        [],
        [FUNCTION("passed()", "trigger", "NEW.v := (SELECT count(*) FROM p); RETURN NEW")],
        "INSERT INTO p VALUES (4, 0), (5, 0)",
    ),
    "the type of a result": compiled_before(
        [MOOD, FUNCTION("f(n int)", "mood", "RETURN chr(96 + n)")], [ADD_LABEL], "UPDATE p SET v = 0 WHERE f(id) > 'a'"
    ),
    "a trigger on a child": compiled_before(
        [FUNCTION("g()", "trigger", "INSERT INTO x VALUES (OLD.id, 0); RETURN OLD")],
        ["CREATE TRIGGER t AFTER DELETE ON c FOR EACH ROW EXECUTE FUNCTION g()"],
        "DELETE FROM p",
    ),
}
COUNTING = [ONE, "CREATE SEQUENCE s", FUNCTION("g()", "int", "PERFORM nextval('s'); UPDATE p SET v = 0; RETURN 1")]
INDEPENDENT = {
    "a waiting function": example(
        READ_COMMITTED, COUNTING, "C UPDATE p SET v = 9", "A SELECT g()", *UNRELATED, "C COMMIT", "A SELECT lastval()"
    ),
    "a cascade": example(REPEATABLE_READ, [WATCHED, ONE], "A SELECT 1 FROM x", *UNRELATED, "A UPDATE p SET id = -id"),
    "a cascade that misses a child": example(
        REPEATABLE_READ,
        [WATCHED, ONE],
        "A SELECT 1 FROM x",
        "B INSERT INTO c VALUES (2, 1)",
        *UNRELATED,
        "A UPDATE p SET id = -id",
    ),
}


def test_a_write_follows_the_definitions_that_it_uses(postgres):
    assert_same(DEPENDENT, postgres)


def test_other_definitions_neither_repeat_nor_fail_a_write(postgres):
    assert_same(INDEPENDENT, postgres)

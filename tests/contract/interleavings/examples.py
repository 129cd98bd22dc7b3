"""Written interleavings, each with its own schema, that have the same results and waits as on PostgreSQL."""

from tests.contract.interleavings.scenarios import Scenario, play, shown, written
from tests.contract.interleavings.test_migrations import UnpreparedPort
from tests.contract.interleavings.test_through_port import play_all

FUNCTION = "CREATE OR REPLACE FUNCTION {} RETURNS {} LANGUAGE plpgsql AS $$BEGIN {}; END$$".format
TRIGGER = "CREATE TRIGGER t {} FOR EACH ROW EXECUTE FUNCTION passed()".format
_SETUP = [
    "DROP VIEW IF EXISTS outer_view, inner_view CASCADE",
    "DROP TABLE IF EXISTS p, c, x, y CASCADE",
    "DROP FUNCTION IF EXISTS passed, f, g CASCADE",
    "DROP TYPE IF EXISTS mood",
    "DROP SEQUENCE IF EXISTS s",
    "CREATE TABLE p (id int PRIMARY KEY, v int)",
    "CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE)",
    "CREATE TABLE x (id int, v int)",
    "INSERT INTO p VALUES (1, 1), (2, 2), (3, 3)",
    "INSERT INTO c VALUES (1, 1)",
    FUNCTION("passed()", "trigger", "IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; RETURN NEW"),
]


def example(level, definitions, *steps):
    """Return a scenario on the tables `p` (parents), `c` (children) and `x`. See `written` for the steps."""

    class Example(Scenario):
        def setup(self, used_tables=()):
            return _SETUP + definitions

    return Example(*written(level, "p c x", *steps))


def assert_same(examples, postgres):
    for (name, scenario), ours in zip(examples.items(), play_all(examples.values(), UnpreparedPort), strict=True):
        assert shown(ours) == shown(play(scenario, postgres)), name

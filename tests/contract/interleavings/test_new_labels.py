"""ALTER TYPE with ADD VALUE neither stops nor fails the writers of the tables that have the type."""

import random

import pytest

from tests.contract.interleavings.migrations import MigrationComparison
from tests.contract.interleavings.scenarios import READ_COMMITTED, Scenario, filled, interleaved
from tests.contract.interleavings.test_migrations import UnpreparedPort
from tests.contract.interleavings.test_through_port import play_all
from tests.searches import search
from tests.sim.sql.small_limits import lower_limits

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

DEFINITIONS = ["ALTER TYPE stage ADD VALUE 'n{n}'", "ALTER TYPE stage ADD VALUE 'n{n}' BEFORE 's{id}'"]
WRITES = [
    "INSERT INTO parcels (id, v) VALUES ({n}, {two}) RETURNING id",
    "INSERT INTO parcels (id, v, s, past) VALUES ({n}, {n}, 's{id}', ARRAY['s{two}']::stage[])",
    "UPDATE parcels SET s = 's{id}', v = {n} WHERE id = {two}",
    "DELETE FROM parcels WHERE id = {two}",
    "SELECT id FROM open_parcels ORDER BY s, id",
]


class WithLabels(Scenario):
    def setup(self, used_tables=()):
        return [
            "DROP TABLE IF EXISTS parcels CASCADE",
            "DROP TYPE IF EXISTS stage",
            "CREATE TYPE stage AS ENUM ('s4', 's3', 's2', 's1')",
            """CREATE TABLE parcels (id int PRIMARY KEY, v int, past stage[] UNIQUE,
                s stage DEFAULT 's3' CHECK (s >= 's4'::stage), UNIQUE (s, v))""",
            "CREATE INDEX ON parcels (s) WHERE s < 's1'",
            "CREATE VIEW open_parcels AS SELECT id, s FROM parcels WHERE s < 's1'",
            "INSERT INTO parcels (id) VALUES (1), (2)",
        ]

    def final_queries(self):
        return ["SELECT id, v, s::text, past::text FROM parcels ORDER BY id", WRITES[-1]]


def generate(seed):
    rng = random.Random(seed)
    numbers = iter(range(5, 100))
    first = [rng.choice(DEFINITIONS), *rng.choices(DEFINITIONS + WRITES, k=rng.randint(0, 2))]
    forms = (first, rng.choices(WRITES, k=3), rng.choices(WRITES, k=2))
    programs = ([filled(form, rng, n=next(numbers)) for form in some] for some in forms)
    return WithLabels(f"seed {seed}", READ_COMMITTED, ["parcels"], interleaved(programs, rng))


@pytest.mark.parametrize("first", search(range(0, 300, 10), quick_count=1))
def test_writers_have_the_results_and_waits_of_postgresql(postgres, monkeypatch, first):
    if first % 20:
        lower_limits(monkeypatch)
    scenarios = [*map(generate, range(first, first + 10))]
    pairs = zip(scenarios, play_all(scenarios, UnpreparedPort), strict=True)
    assert [MigrationComparison(*pair, postgres).kinds() for pair in pairs].count([]) >= 7

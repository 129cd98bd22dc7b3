"""After a definition, a transaction still locks rows and values as it does on PostgreSQL."""

import random

import pytest

from quorate.kernel import marks
from quorate.sql.concurrent.branch_rows import BranchRows
from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.write_scopes import ScopedWrite
from quorate.sqlbase.core import messages
from tests.contract.interleavings import migrations, scenarios
from tests.contract.interleavings.migrations import ADD, NOTE, VISIT, Migration, MigrationComparison
from tests.contract.interleavings.scenarios import READ_COMMITTED, ROWS, Scenario, filled, interleaved
from tests.contract.interleavings.test_interleavings import kinds_of
from tests.contract.interleavings.test_migrations import UnpreparedPort
from tests.contract.interleavings.test_through_port import play_all
from tests.searches import search
from tests.sim.sql.small_limits import lower_limits
from tests.sim.sql.test_planted_bugs import plant

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

# The first statement differs for each seed. A migration that is repeated after a deadlock would lock the database.
CREATE = "CREATE TABLE made (v int, c{seed} int)"
RENUMBER = "UPDATE shops SET id = {n} WHERE id = {id}"
REMOVE = "DELETE FROM shops WHERE id = {id}"
COPY = migrations.FUNCTION("copied", "UPDATE shops SET v = v + 1 WHERE id = NEW.v")
# Definitions, and the writes that tie their tables to the others.
TIES = [
    (["ALTER TABLE visits ADD c int"], [VISIT, "UPDATE visits SET shop = {id}, c = {n}"]),
    (["ALTER TABLE notes ADD c int"], [NOTE, "UPDATE shops SET v = (SELECT count(*) FROM notes) WHERE id = {id}"]),
    (
        ["INSERT INTO made (v) VALUES ({id})", "ANALYZE made"],
        ["UPDATE shops SET v = {n} FROM made WHERE id = made.v", VISIT, REMOVE, RENUMBER],
    ),
    (
        [COPY, "CREATE TRIGGER t AFTER INSERT ON made FOR EACH ROW EXECUTE FUNCTION copied()"],
        ["INSERT INTO made (v) VALUES ({id})", VISIT],
    ),
    (["CREATE TRIGGER t AFTER INSERT ON notes FOR EACH ROW EXECUTE FUNCTION audited()"], [NOTE, REMOVE]),
]
# The numbers are not compared: PostgreSQL leaves a gap after a wait, and Quorate does not.
STEPS = [
    "UPDATE shops SET v = v + least(nextval('made_k_seq'), 1) WHERE id = {id} RETURNING v",
    "INSERT INTO visits (id, shop) VALUES ({n}, {id} * least(nextval('made_k_seq'), 1))",
]
OWN_SEQUENCES = [
    (["CREATE SEQUENCE made_k_seq OWNED BY made.v"], STEPS),
    (["DROP TABLE made", "CREATE TABLE made (k serial PRIMARY KEY)"], STEPS),
]


class WithDefinition(Scenario):
    def setup(self, used_tables=ROWS):
        return ["DROP TABLE IF EXISTS made", *super().setup(used_tables)]


def with_definition(seed):
    """Return an ordinary interleaving in which the first session also creates a table, usually at its start."""
    name, _, tables, steps, _ = scenarios.generate(seed)
    own = [place for place, (session, _) in enumerate(steps) if session == 0]
    steps.insert(random.Random(seed).choice([0] * len(own) + own[:-1]), (0, CREATE.format(seed=seed)))
    return WithDefinition(name, READ_COMMITTED, tables, steps)


def with_ties(seed, ties=TIES):
    rng = random.Random(seed)
    definitions, writes = ties[seed % len(ties)]
    others = [ADD, ADD, VISIT, migrations.IMPORT]
    if "visits" not in definitions[0]:  # PostgreSQL would wait for that table, even to find no child in it
        others.append(REMOVE)
    numbers = iter(range(5, 100))
    programs = (
        [filled(form, rng, n=next(numbers)) for form in rng.choices(forms, k=rng.randint(1, 4))]
        for forms in ([ADD, *writes], others, others)
    )
    steps = [(0, filled(form, rng, seed=seed)) for form in (CREATE, *definitions)] + interleaved(programs, rng)
    return Migration(f"seed {seed}", READ_COMMITTED, ["shops", "visits", "notes", "events", "numbers"], steps)


@pytest.mark.parametrize("first", search(range(0, 3_000, 50), quick_count=2))
def test_random_interleavings_differ_only_as_without_the_definition(postgres, monkeypatch, first):
    if first % 100:
        row_count_max = messages.ROW_COUNT_MAX
        lower_limits(monkeypatch)
        monkeypatch.setattr(messages, "ROW_COUNT_MAX", row_count_max)  # it also limits the search for rows in the way
    with marks.expect("sql: a branch locked rows"):
        found = kinds_of(
            [*map(with_definition, range(first, first + 50))], postgres, "shop" if first % 250 == 200 else ""
        )
    assert found.count([]) >= 40


@pytest.mark.parametrize("first", search(range(0, 600, 20), quick_count=1))
def test_that_holds_for_keys_and_triggers_of_the_defined_tables(postgres, monkeypatch, first):
    if first % 40:
        lower_limits(monkeypatch)
    tied = [*map(with_ties, range(first, first + 20))]
    pairs = zip(tied, play_all(tied, UnpreparedPort), strict=True)
    assert [MigrationComparison(*pair, postgres).kinds() for pair in pairs].count([]) >= 15


@pytest.mark.parametrize("first", search(range(0, 300, 10), quick_count=1))
def test_that_holds_for_writes_with_the_values_of_a_defined_sequence(postgres, monkeypatch, first):
    if first % 20:
        lower_limits(monkeypatch)
    tied = [with_ties(seed, OWN_SEQUENCES) for seed in range(first, first + 10)]
    pairs = zip(tied, play_all(tied, UnpreparedPort), strict=True)
    assert [MigrationComparison(*pair, postgres).kinds() for pair in pairs].count([]) >= 7


# Each with a seed that finds it.
BUGS = {
    "it locks tables": (ScopedWrite._narrowest_scope, "self._scope_on(tx.branch)", "WriteScope.TABLES", 671),
    "its orphans commit": (BranchRows.extend_log, "self._note_violations(entries)", "pass", 2642),
    "a definition locks deferred parents": (RowTransaction._maybe_lock_branch, "if is_for_commit:", "if True:", 484),
    "deferred parents are not locked": (RowTransaction.settle_branch, "self.lock_deferred()", "pass", 3670),
}


@pytest.mark.parametrize("name", BUGS)
def test_the_generator_finds_a_planted_bug(postgres, monkeypatch, name):
    *change, seed = BUGS[name]
    kinds_of([with_definition(seed)], postgres)
    plant(monkeypatch, *change)
    with pytest.raises(AssertionError, match="differs"):
        kinds_of([with_definition(seed)], postgres)

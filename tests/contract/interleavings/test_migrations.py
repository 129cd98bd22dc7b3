"""Transactions beside an open migration have the results and waits that they have on PostgreSQL."""

import itertools

import pytest

from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.concurrent.write_scopes import ScopedWrite
from quorate.sql.port.protocol import Conversation
from quorate.sql.typed.sequences import key_of_sequence
from tests.contract.interleavings.migrations import Migration, MigrationComparison, generate
from tests.contract.interleavings.scenarios import READ_COMMITTED, play, written
from tests.contract.interleavings.test_through_port import Port, play_all
from tests.contract.port.wire import bind, describe, execute, parse
from tests.searches import search
from tests.sim.sql.small_limits import lower_limits
from tests.sim.sql.test_planted_bugs import plant

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


class UnpreparedPort(Port):
    """Sends what libpq does. A statement whose columns were described before a migration has to be prepared again."""

    @staticmethod
    def request_for(text):
        return parse(text) + bind() + describe("P") + execute()


def kinds_of(seeds, postgres):
    scenarios = list(map(generate, seeds))
    pairs = zip(scenarios, play_all(scenarios, UnpreparedPort), strict=True)
    return [MigrationComparison(scenario, moves, postgres).kinds() for scenario, moves in pairs]


@pytest.mark.parametrize("first", search(range(0, 600, 30), quick_count=1))
def test_random_migrations_differ_only_as_documented(postgres, monkeypatch, first):
    if first % 60 == 0:
        lower_limits(monkeypatch)
    assert kinds_of(range(first, first + 30), postgres).count([]) >= 22


def test_no_new_writer_passes_a_lock_that_waits_for_the_inserter_of_a_child(postgres):
    """The writers of a table and those of its children have different keys, which are one lock in PostgreSQL."""
    writes = ["UPDATE shops SET v = 0 WHERE id = {}", "INSERT INTO visits (shop) VALUES ({})"]
    locks = ["LOCK shops IN EXCLUSIVE MODE", "ALTER TABLE shops ADD c int"]
    scenarios = []
    for lock, second, late in itertools.product(locks, writes, writes):
        steps = [f"A {writes[1].format(1)}", f"B {lock}", f"A {second.format(1)}", f"C {late.format(2)}"]
        scenarios.append(Migration(*written(READ_COMMITTED, "shops visits", *steps)))
    for scenario, moves in zip(scenarios, play_all(scenarios, UnpreparedPort), strict=True):
        assert moves == play(scenario, postgres), scenario.steps


# Each with a seed that finds it.
BUGS = {
    "a definition locks all sequences": (key_of_sequence, "key_of_named_row(TABLE, name)", "TABLE", 42),
    "a large commit waits": (RowTransaction._maybe_lock_branch, "if is_for_commit and", "if False and", 242),
    "NOWAIT waits": (ScopedWrite._scope_on, "branch.locks_sources_of(text, parameters)", "True", 48),
    "a missing table is read": (Workspace.need, "self.lacks(tables)", "False", 8730),
    "Parse promises columns": (Conversation._on_bind, "if follows_parse", "if False", 36),
}


@pytest.mark.parametrize("name", search(BUGS, quick_count=2))
def test_the_generator_finds_a_planted_bug(postgres, monkeypatch, name):
    *change, seed = BUGS[name]
    lower_limits(monkeypatch)
    kinds_of([seed], postgres)
    plant(monkeypatch, *change)
    with pytest.raises(AssertionError, match="differs"):
        kinds_of([seed], postgres)

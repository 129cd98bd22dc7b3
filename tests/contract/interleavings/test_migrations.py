"""Transactions beside an open migration have the results and waits that they have on PostgreSQL."""

import pytest

from quorate.sql.concurrent.transaction import RowTransaction
from quorate.sql.concurrent.workspace import Workspace
from quorate.sql.concurrent.write_scopes import ScopedWrite
from quorate.sql.port.protocol import Conversation
from quorate.sql.typed.sequences import key_of_sequence
from tests.contract.interleavings.migrations import MigrationComparison, generate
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

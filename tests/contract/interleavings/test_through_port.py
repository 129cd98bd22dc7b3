"""Interleaved transactions that come as messages of the PostgreSQL port, on a simulated node."""

import asyncio
import contextlib
from concurrent import futures

import pytest

from quorate.api.blocking.database import BorrowedDatabase
from quorate.kernel import seconds
from quorate.sim import World
from quorate.sim.postgres.backend import fields_of, values_of
from tests.contract.interleavings import test_hermitage as hermitage
from tests.contract.interleavings.differences import Comparison
from tests.contract.interleavings.postgres import POSTGRES_SCHEMA
from tests.contract.interleavings.scenarios import DEADLOCK, FAILURE, generate, play
from tests.contract.interleavings.simulated import Quorate
from tests.contract.interleavings.test_interleavings import SAME
from tests.contract.port.wire import SYNC, LocalSession, extended, query
from tests.searches import search
from tests.sim.sql.row_bed import RowBed

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.usefixtures("patched_once")]


class Player(LocalSession):
    is_open = False

    def outcome(self, request):
        outcome = None
        for kind, body in self.exchange(request):
            if kind == b"T":
                outcome = []
            elif kind == b"D":
                outcome.append(tuple(int(one) if one.isdigit() else one or None for one in values_of(body)))
            elif kind == b"C" and outcome is None and body.startswith((b"INSERT", b"UPDATE", b"DELETE")):
                outcome = int(body[:-1].split()[-1])
            elif kind == b"E":
                outcome = fields_of(body)["C"]
            elif kind == b"Z":
                self.is_open = body != b"I"
        return outcome

    def execute(self, text):
        assert not isinstance(error := self.outcome(query(text)), str), (text, error)


class Port(Quorate):
    request_for = staticmethod(extended)

    def begin(self, scenario):
        """Forget earlier deadlocks, after which a migration with the same text would lock the database."""
        for coordinator in self.bed.coordinators().values():
            coordinator._failed_statement = None
        super().begin(scenario)

    def outcome_of(self, player, text):
        """An error undoes only its statement, by the savepoint that PostgreSQL gets too."""
        if not player.is_open or text.startswith(("SAVEPOINT", "ROLLBACK", "RELEASE", "COMMIT")):
            return player.outcome(query(text))
        outcome = player.outcome(extended("SAVEPOINT statement") + self.request_for(text) + SYNC)
        if isinstance(outcome, str):
            player.execute("ROLLBACK" if outcome in (FAILURE, DEADLOCK) else "ROLLBACK TO statement")
        return outcome


def play_all(scenarios, port=Port):
    def work(clients):
        with contextlib.ExitStack() as stack:
            LocalSession(clients[0]).exchange(query("CREATE DATABASE app"))
            players = [stack.enter_context(contextlib.closing(Player(db, "app"))) for db in clients]
            players[0].execute(POSTGRES_SCHEMA)
            system = port(bed, players, stack.enter_context(futures.ThreadPoolExecutor(3)))
            return [play(scenario, system) for scenario in scenarios]

    async def main():
        await asyncio.sleep(2)
        async with bed.client() as one, bed.client() as two, bed.client() as three:
            loop = asyncio.get_running_loop()
            return await asyncio.to_thread(work, [BorrowedDatabase(db, loop) for db in (one, two, three)])

    with World(1, patch=True) as world:
        bed = RowBed(world, node_count=1)
        return world.run(main(), timeout=seconds(600))


def kinds_of(scenarios, postgres):
    pairs = zip(scenarios, play_all(scenarios), strict=True)
    return [Comparison(scenario, moves, postgres).kinds() for scenario, moves in pairs]


@pytest.mark.parametrize("first", search(range(0, 800, 40), quick_count=0))
def test_random_interleavings_differ_only_as_documented(postgres, first):
    assert kinds_of([generate(seed) for seed in range(first, first + 40)], postgres).count([]) >= 30


def test_rare_interleavings_have_no_difference(postgres):
    assert not any(kinds_of(SAME.values(), postgres))


@pytest.mark.parametrize("level", search(reversed(hermitage.LEVELS), quick_count=1))
def test_a_level_shows_exactly_the_anomalies_of_postgresql(level):
    played = play_all([hermitage.scenario_of(name, level) for name in hermitage.CASES])
    assert hermitage.anomalies(played) == hermitage.allowed(level)

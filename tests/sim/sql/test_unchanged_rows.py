"""Under faults, transfers lose no update if they lock their accounts with an upsert or an OFFSET."""

import pytest

from quorate.sim.failures import ProgramFailed
from quorate.sql import IntegrityError, SerializationFailure
from quorate.sql.concurrent.upserts import rewrite_upsert
from tests.searches import search, sized
from tests.sim.sql.row_campaign import TOTAL, RowCampaign, run_row_campaign
from tests.sim.sql.test_planted_bugs import plant
from tests.sim.sql.test_row_locks import ADD, simulated

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

LOCKS = [
    "INSERT INTO accounts (id, balance) VALUES (?, 0) ON CONFLICT (id) DO UPDATE SET balance = 0 WHERE false",
    "SELECT 1 FROM accounts WHERE id = ? LIMIT 1 OFFSET 1 FOR UPDATE",
]


class UpsertCampaign(RowCampaign):
    def transfer(self, sql, _number):
        amount = self.rng.randint(1, 50)
        for account, change in zip(self.rng.sample(range(4), 2), (amount, -amount), strict=True):
            if sql.isolation:
                sql.execute(self.rng.choice(LOCKS), [account])
            [(balance,)] = sql.execute("SELECT balance FROM accounts WHERE id = ?", [account])
            self.think()
            sql.execute("UPDATE accounts SET balance = ? WHERE id = ?", [balance + change, account])
        assert sql.execute("SELECT sum(balance) FROM accounts").fetchall() == [(TOTAL,)], "a query saw a wrong total"


@pytest.mark.parametrize("seed", search([4, 0, 1, 14], quick_count=1))
def test_the_total_stays_under_faults(seed, monkeypatch):
    counts = run_row_campaign(seed, monkeypatch, sized(quick=100, soak=200), kind=UpsertCampaign)
    assert any("struck" in name for name in counts)


@pytest.mark.long
def test_an_upsert_that_does_not_lock_is_found(monkeypatch):
    plant(monkeypatch, rewrite_upsert, "WHEN {call} THEN", "WHEN 1 THEN")
    with pytest.raises((AssertionError, ProgramFailed), match="total"):
        run_row_campaign(4, monkeypatch, kind=UpsertCampaign)


@simulated
async def test_the_lost_lock_of_an_upsert_is_noticed(bed):
    upsert = "INSERT INTO t (id) VALUES (1) ON CONFLICT DO UPDATE SET n = 0 WHERE false"
    host, outcome = await bed.elsewhere(upsert, f"{ADD(3)}; COMMIT")
    host.pause()
    bed.depose()
    await bed.begin(upsert, "COMMIT")
    host.resume()
    await bed.until(lambda: outcome)
    assert outcome == [SerializationFailure]


@pytest.mark.parametrize("parent", [8, 9])
@simulated
async def test_a_migration_remembers_its_orphan_through_an_election(bed, parent):
    table = "CREATE TABLE late (t REFERENCES t DEFERRABLE INITIALLY DEFERRED)"
    migration = await bed.begin(ADD(1), table, "INSERT INTO late VALUES (9)")
    bed.depose()
    await bed.begin(f"INSERT INTO t (id) VALUES ({parent})", "COMMIT")
    if parent == 9:
        assert await migration("COMMIT", "SELECT t FROM late") == [(9,)]
    else:
        with pytest.raises(IntegrityError):
            await migration("COMMIT")

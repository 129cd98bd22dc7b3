"""Read-write locks and barriers for restricted users, with bad arguments, and in a database that closes."""

import asyncio

import pytest
import redis

import quorate
import quorate.sync
from quorate.kernel.errors import Denied, QuorateError, UsageError
from quorate.lab.systems import QuorateSystem
from quorate.lab.trials import running

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_user_needs_only_the_name_of_a_lock_and_the_keys_of_a_barrier():
    async def hold(block):
        async with block as held:
            await asyncio.sleep(0.1)
            return held.fencing_token

    async def main():
        system = QuorateSystem()
        async with running(system, 1):
            with redis.Redis(*system.door(1), username="admin", password="trial") as admin:
                admin.execute_command("ACL SETUSER ann on >pw +@all ~page ~quorate:barrier:{step}*")
            await use(f"quorate://ann:pw@{system.door(1)}")

    async def use(url):
        async with quorate.connect(url) as db, asyncio.timeout(60):
            blocks = [db.write_lock("page", lease=600), db.read_lock("page", lease=600)]
            blocks += [db.barrier("step", 2, lease=600) for _ in range(2)]
            assert len(set(await asyncio.gather(*map(hold, blocks)))) == 4
            for block in (db.read_lock("other"), db.write_lock("other"), db.barrier("other", 1)):
                with pytest.raises(Denied):
                    await hold(block)

    asyncio.run(main())


def test_blocking_waits_have_a_timeout_and_check_their_arguments():
    with quorate.sync.open(":memory:") as db, db.lock("a"), db.write_lock("b"):
        for block in (db.lock("a", timeout=0.01), db.read_lock("b", timeout="10ms"), db.barrier("c", 2, timeout=0.01)):
            with pytest.raises(TimeoutError), block:
                pass
        for timeout in (0, -1, float("nan"), "soon"):
            with pytest.raises(UsageError, match="timeout must be"):
                db.semaphore("a", 2, timeout=timeout)
        for parties in (0, 251, "2"):
            with pytest.raises(UsageError, match="parties must be an integer from 1 to 250"):
                db.barrier("c", parties)


def test_waiters_get_an_error_when_the_database_closes():
    async def main():
        async with quorate.open(":memory:") as db:
            await db.write_lock("page").acquire()
            blocks = [db.read_lock("page", lease=1), db.barrier("step", 2, lease=1)]
            waits = asyncio.gather(*(block.acquire() for block in blocks), return_exceptions=True)
            await asyncio.sleep(0.1)
        return await asyncio.wait_for(waits, 60)

    assert [isinstance(outcome, QuorateError) for outcome in asyncio.run(main())] == [True, True]

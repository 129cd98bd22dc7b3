"""Synchronous calls in the caller's thread keep the guarantees of the client, on simulated servers."""

import asyncio
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate.sql
import quorate.sync
from quorate.api.blocking import sockets
from quorate.api.blocking.bridge import Loop
from quorate.kernel import seconds
from quorate.kernel.errors import Conflict, DefiniteError, IndefiniteError, Unreachable, UsageError
from quorate.node.server import Keyspace, Placement, Replication
from quorate.races.cluster.cluster import SimCluster
from quorate.sim import World
from tests.direct_calls import is_direct, warm_up
from tests.searches import search

pytestmark = pytest.mark.slow


@pytest.fixture
def simulate(patched_once):
    """Return a function that runs a program with a warm client, and beside it a coroutine that causes faults."""

    def run(program, faults=None, *, seed=1, **options):
        def client():
            url = "quorate://" + ",".join(str(cluster.address_of(place)) for place in range(3))
            with quorate.sync.connect(url, timeout=3) as db:
                warm_up(db)
                is_warm.append(True)
                program(db)

        async def main():
            await asyncio.sleep(3)
            done = world.host("client").launch_sync(client)
            while faults and not is_warm:
                await asyncio.sleep(0.01)
            if faults:
                await faults(cluster)
            await world.result(done)

        with World(seed, patch=True, order="fifo") as world:
            cluster, is_warm = SimCluster(world, node_count=3, **options), []
            cluster.start()
            world.run(main(), timeout=seconds(200))

    return run


@pytest.fixture
def crossings(monkeypatch):
    """Whether each call that went to the event loop had begun in the caller's thread."""
    seen, finish = [], Loop._finish

    def count(loop, work, *, has_begun):
        seen.append(has_begun)
        return finish(loop, work, has_begun=has_begun)

    monkeypatch.setattr(Loop, "_finish", count)
    return seen


async def pause_all(cluster):
    for host in cluster.hosts:
        host.pause()


def test_simple_calls_and_selects_do_not_cross_to_the_loop(simulate, crossings):
    def program(db):
        sql = quorate.sql.open(db, "shop")
        sql.executescript("CREATE TABLE t (n); INSERT INTO t VALUES (7)")
        with db.lock("job") as held:
            crossings.clear()
            version = db.put("a", 1, while_held=held)
            with pytest.raises(Conflict):
                db.put("a", 5, if_version=version + 1)
            assert (db.get_versioned("a"), db.increment("a"), db.get("a", int)) == ((b"1", version), 2, 2)
            assert (db.get_many(["a", "b"]), db.execute("STRLEN", "a"), db.delete("a")) == ([b"2", None], 1, True)
            assert sql.execute("SELECT n FROM t").fetchall() == [(7,)]
            assert not crossings
        with pytest.raises(quorate.Fenced):
            db.put("a", 1, while_held=held)
        sql.close()

    simulate(program)


def test_calls_that_need_the_loop_move_there(simulate, crossings):
    """A leaderless keyspace keeps its guarantees for each connection, so its calls must all use the same one."""

    def program(db):
        db.execute("SET", "cart:a", "1")
        assert (db.get_many(["cart:a"]), crossings[-2:]) == ([b"1"], [True, True])
        db.execute("SADD", "set", 1)
        with pytest.raises(quorate.WrongType):
            db.get_many(["absent", "set"])
        sql = quorate.sql.open(db.ranges("shop"), "shop")
        assert sql.execute("SELECT count(*) FROM sqlite_schema").fetchall() == [(0,)]
        sql.close()

    carts = Keyspace(prefix="cart:", replication=Replication(by="leaderless"), consistency="read-your-writes")
    simulate(program, keyspaces={"carts": carts, "shop": Keyspace(Placement("range"), prefix="shop:")})


@pytest.mark.parametrize("seed", search(range(30), quick_count=1))
def test_increments_of_many_threads_are_applied_once_while_nodes_fail(simulate, crossings, monkeypatch, seed):
    monkeypatch.setattr(sockets, "_CROWDED_S", 0)  # so that both kinds of calls run at the same time
    sums, doubts, is_over, first = [], [], [], []

    def work(db):
        while not is_over:
            try:
                sums.append(total := db.increment("n"))
                assert db.get("n", int) >= total
            except IndefiniteError:
                doubts.append(1)
            except DefiniteError:
                pass
            assert len(db._loop.sockets._all) <= sockets.SOCKET_COUNT_MAX
            time.sleep(0.1)

    def program(db):
        first.append(db._inner.executor.route.address.host)
        with ThreadPoolExecutor(5) as pool:
            list(pool.map(work, [db] * 5))
        assert len(set(sums)) == len(sums) > 20
        assert len(sums) <= db.get("n", int) <= len(sums) + len(doubts)
        assert True in crossings, "a call was interrupted"
        warm_up(db)

    async def faults(cluster):
        rng = random.Random(seed)
        for host in sorted(rng.sample(cluster.hosts, 3), key=lambda host: host.ip not in first):
            await asyncio.sleep(0.5 + rng.random())
            host.pause()
            await asyncio.sleep(1.5 if host.ip in first else rng.choice([0.3, 1.5]))
            if rng.random() < 0.5:
                host.resume()
            else:
                host.power_cut()
                host.restart()
        is_over.append(True)

    simulate(program, faults, seed=seed)


@pytest.mark.parametrize("is_known", [False, True])
def test_a_write_leaves_a_silent_node_and_is_applied_once(simulate, is_known):
    """If a call on the loop has found the node silent already, the write does not wait for it again."""
    client = []

    def program(db):
        client.append(db.increment("n") and db._inner.executor.route.address)
        time.sleep(0.5)
        if is_known:
            list(db.scan())
        began = time.monotonic()
        assert db.increment("n") == 2
        assert int(time.monotonic() - began) == (0 if is_known else 1)
        warm_up(db)
        assert [one.route.address != client[0] for one in db._loop.sockets._all] == [True]
        time.sleep(5)
        assert db.get("n") == b"2"

    async def faults(cluster):
        await asyncio.sleep(0.2)
        host = next(host for host in cluster.hosts if host.ip == client[0].host)
        host.pause()
        await asyncio.sleep(4)
        host.resume()

    simulate(program, faults)


@pytest.mark.parametrize(("call", "error"), [("increment", IndefiniteError), ("get", Unreachable)])
def test_without_an_answer_a_call_ends_at_its_timeout_and_says_whether_it_may_have_happened(simulate, call, error):
    def program(db):
        db.increment("n")
        time.sleep(0.5)
        assert is_direct(db)
        began = time.monotonic()
        with pytest.raises(error):
            getattr(db, call)("n")
        assert 2.5 < time.monotonic() - began < 3.1

    async def faults(cluster):
        await asyncio.sleep(0.2)
        await pause_all(cluster)

    simulate(program, faults)


def test_close_ends_a_call_at_once_with_an_indefinite_error(simulate):
    def program(db):
        db.increment("n")
        time.sleep(0.5)
        (closer := threading.Timer(0.1, db.close)).start()
        began = time.monotonic()
        with pytest.raises(IndefiniteError):
            db.increment("n")
        assert time.monotonic() - began < 0.2
        closer.join()
        assert not db._loop.sockets._all
        with pytest.raises(UsageError, match="is closed"):
            db.get("n")

    async def faults(cluster):
        await asyncio.sleep(0.2)
        await pause_all(cluster)

    simulate(program, faults)


def test_many_threads_share_the_loop_and_one_thread_returns_to_its_socket(simulate, crossings):
    def program(db):
        crossings.clear()
        with ThreadPoolExecutor(6) as pool:
            list(pool.map(db.get, ["k"] * 240))
        assert len(crossings) > 210
        time.sleep(0.2)
        assert is_direct(db)

    simulate(program)


def test_rare_calls_keep_no_socket(simulate, monkeypatch):
    """A firewall may have dropped an idle connection, and a new one costs the node a login."""
    monkeypatch.setattr(sockets, "_IDLE_S_MAX", 1.0)

    def program(db):
        for _ in range(3):
            time.sleep(1.1)
            assert not is_direct(db)
        assert not db._loop.sockets._all

    simulate(program)

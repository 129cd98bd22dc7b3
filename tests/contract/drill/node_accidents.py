"""What happens to machines, and what clients do to them. Each function gets the drill and the leader."""

import asyncio
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import redis

import quorate.sync
from tests.contract.conftest import ADMIN_PASSWORD
from tests.contract.drill.rig import STRANGER, compare, is_healthy
from tests.contract.test_lost_directories import flip_bit
from tests.timing import expect_in_time


def wiped_disk(_drill, leader):
    leader.end(signal.SIGKILL)
    shutil.rmtree(leader.data)
    leader.start()


def lost_machine(drill, leader):
    drill.reload("timing", replace_after_ms=20_000)
    spare = drill.cluster.add_node(4)
    drill.start(spare)
    drill.until(spare.status, "spare")
    drill.operate(f"cluster members add 4 {spare.peer} {spare.redis} --spare")
    drill.wait(is_healthy, "health with the spare")
    drill.cluster.nodes.pop(leader.number).end(signal.SIGKILL)
    drill.wait(lambda status: len(status["peers"]) == 2 and status["role"] != "learner", "replacement")


def flipped_bit(drill, leader):
    drill.reload("storage", scrub_interval_s=10)
    with redis.Redis.from_url(f"redis://{leader.redis}", username="admin", password=ADMIN_PASSWORD) as client:
        client.execute_command("QUORATE.SNAPSHOT")  # so that the value is in the state file
    flip_bit(leader.data / "state/group-1/data.mdb", b"rarely read")
    drill.until((leader.data / "damaged").exists, "repair")


def harm_disk(drill, leader, harm):
    (flag := leader.data.with_suffix(f".{harm}")).touch()
    drill.wait(lambda one: one["node"] != leader.number or one["counters"][f"disk_is_{harm}"], f"{harm} disk")
    drill.cluster.wait_for_leader(but=leader.number)
    time.sleep(10)
    flag.unlink()


def slow_disk(drill, leader):
    harm_disk(drill, leader, "slow")


def full_disk(drill, leader):
    harm_disk(drill, leader, "full")


def missing_volume(drill, leader):
    drill.configure("storage", mount=str(drill.cluster.directory))
    leader.end(signal.SIGKILL)
    volume = leader.data.rename(leader.data.with_suffix(".volume"))
    (flag := leader.data.with_suffix(".unmounted")).touch()
    leader.start()
    assert leader.process.wait(90) != 0
    assert "no volume is mounted" in leader.text()
    assert not leader.data.exists()
    volume.rename(leader.data)
    flag.unlink()
    leader.start()


def old_snapshot(drill, intact):
    """A machine forgets orders, and forms a majority with one that never had them. The operator keeps the orders."""
    reset, behind = (node for node in drill.nodes if node is not intact)
    behind.end(signal.SIGKILL)
    reset.end(signal.SIGKILL)
    snapshot = shutil.copytree(reset.data, reset.data.with_suffix(".snapshot"))
    reset.start()
    drill.until(reset.status, "restart")
    drill.wait_for_orders()
    drill.stop_load()
    intact.end(signal.SIGKILL)
    reset.end(signal.SIGKILL)
    shutil.rmtree(reset.data)
    snapshot.rename(reset.data)
    reset.start()
    behind.start()
    drill.cluster.wait_for_leader(but=intact.number)
    with quorate.sync.connect(drill.cluster.url, timeout=60) as db:
        db.put(STRANGER, "of the other history")
    intact.start()
    drill.wait(lambda status: status["counters"].get("history_is_split"), "alert")
    assert "stopped serving" in str(intact.status()["ailments"])

    drill.cluster.stop()
    drill.operate(f"backup create rescued --from {intact.path}")
    for node in drill.nodes:
        shutil.rmtree(node.data)
    drill.cluster.cluster = "rescued"
    drill.configure("backups", repository=f"{drill.repository}/restored")
    drill.restore_into(drill.cluster, "rescued --skip-ids 1000")
    drill.cluster.start()
    compare(drill.cluster, drill.acknowledged())
    drill.start_load()


def flood_of_pipelines(drill, leader):
    """200 connections send pipelines of 500 writes. Each write is done or refused, and the leader stays."""

    async def flood(number):
        host, port = leader.redis.split(":")
        reader, writer = await asyncio.open_connection(host, port)
        done_count = 0
        for _ in range(3):
            writer.write(b"*2\r\n$4\r\nINCR\r\n$9\r\nflood:%03d\r\n" % number * 500)
            for _ in range(500):
                reply = await reader.readline()
                assert reply.startswith((b":", b"-")), reply
                if reply.startswith(b":"):
                    done_count += 1
        writer.close()
        await writer.wait_closed()
        return done_count

    async def flood_all():
        async with asyncio.timeout(300):
            return await asyncio.gather(*map(flood, range(200)))

    epoch = leader.status()["term"]
    counts = asyncio.run(flood_all())
    last_epoch = drill.until(leader.status, "status")["term"]
    drill.wait_for_archive()
    with drill.restored(drill.repository) as restored, quorate.sync.connect(restored.url) as db:
        stored = db.get_many(f"flood:{number:03}" for number in range(200))
    assert any(counts)
    assert all(int(value or 0) >= count for value, count in zip(stored, counts, strict=True))
    expect_in_time(last_epoch == epoch, "a flood without an election")


def runaway_script(drill, leader):
    """Orders go on beside an endless script. A restore from that time, and the operator, undo what it has written."""
    script = "redis.call('SET', KEYS[1], 'half') while not redis.call('GET', 'cache:ready') do end"

    def run_away():
        with redis.Redis.from_url(f"redis://{leader.redis}", socket_timeout=600) as client:
            for _ in range(20):  # as an application that tries again when the budget has ended
                try:
                    client.eval(script, 1, STRANGER)
                except redis.ResponseError as error:
                    if not str(error).startswith("TOOLARGE"):
                        return str(error)
        return "it was never killed"

    pool = ThreadPoolExecutor()
    ending = pool.submit(run_away)
    pool.shutdown(wait=False)
    drill.wait(lambda status: status["long_commands"], "long command")
    drill.wait_for_orders()
    acknowledged = drill.acknowledged()
    drill.wait_for_archive()
    with drill.restored(drill.repository) as restored:
        compare(restored, acknowledged)
        assert restored.nodes[1].status()["long_commands"] == []
    drill.until(lambda: drill.operate("cluster kill-command") and ending.done(), "end of the script")
    assert "killed by user" in ending.result(), ending.result()


def long_script(drill, _leader):
    """Writes that wait for a long script are logged twice. A restore applies each once, and the script too."""
    script = "for _ = 1, 100000 do redis.call('INCR', KEYS[1]) end"
    clients = [redis.Redis.from_url(f"redis://{node.redis}", socket_timeout=600) for node in drill.nodes]
    pair_count = 0
    with ThreadPoolExecutor() as pool:
        ending = pool.submit(clients[0].eval, script, 1, "cache:reserved")
        while not ending.done():
            client = clients[pair_count % len(clients)]
            client.pipeline(transaction=False).incr("cache:reserved").incr("cache:free").execute()
            pair_count += 1
        ending.result()
    for client in clients:
        client.close()
    drill.wait_for_archive()
    with drill.restored(drill.repository) as restored:
        for cluster in (drill.cluster, restored):
            with quorate.sync.connect(cluster.url, timeout=60) as db:
                counts = db.execute("MGET", "cache:reserved", "cache:free")
                assert list(map(int, counts)) == [100_000 + pair_count, pair_count]

"""The real server in simulation, as its operator sees it: metrics, probes, logs, alerts and drills."""

import asyncio
import io
import logging
from collections.abc import AsyncIterator, Iterator

import msgspec

from quorate.api import connect
from quorate.client import Connection
from quorate.lab.show.stage import outcome, simulated, table
from quorate.node.doors.http import probe
from quorate.node.server import EventLog, Server
from quorate.races.cluster import SimCluster
from quorate.sim import World, make_env


async def _start(world: World, node_count: int) -> list[Server]:
    """Start a cluster that allows drills; return its servers, the leader first."""
    cluster = SimCluster(world, node_count=node_count)
    cluster.start()
    await asyncio.sleep(1)
    for server in cluster.servers.values():
        server.node.config = msgspec.structs.replace(server.node.config, drills=True)
    return sorted(cluster.live().values(), key=lambda server: not server.node.first.group.is_leader)


def _drill(world: World, server: Server, kind: str, duration_s: int = 60) -> None:
    process = world.host(f"node-{server.node.env.node}").incarnation
    assert process is not None, "the node runs"
    process.enter(server.drills.start, kind, duration_s)


@simulated
async def metrics(world: World) -> AsyncIterator[str]:
    """Read the histogram and the slow log after 100 writes, two of which meet a slow disk."""
    (server,) = await _start(world, 1)
    async with connect(f"quorate://{server.redis_address}") as db:
        for number in range(100):
            if number == 98:
                _drill(world, server, "slow-disk")
            await db.put("x", number)
    view = server.overview(has_names=False)
    writes = next(histogram for kind, _, histogram in view.histograms if kind == "write")
    count, buckets = sum(writes.counts), zip(view.buckets_ns, writes.counts, strict=False)
    yield f"{count} requests, {view.numbers['requests_failed']} errors, mean {writes.sum_ns / count / 1e6:.0f} ms\n"
    yield table("at most|requests", ((f"{bound / 1e6:g} ms", f"{n:3} {'█' * (n // 2)}") for bound, n in buckets if n))
    yield f"\nSLOWLOG: {view.slow[0].summary}"


@simulated
async def saturation(world: World) -> AsyncIterator[str]:
    """Send 100 writes per second while the disk becomes slow, and read the depth of the queue."""
    (server,) = await _start(world, 1)
    rows: list[tuple[object, ...]] = []
    async with connect(f"quorate://{server.redis_address}") as db, asyncio.TaskGroup() as writes:
        for disk in ("normal", "slow", "slow", "normal", "normal"):
            _drill(world, server, "slow-disk" if disk == "slow" else "stop")
            for _ in range(20):
                writes.create_task(db.put("x", 1))
                await asyncio.sleep(0.01)
            numbers = server.overview(has_names=False).numbers
            rows.append((f"{200 * (len(rows) + 1)} ms", disk, numbers["requests_pending"], numbers["requests_failed"]))
    yield table("time|disk|pending requests|errors", rows)


@simulated
async def probes(world: World) -> AsyncIterator[str]:
    """Probe the leader, and read its alerts, while it loses one peer after the other."""
    leader, *followers = await _start(world, 3)
    for lost_count, follower in enumerate(followers, 1):
        _drill(world, follower, "isolate")
        await asyncio.sleep(1.5)
        view = leader.overview(has_names=False)
        yield f"{lost_count} of 3 nodes lost"
        for path in ("/live", "/ready", "/health"):
            status, text = probe(path, view.node) or (404, "")
            yield f"  {path:8} {status} {text.partition(' (')[0]}"
        for name, severity in dict.fromkeys(alert[:2] for alert in view.alerts):
            yield f"  {severity:8} {name}"


def logs() -> Iterator[str]:
    """Log one event 1,000 times, another one once, and the first again a minute later."""
    handler = EventLog(stream := io.StringIO(), 1)
    for second, line, message in [*[(0, 1, "invalid data")] * 1_000, (5, 2, "node 2 leads"), (60, 1, "invalid data")]:
        record = logging.LogRecord("quorate", logging.INFO, "", line, message, (), None)
        record.created = second
        handler.emit(record)
    lines = stream.getvalue().splitlines()
    yield f"1,002 events, {len(lines)} lines. The last three:"
    yield from lines[-3:]


@simulated
async def incident(world: World) -> AsyncIterator[str]:
    """Isolate the leader for two seconds, and merge what all nodes report into one timeline."""
    servers, rows = await _start(world, 3), []
    seen: dict[int, str] = {}
    for step in range(31):
        for server in servers:
            info = server.node.info()
            away = "".join(f", {peer.node} is away" for peer in info.peers if not peer.reachable)
            state = (f"{info.leader} leads" if info.leader else "no leader") + away
            if seen.get(info.node) != state:
                seen[info.node] = state
                rows.append((f"{step / 10} s", info.node, state))
        if step == 0:
            _drill(world, servers[0], "isolate", 2)
        await asyncio.sleep(0.1)
    yield table("time|node|reports", rows)


@simulated
async def drills(world: World) -> AsyncIterator[str]:
    """Run each drill on one follower, and write through the leader and through that follower."""
    (leader, follower, _), rows = await _start(world, 3), []
    for kind in ("slow-network", "slow-disk", "isolate"):
        _drill(world, follower, kind)
        row = [kind]
        for server in (leader, follower):
            assert server.redis_address is not None, "the node runs"
            connection = await Connection.open(make_env(world.lab).streams, server.redis_address)
            began, result = world.now, await outcome(connection.request([b"INCR", b"x"]))
            row.append(f"{(world.now - began) / 1e6:.0f} ms" if result.isdigit() else result)
        rows.append(row)
    yield table("drill on a follower|write through the leader|through the follower", rows)

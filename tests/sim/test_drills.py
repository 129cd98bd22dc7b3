"""Drills and probes of simulated nodes, through their HTTP ports."""

import asyncio
import json
from contextlib import contextmanager

import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from quorate.base.common.queue_messages import HEADER_PREFIX
from quorate.client import Connection
from quorate.kernel import seconds
from quorate.lab.show.stage import outcome
from quorate.races.cluster import SimCluster
from quorate.sim import World, make_env


class Bed(SimCluster):
    def config(self, node):
        config = super().config(node)
        listen = replace(config.listen, http=f"{self.host_of(node).ip}:80")
        return replace(config, listen=listen, http_password="pw", drills=self.allows_drills)

    def http(self, node, line, header="Authorization: Bearer pw"):
        async def ask():
            reader, writer = await asyncio.open_connection(self.host_of(node).ip, 80)
            writer.write(f"{line} HTTP/1.1\r\nHost: node\r\n{header}\r\n\r\n".encode())
            response = (await reader.read()).decode()
            writer.close()
            return response[9:13] + response.partition("\r\n\r\n")[2].strip()

        return self.world.run(ask(), timeout=seconds(10))

    def alerts(self, node):
        return {
            alert[0].removeprefix("Quorate") for alert in json.loads(self.http(node, "GET /overview")[4:])["alerts"]
        }

    def write_for(self, node, duration_s):
        """Return the longest time of a write, in seconds."""

        async def write():
            connection = await Connection.open(make_env(self.world.lab).streams, self.address_of(node - 1))
            end, longest = self.world.now + seconds(duration_s), 0
            while (began := self.world.now) < end:
                await outcome(connection.request([b"INCR", b"x"]))
                longest = max(longest, self.world.now - began)
                await asyncio.sleep(0.43)
            return longest / 1e9

        return self.world.run(write(), timeout=seconds(60))


@contextmanager
def running(*, allows_drills=True, **options):
    with World(1) as world:
        bed = Bed(world, node_count=3, **options)
        bed.allows_drills = allows_drills
        bed.start()
        world.run_for(seconds(2))
        yield bed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "write_s", "alerts", "health"),
    [
        ("isolate", 1.5, "NoLeader PeerUnreachable FastErrorBurn SlowRequests", "cannot reach a majority: only ["),
        ("slow-network", 0.2, "", "200 ok"),
        ("slow-disk", 0.5, "SlowDisk SlowRequests Problem", "503 the disk of this node is slow"),
        ("short-disk", 0, "DiskShort", "200 ok, but the disk is short"),
    ],
)
def test_a_drill_has_its_effect_and_ends_by_itself(kind, write_s, alerts, health):
    with running() as bed:
        node = bed.leader() % 3 + 1
        bed.http(node, "POST /drills/slow-disk/1")
        bed.world.run_for(seconds(0.1))
        assert bed.http(node, f"POST /drills/{kind}/7") == "202 accepted"
        assert bed.write_for(node, 5) == pytest.approx(write_s, abs=0.05)
        assert bed.alerts(node) == {"Drill", *alerts.split()}
        assert health in bed.http(node, "GET /health")
        assert bed.http(node, "GET /live") == "200 ok"
        bed.world.run_for(seconds(3))
        assert bed.write_for(node, 9) < 0.05
        assert (bed.alerts(node), bed.http(node, "GET /health")) == (set(), "200 ok")


def test_a_refused_request_leaves_the_current_drill_running():
    with running() as bed:
        node = bed.leader()
        bed.http(node, "POST /drills/move-leader")
        bed.world.run_for(seconds(1))
        assert bed.leader() not in (None, node)
        bed.http(node, "POST /drills/short-disk")
        for header in ("Cookie: pw", "Authorization: Bearer p", "Authorization: Basic OnB3"):
            assert bed.http(node, "POST /drills/stop", header)[:3] == "401"
        assert bed.http(node, "GET /drills/stop")[:3] == bed.http(node, "POST /drills/stop/-1")[:3] == "400"
        for path in ("fire", "isolate/0", "isolate/3601", "move-leader"):
            assert bed.http(node, f"POST /drills/{path}")[:3] == "409"
        assert "quorate_drill_remaining_seconds 30\n" in bed.http(node, "GET /metrics")
        bed.http(node, "POST /drills/stop")
        assert "Drill" not in bed.alerts(node)


def test_clients_cannot_make_the_metrics_large_or_invalid():
    async def fill():
        async with bed.connect(make_env(bed.world.lab)) as db:
            await db.queue("z").put(1)
            names = (b'{%d"\n\\\xff}' % number for number in range(120))
            await asyncio.gather(*(db.execute("COPY", HEADER_PREFIX + b"{z}", HEADER_PREFIX + name) for name in names))

    with running() as bed:
        bed.world.run(fill())
        bed.world.run_for(seconds(0.2))
        lines = [line for line in bed.http(1, "GET /metrics").split("\n") if "quorate_queue_workers" in line]
    (family,) = text_string_to_metric_families("\n".join(lines))
    assert [one.labels["queue"].lstrip("0123456789") for one in family.samples] == ['"\n\\\\xff'] * 100 + ["*"]


def test_samples_count_each_request_once_and_show_a_slow_minority():
    with running() as bed:
        server = bed.servers[1]
        for span_ms, count in ((1, 980), (40, 15), (900, 5)):
            server.node.timings.record("read", span_ms * 1_000_000, count=count)
        bed.write_for(1, 1)
        bed.world.run_for(seconds(3))
        view = server.overview(has_names=False)
    assert max(one.request_ns for one in view.samples) == 50_000_000
    assert sum(one.request_count for one in view.samples) == view.numbers["requests"]


def test_drills_must_be_allowed():
    with running(allows_drills=False) as bed:
        assert bed.http(1, "POST /drills/isolate").startswith("409 drills are disabled")


def test_health_names_a_stale_backup_and_why_it_does_not_take_over():
    with running(design="primary-backup") as bed:
        primary = bed.leader()
        backup = 3 - primary
        bed.host_of(backup).crash()
        bed.write_for(primary, 3)
        assert bed.http(primary, "GET /health").endswith(f"; node {backup} is not in sync, so it cannot take over")
        assert "quorate_replicas_behind 1\n" in bed.http(primary, "GET /metrics")
        bed.host_of(primary).crash()
        bed.host_of(backup).restart()
        bed.world.run_for(seconds(3))
        assert "start the last primary" in bed.http(backup, "GET /health")
        bed.host_of(primary).restart()
        bed.world.run_for(seconds(3))
        assert [bed.http(node, "GET /health") for node in (1, 2, 3)] == ["200 ok"] * 3

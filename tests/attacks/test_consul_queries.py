"""Consul's API on a simulated cluster: rights, blocking queries, outages and bad input."""

import asyncio
import json
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from quorate.node.server.config.schema import Limits
from quorate.races.cluster.cluster import SimCluster

pytestmark = pytest.mark.slow
WEB = "health/service/web"


class Answer(NamedTuple):
    status: int
    headers: dict
    text: str

    @property
    def index(self):
        return int(self.headers["X-Consul-Index"])


async def get(site, path, token="", place=0, method="GET"):
    reader, writer = await asyncio.open_connection(site.hosts[place].ip, 80)
    try:
        writer.write(f"{method} /v1/{path} HTTP/1.0\r\nX-Consul-Token: {token}\r\n\r\n".encode())
        head, _, text = (await reader.read()).decode().partition("\r\n\r\n")
    finally:
        writer.close()
    return Answer(int(head[9:12]), dict(line.split(": ", 1) for line in head.splitlines()[1:]), text)


async def register(site, service, port=1):
    if not hasattr(site, "writer"):
        await site.user("+@all ~*", "writer")
        site.writer = site.client("writer")
    record = {"secret": "of-the-port", "host": "10.0.0.1", "port": port}
    await site.writer.put(f"quorate:service:{{{service}}}:a", json.dumps(record).encode())
    await asyncio.sleep(1.5)


def test_a_token_needs_the_right_to_the_registry_until_the_answer(secured):
    @secured(ports={"http": 80}, http_login=("registry",))
    async def _(site):
        await register(site, "web")
        await site.user("+@monitor")
        await site.user("+get %R~quorate:service:*", "ann")
        for token, status in {
            "": 403,
            "ann:guess": 403,
            "eve:hunter2": 403,
            "ann:hunter2": 200,
            "for-http": 200,
        }.items():
            assert (await get(site, WEB, token)).status == (await get(site, f"{WEB}?token={token}")).status == status
        first = await get(site, WEB, "ann:hunter2")
        assert "of-the-port" not in first.text
        waiting = asyncio.create_task(get(site, f"{WEB}?index={first.index}", "ann:hunter2"))
        await asyncio.sleep(1)
        await site.admin("ACL SETUSER ann resetkeys")
        await register(site, "web", 2)
        assert (await waiting).status == 403


def test_an_index_works_on_every_node_and_over_outages(secured):
    @secured(node_count=3, ports={"http": 80})
    async def _(site):
        await register(site, "web")
        first, began = await get(site, WEB), site.world.now
        assert await get(site, f"{WEB}?index={first.index}&wait=0.1m500ms") == first
        assert 6.5e9 <= site.world.now - began < 7e9
        site.hosts[1].crash()
        site.hosts[1].restart()
        await asyncio.sleep(5)
        waiting = [asyncio.create_task(get(site, f"{WEB}?index={first.index}", place=place)) for place in range(3)]
        await register(site, "other")
        assert not any(task.done() for task in waiting)
        await register(site, "web", 2)
        for answer in [*(task.result() for task in waiting), await get(site, f"{WEB}?index={first.index}")]:
            assert json.loads(answer.text)[0]["Service"]["Port"] == 2
            assert first.index < answer.index < 2**53
        for host in site.hosts[1:]:
            host.crash()
        await asyncio.sleep(5)
        assert (await get(site, WEB)).status == 500
        stale = await get(site, f"{WEB}?stale")
        assert (stale.text, stale.headers["X-Consul-KnownLeader"]) == (answer.text, "false")
        site.hosts[0].crash()
        site.hosts[0].restart()
        await asyncio.sleep(2)
        assert (await get(site, f"{WEB}?stale")).status == 503


def test_blocking_queries_are_limited_and_leave_room_for_other_requests(secured):
    @secured(ports={"http": 80})
    async def _(site):
        path, waiting = f"{WEB}?index={(await get(site, WEB)).index}", []
        for _ in range(1_002):
            waiting.append(asyncio.create_task(get(site, path)))
            await asyncio.sleep(0.005)
        await asyncio.sleep(1)
        assert [task.result().status for task in waiting if task.done()] == [429, 429]
        assert (await get(site, WEB)).status == 200
        waiting.pop(0).cancel()
        await asyncio.sleep(1)
        assert (await get(site, f"{path}&wait=1s")).status == 200
        await register(site, "web")
        assert [task.result().status for task in waiting].count(200) == 999


def test_other_paths_and_parameters_are_refused_by_name(secured):
    @secured(ports={"http": 80})
    async def _(site):
        for path in ("kv/a", "session/list", "health/connect/web", "catalog/services/web", ""):
            answer = await get(site, path)
            assert (answer.status, answer.text.partition(";")[0]) == (501, f"/v1/{path} is not supported")
        for query in (
            "filter=a",
            "near=b",
            "node-meta=a:b",
            "ns=a",
            "consistent",
            "cached",
            "index=-1",
            "index=%ff",
            "wait=3",
            "passing=x",
        ):
            answer = await get(site, f"{WEB}?{query}")
            assert answer.status == 400
            assert query.partition("=")[0] in answer.text.partition(";")[0]
        assert (await get(site, "catalog/service/web?passing")).status == 400
        assert "PUT /v1/catalog/register" in (await get(site, "catalog/register", method="PUT")).text


def test_blocking_queries_share_the_places_of_clients(secured, monkeypatch):
    """Otherwise both together could use up the files of a node."""
    config = SimCluster.config
    monkeypatch.setattr(SimCluster, "config", lambda *args: replace(config(*args), limits=Limits(client_count_max=5)))

    @secured(ports={"http": 80})
    async def _(site):
        path = f"{WEB}?index={(await get(site, WEB)).index}&wait=5s"
        answers = asyncio.gather(*(get(site, path) for _ in range(3)))
        await asyncio.sleep(1)
        assert [bool(await site.login("admin")) for _ in range(3)] == [True, True, False]
        assert sorted(answer.status for answer in await answers) == [200, 200, 429]

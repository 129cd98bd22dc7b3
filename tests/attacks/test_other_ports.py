"""A stranger tries the HTTP and DNS ports."""

import asyncio
from base64 import b64encode

import pytest

from quorate.base.env import Address


async def exchange(site, port, data):
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(
        reader, lambda _reader, writer: writers.append(writer) or writer.write(data)
    )
    writers = []
    try:
        await site.env.streams.connect(Address(site.hosts[0].ip, port), lambda: protocol)
        return await reader.read()
    except OSError:
        return b""
    finally:
        for writer in writers:
            writer.close()


def test_the_http_port_knows_the_same_users(secured):
    @secured(ports={"http": 80}, http_login=("status", "registry"), users={})
    async def _(site):
        async def get(line, login):
            head = f"{line} HTTP/1.0\r\nContent-Length: 0\r\nAuthorization: {login}\r\n\r\n"
            return await exchange(site, 80, head.encode())

        await site.user("+@monitor")
        await site.user("+get %R~quorate:service:*", "ann")
        await site.admin("QUORATE.TAKE private me 60000")
        lines = ("GET /health", "GET /metrics", "GET /services", "POST /v3/discovery:endpoints", "POST /drills/x")
        for login, statuses in {
            "": "200 401 401 401 401",
            "Bearer eve:guess": "200 401 401 401 401",
            "Bearer default:any": "200 401 401 401 401",
            "Basic " + b64encode(b"eve:hunter2").decode(): "200 200 403 403 401",
            "Bearer ann:hunter2": "200 403 200 400 403",
            "Bearer for-http": "200 200 200 400 409",
        }.items():
            assert [(await get(line, login))[9:12].decode() for line in lines] == statuses.split(), login
        assert b"private" not in await get("GET /overview", "Bearer eve:hunter2")
        assert b"private" in await get("GET /overview", "Bearer admin:simulated")


@pytest.mark.parametrize(("network", "is_answered"), [("0.0.0.0/0", True), ("203.0.113.0/24", False)])
def test_dns_ignores_other_networks(secured, network, is_answered):
    @secured(ports={"dns": 53}, dns_networks=("::1/128", network))
    async def _(site):
        query, answers = b"id\0\0\0\1" + bytes(6) + b"\7quorate\0\0\1\0\1", []
        endpoint = await site.env.network.listen(
            Address(site.world.lab.host.ip, 0), lambda _, data: answers.append(data)
        )
        endpoint.send(Address(site.hosts[0].ip, 53), query)
        await asyncio.sleep(1)
        assert bool(answers) == bool(await exchange(site, 53, len(query).to_bytes(2) + query)) == is_answered

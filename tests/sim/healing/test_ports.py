"""The DNS and HTTP ports of a node that has lost its disk give an error or the true answer, never an empty one."""

import asyncio
import contextlib

import dns.message
import pytest
from msgspec.structs import replace

from quorate.base.env import Address
from quorate.races.cluster.cluster import ADMIN_PASSWORD
from quorate.services import Client
from tests.sim.healing.bed import Bed, running

pytestmark = pytest.mark.slow

LOGIN = "Authorization: Bearer ann:secret\r\nQuorate-Console: 1"
ENVOY = b'{"resource_names": ["web"]}'


async def exchange(bed, port, data):
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    transport = await bed.env.streams.connect(Address(bed.host_of(3).ip, port), lambda: protocol)
    with contextlib.closing(transport):
        transport.write(data)
        return await (reader.read() if port == 80 else reader.readexactly(int.from_bytes(await reader.readexactly(2))))


async def resolve(bed):
    question = dns.message.make_query("web.service.quorate", "A", id=1).to_wire(prepend_length=True)
    answer = dns.message.from_wire(await exchange(bed, 53, question)).to_text()
    return None if "SERVFAIL" in answer else answer


async def fetch(bed, line, body=b""):
    head = f"{line} HTTP/1.0\r\n{LOGIN}\r\nContent-Length: {len(body)}\r\n\r\n"
    answer = (await exchange(bed, 80, head.encode() + body)).decode()
    return None if answer.split()[1] in ("503", "504") else answer


@pytest.mark.parametrize("silence_s", [0, 3])
def test_no_service_queue_or_user_is_called_absent(monkeypatch, silence_s):
    def config(bed, node, old=Bed.config):
        found, ip = old(bed, node), bed.host_of(node).ip
        return replace(found, listen=replace(found.listen, http=f"{ip}:80", dns=f"{ip}:53"))

    async def first_answer(ask, *args):
        while True:
            await asyncio.sleep(0.1)
            with contextlib.suppress(ConnectionRefusedError):
                if answer := await ask(bed, *args):
                    return answer

    async def main():
        with contextlib.closing(
            await bed.executor(user="admin", password=ADMIN_PASSWORD).connect_to(bed.address_of(0))
        ) as admin:
            await admin.request(b"ACL SETUSER ann on >secret +@all ~*".split())
        async with (
            Client(bed.executor()) as db,
            db.serve("web", host="10.9.8.7", port=80, lease=60, check=lambda: asyncio.sleep(0, True), sigterm=False),
        ):
            await db.queue("mail").put(1)
            for peer in bed.hosts[:2]:
                peer.pause()
                asyncio.get_running_loop().call_later(silence_s, peer.resume)
            bed.wipe(3)
            *addresses, queues = await asyncio.gather(
                first_answer(resolve),
                first_answer(fetch, "POST /v3/discovery:endpoints", ENVOY),
                *(first_answer(fetch, f"GET /{path}") for path in ("services/web", "prometheus", "app/queues")),
            )
            assert [answer for answer in addresses if "10.9.8.7" not in answer] == []
            assert "mail" in queues

    monkeypatch.setattr(Bed, "config", config)
    monkeypatch.setattr("quorate.node.doors.access.passwords._COST", 2)
    with running(keyspaces={}, group_count=1) as bed:
        bed.world.run(asyncio.wait_for(main(), 30))

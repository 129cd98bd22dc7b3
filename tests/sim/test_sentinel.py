"""SENTINEL on simulated nodes. tests/contract/test_sentinel_real.py uses redis-py."""

import asyncio

import pytest

from quorate import Refused
from quorate.races.cluster.cluster import REDIS_PORT
from tests.sim.test_ranges import simulated


@pytest.mark.slow
@simulated()
async def test_clients_are_led_to_the_leader_and_told_of_the_next_one(bed):
    hosts = {host.ip.encode(): host for host in bed.cluster.hosts[:3]}
    nodes = {ip: await bed.redis(place) for place, ip in enumerate(hosts)}
    ((old, port),) = {tuple(await ask("SENTINEL get-master-addr-by-name any")) for ask in nodes.values()}
    assert ((await nodes[old]("ROLE"))[0], int(port)) == (b"master", REDIS_PORT)
    ip = next(ip for ip in hosts if ip != old)
    ask, heard = nodes[ip], bytearray()

    class Subscriber(asyncio.Protocol):
        def connection_made(self, transport):
            transport.write(b"SUBSCRIBE +switch-master\r\n")

        def data_received(self, data):
            heard.extend(data)

    await bed.env.streams.connect(bed.cluster.address_of(list(hosts).index(ip)), Subscriber)
    await asyncio.sleep(2)
    hosts[old].power_cut()
    await asyncio.sleep(10)
    new, _ = await ask("SENTINEL GET-MASTER-ADDR-BY-NAME any")
    assert new != old
    for name in (b"any", b"mymaster", b"sim"):
        assert heard.count(b"\n" + b" ".join([name, old, port, new, port])) == 1
    flags = {one[b"ip"]: one[b"flags"] for one in await ask("SENTINEL REPLICAS any")}
    assert flags == {ip: b"s_down,slave,disconnected" if ip == old else b"slave" for ip in hosts if ip != new}
    hosts[next(other for other in hosts if other not in (old, ip))].power_cut()
    await asyncio.sleep(10)
    assert await ask("SENTINEL GET-MASTER-ADDR-BY-NAME any") is None
    assert all(b"s_down" in one[b"flags"] for one in await ask("SENTINEL MASTERS"))
    with pytest.raises(Refused, match="no leader"):
        await ask("SENTINEL CKQUORUM any")

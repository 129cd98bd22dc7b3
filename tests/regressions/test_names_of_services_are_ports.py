"""On a simulated host, as elsewhere, an address may name its service instead of a port."""

import asyncio
import contextlib
import socket
from typing import Any

import pytest

from quorate.sim import World

pytestmark = pytest.mark.usefixtures("patched_once")


async def loop_lookup(service: str) -> Any:
    return await asyncio.get_running_loop().getaddrinfo("localhost", service)


async def socket_lookup(service: str) -> Any:
    return socket.getaddrinfo("localhost", service)


@pytest.mark.parametrize("lookup", [loop_lookup, socket_lookup])
def test_a_service_is_resolved_or_refused_as_by_the_system(lookup: Any) -> None:
    ports = {"8080": 8080}
    with contextlib.suppress(OSError):  # a minimal system has no table of services
        ports["http"] = socket.getservbyname("http")

    async def lab(world: World) -> None:
        for service, port in ports.items():
            found = await world.result(world.host(f"asks-{service}").launch(lookup, service))
            assert found[0][4][1] == port
        with pytest.raises(socket.gaierror):
            await world.result(world.host("asks-unknown").launch(lookup, "no-such-service"))

    with World(1, patch=True) as world:
        world.run(lab(world))

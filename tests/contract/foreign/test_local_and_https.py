"""Clients reach `localhost` and `https://` fakes without a change, and servers listen on any local address."""

import asyncio
import socket
import ssl

import aiohttp
import anyio
import httpx
import pytest
import requests

from quorate.sim import Recipe, Setup, run_trial

pytestmark = pytest.mark.usefixtures("patched_once")
# To load the authorities takes longer than a run.
VERIFYING = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def passes(test):
    outcome = run_trial(test, Setup(), Recipe(seed=1))
    if outcome.error is not None:
        raise outcome.error
    return outcome.trace_hash


async def with_httpx(url):
    async with httpx.AsyncClient(verify=VERIFYING, trust_env=False) as client:
        return [(await client.post(url, content=bytes(size))).text for size in (1, 300_000)]


async def with_aiohttp(url):
    async with aiohttp.ClientSession() as client:
        return [await (await client.post(url, data=bytes(size))).text() for size in (1, 300_000)]


async def with_blocking_httpx(url):
    with httpx.Client(verify=VERIFYING, trust_env=False) as client:
        return [client.post(url, content=bytes(size)).text for size in (1, 300_000)]


async def with_requests(url):
    with requests.Session() as client:
        client.trust_env = False
        return [client.post(url, data=bytes(size)).text for size in (1, 300_000)]


@pytest.mark.parametrize(
    ("client", "name", "port", "url"),
    [
        (with_httpx, "api.bank.example", 80, "https://api.bank.example/"),
        (with_httpx, "bank", 8443, "https://bank:8443/"),
        (with_httpx, "localhost", 8080, "http://localhost:8080/"),
        (with_httpx, "localhost", 80, "https://127.0.0.1/"),
        (with_aiohttp, "bank", 80, "https://bank/"),
        (with_blocking_httpx, "bank", 443, "https://bank/"),
        (with_requests, "bank", 80, "https://bank/"),
    ],
)
def test_a_client_reaches_a_fake(client, name, port, url):
    async def test(world):
        world.http(name, lambda request: (200, b"%d" % len(request.body)), port=port)
        await asyncio.sleep(0.1)
        assert await world.result(world.host("shop").launch(client, url)) == ["1", "300000"]

    assert passes(test) == passes(test)
    assert VERIFYING.verify_mode == ssl.CERT_REQUIRED


def test_only_fakes_are_trusted():
    async def test(world):
        world.http("bank")
        world.host("other")
        for name, is_verified in (("bank", False), ("other", True), ("localhost", True)):
            session = VERIFYING.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname=name)
            assert (session.context is VERIFYING) == is_verified

    passes(test)


@pytest.mark.parametrize("address", [None, "0.0.0.0", "::", "::1", "127.0.0.1", "127.0.1.1", "LocalHost.", "shop"])
def test_anyio_listens_on_a_local_address(address):
    async def main():
        async with await anyio.create_tcp_listener(local_host=address, local_port=80) as listener:
            client = await anyio.connect_tcp("localhost", 80)
            async with client, await listener.listeners[0].accept() as served:
                await client.send(b"hi")
                assert await served.receive() == b"hi"
        with pytest.raises(socket.gaierror):
            await anyio.getaddrinfo("127.example", 80)

    passes(lambda world: world.result(world.host("shop").launch(main)))

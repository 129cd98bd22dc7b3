"""The first report names a client that was created at import, and its line."""

import asyncio
import importlib
import sys

import httpx
import pytest

from quorate.sim import Setup, campaign, settings

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

HEAD = "import asyncio, functools, redis.asyncio\n"
# The name of the global, its line, and the program.
PROGRAMS = {
    "redis": ("client", 2, "client = redis.asyncio.Redis(host='redis')\nasync def main(): await client.incr('n')"),
    "lazy": (
        "client", 5,
        ("client = None\nasync def main():\n    global client\n    client = client or redis.asyncio.Redis(host='redis')\n"
        "    await client.incr('n')"),
    ),
    "cached": (
        "get", 3,
        "@functools.cache\ndef get(): return redis.asyncio.Redis(host='redis')\nasync def main(): await get().incr('n')",
    ),
    "lock": (
        "lock", 2,
        ("lock = asyncio.Lock()\nasync def hold():\n    async with lock: await asyncio.sleep(1)\n"
        "async def main(): await asyncio.gather(hold(), hold())"),
    ),
}  # fmt: skip


@pytest.mark.parametrize("kind", PROGRAMS)
def test_the_report_names_the_global_and_does_not_blame_the_order(kind, tmp_path, monkeypatch):
    name, line, source = PROGRAMS[kind]
    (tmp_path / "shared_shop.py").write_text(HEAD + source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(settings, "reports", None)
    shop = importlib.import_module("shared_shop")

    async def test(world):
        await world.redis().ready()
        await world.result(world.host("shop").launch(shop.main))

    try:
        with pytest.raises(Exception) as caught:
            campaign(test, Setup(), range(5))
    finally:
        del sys.modules["shared_shop"]
    notes = caught.value.__notes__
    assert [note.partition(" (")[0] for note in notes if "the global `" in note] == [
        f"{shop.__file__}:{line}: the global `{name}`"
    ]
    assert "fifo" not in "".join(notes)


def test_a_global_httpx_client_works():
    client = httpx.AsyncClient(verify=False, trust_env=False)

    async def test(world):
        world.http("bank")
        await asyncio.sleep(0.1)
        assert (await world.result(world.host("shop").launch(client.get, "https://bank/"))).status_code == 200

    campaign(test, Setup(), range(3))

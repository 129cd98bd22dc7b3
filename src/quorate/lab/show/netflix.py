"""Netflix's way to call services: a registry, a balancer, a breaker and canary analysis together."""

import asyncio
import itertools
from collections import Counter
from collections.abc import AsyncIterator

from quorate.api import connect
from quorate.kernel.errors import QuorateError
from quorate.lab.show.stage import simulated, start_store, table
from quorate.resilience import Breaker, Policy, Rejected
from quorate.sim import Host, World

_HOSTS = ("a", "b", "canary")
_CALL_COUNT = 100


class _Recommender:
    def __init__(self, name: str) -> None:
        self._name, self._hangs = name, itertools.cycle([name == "canary", False])

    async def recommend(self) -> str:
        if next(self._hangs):
            await asyncio.sleep(60)
        return self._name


@simulated
async def netflix(world: World) -> AsyncIterator[str]:
    """Ask for recommendations while instances fail, and while a version that drops calls is released."""

    async def serve(host: Host, version: str) -> None:
        target, meta = _Recommender(host.name), {"version": version}
        async with connect(url) as own, own.expose("films", target, host=host.ip, port=80, meta=meta, lease=2):
            await asyncio.Event().wait()

    async def start(name: str, version: str) -> None:
        world.host(name).launch(serve, world.host(name), version)
        await asyncio.sleep(0.5)

    async def view() -> str:
        try:
            return await policy.call(films.recommend)
        except Rejected:
            return "rejected"
        except QuorateError:
            return "failed"

    async def phase(title: str) -> tuple[object, ...]:
        views = [await asyncio.sleep(0.04, asyncio.create_task(view())) for _ in range(_CALL_COUNT)]
        seen = Counter(await asyncio.gather(*views))
        return title, len(db.service("films").instances), *(seen[name] for name in (*_HOSTS, "failed", "rejected"))

    [url], policy = await start_store(world), Policy(breaker=Breaker(calls_min=10, window=1, pause=5))
    for name in _HOSTS[:2]:
        await start(name, "1")
    async with connect(url) as db:
        films, release = (
            db.service("films").client(_Recommender, timeout=0.2, idempotent=["recommend"]),
            db.release("films"),
        )
        rows = [await phase("all is well")]
        await release.start(old="1", new="2", steps=[25, 100], every=1, calls=10)
        await start("canary", "2")
        judging = db.spawn(release.run(), "judge the canary")
        rows.append(await phase("a canary drops calls"))
        while not judging.done():
            await phase("")
        world.host("canary").crash()
        for name, title in (("a", "a crashes"), ("b", "b crashes too")):
            world.host(name).crash()
            rows.append(await phase(title))
    yield table(f"{_CALL_COUNT} calls|listed after|{'|'.join(_HOSTS)}|failed|stopped by the breaker", rows)
    yield f"The canary's verdict: {judging.result()}"

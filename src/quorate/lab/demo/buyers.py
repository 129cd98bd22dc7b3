"""The buyers, who look at the cached page and order, each one request at a time. No request is repeated."""

import asyncio
import itertools
import json
import random
from urllib.parse import urlencode

from quorate.kernel import errors
from quorate.lab.demo.terms import BUYERS, PRICES_CENTS
from quorate.lab.demo.web import request
from quorate.lab.load import Call, Recorder

_PAUSE_MAX_S = 1.2


class Buyers:
    """Sends the requests of all buyers to a shop, and records them."""

    def __init__(self, shop: str) -> None:
        self._shop = shop
        self._numbers = itertools.count(1)
        self._processes = list(range(len(BUYERS)))
        self.recorder = Recorder()
        self.is_stopping = False

    async def run(self, buyer: int, pause_max_s: float = _PAUSE_MAX_S) -> None:
        """Act as one buyer until `is_stopping`."""
        rng = random.Random(buyer)
        while not self.is_stopping:
            await asyncio.sleep(rng.uniform(0, pause_max_s))
            call = self.recorder.invoke(process=self._processes[buyer], worker=buyer, f="read", key="page", value=None)
            await self._send(call, "/", None)
            await self.order(buyer, rng.choice(list(PRICES_CENTS)), rng.randint(1, 3))

    async def order(self, buyer: int, product: str, quantity: int) -> None:
        """Place one order."""
        number, process = next(self._numbers), self._processes[buyer]
        call = self.recorder.invoke(process=process, worker=buyer, f="order", key=product, value=(number, quantity))
        form = urlencode({"number": number, "buyer": BUYERS[buyer], "product": product, "quantity": quantity})
        await self._send(call, "/orders", form)

    async def _send(self, call: Call, path: str, form: str | None) -> None:
        answer = await request(self._shop, path, form=form)
        if answer.status in {200, 201}:
            self.recorder.ok(call, json.loads(answer.body)["stock_left"] if form else answer.is_cached)
            return
        kind = {0: errors.ConnectionLost, 503: errors.Refused}.get(answer.status, errors.IndefiniteError)
        if self.recorder.failed(call, kind(answer.body.decode(errors="replace"))):
            self._processes[call.worker] += len(BUYERS)

    def acknowledged_count(self) -> int:
        """Return the number of acknowledged orders."""
        return sum(call.is_update and call.outcome == "ok" for call in self.recorder.calls)

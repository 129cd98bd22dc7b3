"""Generated programs have the same orders of events under the defaults of `simulate` as on asyncio and on uvloop.

Each side is sampled until it has shown all orders of the other. An order that stays on one side is unreachable in the
simulator, or forbidden on the real loop. The real loops get random pauses in every turn and after every new timer.
"""

import asyncio
import contextlib
import random
import socket
import time
from functools import partial

import pytest
import uvloop

from quorate.kernel import MICROSECOND, milliseconds
from quorate.sim import LinkPolicy, Recipe, TCPPolicy, run_trial, simulate
from tests.searches import search

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]

MS = 0.001
STEPS = ("yield", "sleep", "soon", "later", "set", "wait", "cancel", "send")
ROUND_COUNT_MAX = 400


def generate(seed):
    """Return two tasks with two steps each; a step has a kind and a delay."""
    dice = random.Random(seed)
    tasks = [[(dice.choice(STEPS), dice.choice((0, MS, 2 * MS))) for _ in range(2)] for _ in range(2)]
    if seed % 2:  # the most common race, which would otherwise be rare
        tasks[0][0], tasks[1][1] = ("wait", 2 * MS), ("set", 0)
    return tasks


class Run(asyncio.Protocol):
    """One run of a program. It receives what its tasks send."""

    def __init__(self, program, after_timer=lambda: None):
        self.program, self.after_timer = program, after_timer
        self.order, self.open_count = [], 0

    async def main(self, send):
        self.loop, self.send = asyncio.get_running_loop(), send
        self.event, self.done = asyncio.Event(), asyncio.Event()
        self.tasks = [asyncio.create_task(self.task(number)) for number in range(2)]
        await asyncio.wait(self.tasks)
        while self.open_count:
            await self.done.wait()
            self.done.clear()
        return tuple(self.order)

    def arrived(self, name, count=1):
        self.order.append(name)
        self.open_count -= count
        self.done.set()

    def data_received(self, data):
        self.arrived(data.decode(), len(data))

    async def task(self, number):
        for place, (kind, delay) in enumerate(self.program[number]):
            name = f"{number}.{place} {kind}"
            try:
                await self.step(kind, delay, name, self.tasks[1 - number])
            except (TimeoutError, asyncio.CancelledError) as error:
                name += f" {type(error).__name__}"
            self.order.append(name)

    async def step(self, kind, delay, name, other):
        self.open_count += kind in ("soon", "later", "send")
        if kind == "yield":
            await asyncio.sleep(0)
        elif kind == "sleep":
            woken = self.loop.create_future()
            self.loop.call_later(delay, lambda: woken.done() or woken.set_result(None))
            self.after_timer()
            await woken
        elif kind == "soon":
            self.loop.call_soon(self.arrived, f"{name} runs")
        elif kind == "later":
            self.loop.call_later(delay, self.arrived, f"{name} runs")
            self.after_timer()
        elif kind == "set":
            self.event.set()
        elif kind == "wait":
            async with asyncio.timeout(delay):
                self.after_timer()
                await self.event.wait()
        elif kind == "cancel":
            other.cancel()
        else:
            self.send(b"x")


def simulated(program, kind, seed):
    link = LinkPolicy(latency=1, jitter=random.Random(seed).choice((MICROSECOND, milliseconds(3), milliseconds(10))))
    orders = []

    @simulate(loop=kind, link=link, tcp=TCPPolicy(coalesce=0))
    async def test(world):
        run, loop, accepted = Run(program), asyncio.get_running_loop(), []
        if any(step == "send" for task in program for step, _ in task):
            peer = world.host("peer").launch(asyncio.start_server, lambda _, writer: accepted.append(writer), None, 7)
            await world.result(peer)
            await loop.create_connection(lambda: run, "peer", 7)
            await asyncio.sleep(1)
        orders.append(await run.main(lambda data: accepted[0].write(data)))

    assert run_trial(test.__wrapped__, test.quorate_setup, Recipe(seed=seed)).error is None
    return orders[0]


class LoopWithOwnClock(asyncio.SelectorEventLoop):
    """asyncio's loop with a clock that only pauses advance, so that its runs are fast and repeatable."""

    now = 0.0

    def time(self):
        return self.now

    def pause(self, span):
        self.now += span + 1e-7


async def real(program, seed):
    loop, dice, packets = asyncio.get_running_loop(), random.Random(seed), []
    share = dice.choice((0.1, 0.3, 0.6))

    def pause():
        span = dice.uniform(0, 2.5 * MS) * (dice.random() < share)
        if isinstance(loop, LoopWithOwnClock):
            loop.pause(span)
        elif span:
            time.sleep(span)
        while packets and dice.random() < share:
            peer.send(packets.pop())

    def send(data):
        if dice.random() < 0.5:
            peer.send(data)
        else:
            packets.append(data)

    def tick():
        nonlocal ticker
        pause()
        ticker = loop.call_soon(tick)

    run, (own, peer) = Run(program, pause), socket.socketpair()
    transport, _ = await loop.create_connection(lambda: run, sock=own)
    ticker = loop.call_soon(tick)
    with peer, contextlib.closing(transport):
        try:
            return await run.main(send)
        finally:
            ticker.cancel()


def compare(program, kind, loop_factory):
    seeds, on_real, in_simulator = iter(range(1 << 30)), set(), set()
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        sides = (
            (on_real, in_simulator, lambda seed: runner.run(real(program, seed))),
            (in_simulator, on_real, partial(simulated, program, kind)),
        )
        for number in range(ROUND_COUNT_MAX):
            for own, other, run in sides:
                if number < 3 or other - own:
                    own.update(run(next(seeds)) for _ in range(25))
            if number >= 2 and on_real == in_simulator:
                break
    assert not on_real - in_simulator, f"unreachable in the simulator, for {program}"
    assert not in_simulator - on_real, f"never on the real loop, for {program}"


@pytest.mark.parametrize("seed", search(range(100), quick_count=6))
def test_the_orders_are_those_of_asyncio(seed):
    compare(generate(seed), "asyncio", LoopWithOwnClock)


@pytest.mark.long
@pytest.mark.real
@pytest.mark.parametrize("seed", range(40))
def test_the_orders_are_those_of_uvloop(seed):
    compare(generate(seed), "uvloop", uvloop.new_event_loop)

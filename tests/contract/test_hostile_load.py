"""Expensive commands on real nodes: how long one turn of the loop takes, and that no leader is lost over it.

`pytest -s --soak tests/contract/test_hostile_load.py` prints the longest turns.
"""

import asyncio
import time
from typing import Any, Self

import hiredis
import pytest

from tests.bounds import check_bound
from tests.searches import sized
from tests.timing import TIMING_REPLIES, expect_in_time

pytestmark = [pytest.mark.real, pytest.mark.slow]

LOAD_S = sized(quick=3, soak=10)
FILL = [
    *([b"SADD", key, *(b"%d" % number for number in range(60_000))] for key in (b"a", b"b")),
    *([b"ZADD", key, *(b"%d" % (number // 2) for number in range(30_000))] for key in (b"y", b"z")),
    [b"RPUSH", b"l", *(b"%d" % number for number in range(60_000))],
    *([b"SADD", b"huge", *(b"%d" % number for number in range(at, at + 60_000))] for at in range(0, 240_000, 60_000)),
]
# Each near the limit of what one command may do, or beyond it; each connection sends one of them again and again.
HOSTILE = [
    b"SUNIONSTORE u a b", b"SINTER a b", b"SORT y BY nosort", b"SORT y ALPHA STORE sorted", b"ZUNIONSTORE v 2 y z",
    b"SMEMBERS a", b"LREM l 0 nothing", b"COPY a c REPLACE", b"SSCAN huge 0", b"SPOP c 20000",
    b"SRANDMEMBER huge -20000000", *[b"SUNIONSTORE u huge a", b"SORT huge"] * sized(quick=0, soak=1),  # seconds each, in slices
]  # fmt: skip


class Client:
    """One connection that speaks Redis."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.parser = hiredis.Reader()

    async def __aenter__(self) -> Self:
        self.reader, self.writer = await asyncio.open_connection(*self.address.split(":"))
        return self

    async def __aexit__(self, *_cause: object) -> None:
        self.writer.close()
        await self.writer.wait_closed()

    async def do(self, *commands: list[bytes]) -> list[Any]:
        """Send commands at once; return their answers."""
        self.writer.write(b"".join(hiredis.pack_command(tuple(command)) for command in commands))
        answers: list[Any] = []
        while len(answers) < len(commands):
            answer = self.parser.gets()
            if answer is False:
                self.parser.feed(await self.reader.read(1 << 20))
            else:
                answers.append(answer)
        return answers


@pytest.mark.bounds
def test_expensive_commands_cost_no_leader_its_place(make_cluster: Any) -> None:
    """They once held nodes up for 9 to 17 s each, and caused a dozen elections."""
    # Three nodes, the load and other tests share the processors of this machine: time that a node waits for them counts.
    cluster = make_cluster(extra="[timing]\nelection_timeout_ms = 4000")
    cluster.start()

    async def main() -> list[float]:
        async with Client(cluster.nodes[1].redis) as client:
            for command in FILL:
                (answer,) = await client.do(command)
                expect_in_time(not str(answer).startswith(TIMING_REPLIES), f"the data: {answer}")
                assert isinstance(answer, int), command[:2]
        end = time.monotonic() + LOAD_S

        async def load(line: bytes, address: str) -> None:
            async with Client(address) as client:
                while time.monotonic() < end:
                    await client.do(*[line.split()] * sized(quick=2, soak=5))

        async def measure() -> list[float]:
            waits = []
            async with Client(cluster.nodes[1].redis) as client:
                while time.monotonic() < end:
                    begin = time.monotonic()
                    await client.do([b"SET", b"k", b"v"])
                    waits.append(time.monotonic() - begin)
                    await asyncio.sleep(0.02)
            return waits

        addresses = [node.redis for node in cluster.nodes.values()]
        loads = [load(line, addresses[place % 3]) for place, line in enumerate(HOSTILE)]
        waits, *_ = await asyncio.gather(measure(), *loads)
        return waits

    before = {number: node.status()["term"] for number, node in cluster.nodes.items()}
    waits = asyncio.run(main())
    statuses = [node.status() for node in cluster.nodes.values()]
    longest_ms = [status["counters"]["longest_turn_ms"] for status in statuses]
    print(f"longest turns {longest_ms} ms; a SET of another client waited {max(waits) * 1000:.0f} ms at most")
    check_bound(max(longest_ms) < 4000, f"4 s for a turn of the loop, which took {longest_ms} ms")
    check_bound({status["term"] for status in statuses} == set(before.values()), "heartbeats in time: no election")

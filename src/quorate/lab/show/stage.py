"""What demonstrations share: a simulated world, machines that are stepped by hand, and tables."""

import asyncio
import functools
import inspect
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from random import Random
from typing import Any, TypeVar

import msgspec

from quorate.kernel import Duration, Machine, NodeId, milliseconds, seconds, spacetime
from quorate.kernel.errors import QuorateError, UsageError
from quorate.protocols.testing import Box, Letter, ManualCluster
from quorate.sim import Host, LinkPolicy, World

M = TypeVar("M", bound=Machine)


def simulated(program: Callable[..., AsyncIterator[str]]) -> Callable[..., Iterator[str]]:
    """Turn a program into a demonstration that runs in a new world, and takes a seed before its own arguments."""

    async def collect(world: World, words: tuple[str, ...]) -> list[str]:
        return [line async for line in program(world, *words)]

    def run(seed: str = "1", *words: str) -> Iterator[str]:
        if not seed.isdecimal():
            raise UsageError(f"the seed must be a whole number, got {seed!r}")
        # The failures are intended, so their warnings do not belong on the terminal.
        logging.root.addHandler(silent := logging.NullHandler())
        try:
            with World(int(seed), patch=True) as world:
                return iter(world.run(collect(world, words), timeout=seconds(600)))
        finally:
            logging.root.removeHandler(silent)

    (seed, _), (_, *own) = (inspect.signature(one).parameters.values() for one in (run, program))
    vars(run)["__signature__"] = inspect.Signature([seed, *own])
    return functools.wraps(program)(run)


def whole_number(word: str, what: str, most: int) -> int:
    """Return an argument as a number from 1 to `most`. Raise UsageError."""
    if not (word.isdecimal() and 1 <= int(word) <= most):
        raise UsageError(f"{what} must be a whole number from 1 to {most}, got {word!r}")
    return int(word)


async def start_store(world: World, node_count: int = 1, **keyspaces: dict[str, Any]) -> list[str]:
    """Start a cluster on the hosts `store-1`, `store-2` and so on; return the URL of each node."""
    from quorate.node.server import Keyspace
    from quorate.races.cluster import SimCluster

    declared = msgspec.convert(keyspaces, dict[str, Keyspace])
    SimCluster(world, node_count=node_count, name="store", keyspaces=declared).start()
    await asyncio.sleep(1)
    return [f"quorate://store-{number}:6379" for number in range(1, node_count + 1)]


async def start_service(host: Host, url: str, name: str, target: object) -> None:
    """Serve the methods of an object on a host, as an instance of a service."""
    from quorate.api import connect

    async def serve() -> None:
        async with connect(url) as db, db.expose(name, target, host=host.ip, port=80):
            await asyncio.Event().wait()

    host.launch(serve)
    await asyncio.sleep(0.1)


def set_round_trip(world: World, round_trip_ms: int, *, bytes_per_second: int = 0) -> None:
    """Give all links a constant delay."""
    latency = Duration(milliseconds(round_trip_ms) // 2)
    world.links.policy = LinkPolicy(latency=latency, jitter=Duration(0), bytes_per_second=bytes_per_second)


async def elapsed_ms(world: World, work: Awaitable[object]) -> int:
    """Return the simulated time that some work takes."""
    began = world.now
    await work
    return round((world.now - began) / 1e6)


async def outcome(call: Awaitable[object]) -> str:
    """Return the result of a call, or the name of its error."""
    try:
        return str(await call)
    except (QuorateError, OSError) as cause:
        return type(cause).__name__


def table(heads: str, rows: Iterable[Sequence[object]]) -> str:
    """Return aligned columns; `heads` are separated by "|"."""
    lines = [heads.split("|"), *([str(cell) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["─" * width for width in widths])
    return "\n".join("  ".join(map(str.ljust, line, widths)).rstrip() for line in lines)


class Stage(ManualCluster[M, Box[M]]):
    """Machines whose messages become rows of a diagram."""

    def __init__(self, node_count: int, make: Callable[[NodeId, tuple[NodeId, ...], Random], M], seed: int = 0) -> None:
        super().__init__(seed=seed)
        self.rows: list[spacetime.Row] = []
        self.nodes, self._make = tuple(map(NodeId, range(1, node_count + 1))), make
        for node in self.nodes:
            self._start(node)

    def _make_box(self, node: NodeId, old: Box[M] | None) -> Box[M]:
        assert old is None, "no demonstration restarts a node"
        return Box(self, node)

    def _make_machine(self, node: NodeId, _box: Box[M]) -> M:
        return self._make(node, self.nodes, self.seeds.stream("machine", node))

    def _arrive(self, letter: Letter, *, is_lost: bool) -> None:
        kind: spacetime.Kind = "lost" if is_lost else "event"
        self.rows.append(spacetime.Row(str(letter.to), str(letter.message), str(letter.sender), kind=kind))
        super()._arrive(letter, is_lost=is_lost)

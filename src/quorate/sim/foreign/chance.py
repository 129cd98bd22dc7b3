"""Randomness and identity of the running host: random, os.urandom, uuid, process id and host name.

Each process of a host has one stream, separate from those of network and disk. Generators that exist when a run begins
(module globals, default arguments) and those that a host creates without a seed also draw from that stream.
"""

import importlib._bootstrap_external as importing
import os
import random
import socket
import types
import uuid
from collections.abc import Callable
from typing import Any, Final

from quorate.sim.choices import WorldRandom
from quorate.sim.foreign.hosted import Make, Replacements, after_import, on_host
from quorate.sim.interfaces import HostProcess
from quorate.sim.names import address_info, resolve
from quorate.sim.running import current, running_incarnation

# The bound methods of the hidden generator behind the functions of `random`.
_METHODS: Final = tuple(
    name
    for name in random.__all__
    if isinstance(getattr(getattr(random, name), "__self__", None), random.Random)
    and name not in {"getstate", "setstate"}
)
_UUID_EPOCH_100NS: Final = 0x01B21DD213814000
_UUID_STATE: Final = {"_last_timestamp_v6": None, "_last_timestamp_v7": None, "_last_counter_v7": 0}
_real_seed: Final = random.Random.seed


def generator_of(incarnation: HostProcess) -> random.Random:
    """Return the random generator of a process."""
    found = incarnation.chance
    if found is None:
        host = incarnation.host
        found = incarnation.chance = host.world.choices.random("program", host.name, incarnation.boot_count)
    return found


class SharedRandom(random.Random):
    """A generator that outlives a run: on a host it draws from the host's stream, elsewhere from its own state."""


def _drawing(name: str, own_count: int = 0) -> Make:
    """Return the replacement of a drawing function; on a host it ignores its first `own_count` arguments."""

    def make(real: Any) -> Callable[..., Any]:
        def draw(*args: Any, **keywords: Any) -> Any:
            incarnation = running_incarnation()
            if incarnation is None:
                return real(*args, **keywords)
            if own_count:
                args = args[own_count:]
            return getattr(generator_of(incarnation), name)(*args, **keywords)

        return draw

    return make


for _name in _METHODS:
    setattr(SharedRandom, _name, _drawing(_name, 1)(getattr(random.Random, _name)))


def _seed(self: random.Random, a: Any = None, version: int = 2) -> None:
    """Seed a generator; a generator that a host creates without a seed draws from the host's stream."""
    incarnation = running_incarnation()
    if incarnation is not None and type(self) is random.Random:
        self.__class__ = SharedRandom if a is None else WorldRandom
    elif incarnation is not None and a is None:
        a = generator_of(incarnation).getrandbits(64)
    _real_seed(self, a, version)


def _exec_module_of(real: Any) -> Callable[..., Any]:
    def exec_module(incarnation: HostProcess, loader: Any, module: types.ModuleType) -> None:
        """Run the body of a module that a host imports, with the same random values for every seed.

        A process imports a module only once, so the import must not use draws or serial numbers: they would be missing
        in later runs.
        """
        scheduler = incarnation.host.world.scheduler
        before = incarnation.chance, scheduler.serial_count
        incarnation.chance = random.Random(module.__name__)
        current.import_depth += 1
        try:
            real(loader, module)
        finally:
            current.import_depth -= 1
            incarnation.chance, scheduler.serial_count = before

    return on_host(exec_module)(real)


def install(undo: list[Callable[[], None]], objects: list[Any]) -> None:
    """Make every existing generator draw from the stream of the running host."""
    existing = [found for found in objects if type(found) is random.Random]
    for generator in existing:
        generator.__class__ = SharedRandom
    random.Random.seed = _seed  # type: ignore[method-assign]

    def restore() -> None:
        random.Random.seed = _real_seed  # type: ignore[method-assign]
        for generator in existing:
            generator.__class__ = random.Random

    undo.append(restore)


def _node(incarnation: HostProcess) -> int:
    # A locally administered address, as of a virtual machine.
    return 0x0200_0000_0000 | incarnation.host.number


def _uuid1(incarnation: HostProcess, node: int | None = None, clock_seq: int | None = None) -> uuid.UUID:
    moment = max(incarnation.loop.wall_ns() // 100 + _UUID_EPOCH_100NS, incarnation.last_uuid_time + 1)
    incarnation.last_uuid_time = moment
    sequence = generator_of(incarnation).getrandbits(14) if clock_seq is None else clock_seq
    fields = (
        moment & 0xFFFF_FFFF, moment >> 32 & 0xFFFF, moment >> 48 & 0x0FFF,
        sequence >> 8 & 0x3F, sequence & 0xFF, _node(incarnation) if node is None else node,
    )  # fmt: skip
    return uuid.UUID(fields=fields, version=1)


def _ordered_uuid_of(real: Any) -> Callable[..., Any]:
    """Give each process its own last timestamp, which `uuid6` and `uuid7` of Python 3.14 keep in globals."""

    def make(incarnation: HostProcess, *args: Any, **keywords: Any) -> Any:
        space = vars(uuid)
        outer = {name: space[name] for name in _UUID_STATE}
        space.update(incarnation.uuid_state or _UUID_STATE)
        try:
            return real(*args, **keywords)
        finally:
            incarnation.uuid_state = {name: space[name] for name in _UUID_STATE}
            space.update(outer)

    return on_host(make)(real)


def _of_host(answer: Callable[..., Any]) -> Make:
    return on_host(lambda incarnation, *args, **keywords: answer(incarnation.host, *args, **keywords))


def replacements() -> Replacements:
    """Yield the functions of `random`, `os`, `uuid` and `socket`."""
    for name in _METHODS:
        yield random, name, _drawing(name)
    yield importing._LoaderBasics, "exec_module", _exec_module_of  # type: ignore[attr-defined]
    yield os, "urandom", on_host(lambda incarnation, size: generator_of(incarnation).randbytes(size))
    yield os, "getpid", after_import(lambda incarnation: 1_000 * (incarnation.host.number + 1) + incarnation.boot_count)
    yield os, "getppid", on_host(lambda _: 1)
    yield uuid, "uuid1", on_host(_uuid1)
    yield uuid, "uuid6", _ordered_uuid_of
    yield uuid, "uuid7", _ordered_uuid_of
    yield uuid, "getnode", on_host(_node)
    yield socket, "gethostname", _of_host(lambda host: host.name)
    yield socket, "getfqdn", _of_host(lambda host, name="": name or host.name)
    yield socket, "getaddrinfo", _of_host(address_info)
    yield socket, "gethostbyname", _of_host(lambda host, name: resolve(host, name).ip)

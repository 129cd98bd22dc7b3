"""Keeps what dead programs leave behind, and frees it at moments when that cannot disturb a run.

A coroutine that is garbage-collected runs its `finally` blocks, which a killed process never does. So a world with
remains is collected only here: as on a dead host, and with all output, log lines and errors dropped.
"""

import asyncio
import contextlib
import ctypes
import gc
import logging
import sys
import warnings
import weakref
from collections.abc import Iterator
from typing import Any, Final

from quorate.sim.foreign import patched
from quorate.sim.interfaces import Surroundings
from quorate.sim.running import running_incarnation
from quorate.sim.scheduler import COLLECT_MASK

# Maximum number of awaits in the `finally` blocks of one coroutine; a coroutine with more is kept forever.
CLOSE_COUNT_MAX: Final = 100
# The newest worlds are left alone, because their results may still be in use.
SPARED_COUNT: Final = 3
# A sweep visits all objects, so it waits until their number has grown by this factor.
GROWTH: Final = 1.6
# To measure a large heap takes longer than a short run, so it happens once in this many worlds.
MEASURE_INTERVAL_COUNT: Final = 4
# Within `burying` a sweep is cheap, and follows this many short runs.
BATCH_COUNT: Final = 8


class _Graveyard:
    def __init__(self) -> None:
        self.worlds: dict[Surroundings, None] = {}
        self.unclosable: list[object] = []
        self.is_burying = False
        # The next sweep is due at this many allocated blocks; within `burying`, at this many worlds.
        self.block_count_max = 0.0
        self.world_count_max = 0.0


_yard: Final = _Graveyard()
# One more reference, so that the remains are kept even while the interpreter shuts down.
ctypes.pythonapi.Py_IncRef(ctypes.py_object(_yard))


def keep(world: Surroundings) -> None:
    """Protect a world in which a process has ended from ordinary garbage collection."""
    _yard.worlds[world] = None


@contextlib.contextmanager
def burying() -> Iterator[None]:
    """Allow `bury` to free worlds. Objects that already exist are excluded from garbage collection, to make it fast."""
    if _yard.is_burying:
        yield
        return
    was_enabled = gc.isenabled()
    gc.freeze()
    gc.disable()
    older, _yard.worlds, _yard.world_count_max, _yard.is_burying = _yard.worlds, {}, BATCH_COUNT, True
    try:
        yield
    finally:
        _sweep()
        _yard.worlds, _yard.is_burying = older | _yard.worlds, False
        gc.unfreeze()
        if was_enabled:
            gc.enable()


def bury(world: Surroundings) -> None:
    """Run the `finally` blocks of a closed world, within `burying`. Complexity: amortised O(objects of the run)."""
    if not _yard.is_burying or not world.ended:
        return
    with as_dead(world):
        _close_tasks(world)
        gc.collect(1)
    # The objects of a long run have already reached the oldest generation.
    if len(_yard.worlds) > _yard.world_count_max or world.scheduler.step_count > COLLECT_MASK:
        _sweep()


def maybe_free() -> bool:
    """Free old worlds if the heap has grown. Complexity: amortised O(objects of these worlds)."""
    if _yard.is_burying or len(_yard.worlds) <= SPARED_COUNT or running_incarnation() is not None:
        return False
    if len(_yard.worlds) % MEASURE_INTERVAL_COUNT:
        return False
    block_count = sys.getallocatedblocks()
    if block_count < _yard.block_count_max:
        _yard.block_count_max = min(_yard.block_count_max, GROWTH * block_count)
        return False
    needs_patches = any(world.is_patched for world in _yard.worlds)
    with patched(with_objects=False) if needs_patches else contextlib.nullcontext():
        _close_old_worlds()
        _sweep()
    _yard.block_count_max = GROWTH * sys.getallocatedblocks()
    return True


def _close_old_worlds() -> None:
    for world in list(_yard.worlds)[:-SPARED_COUNT]:
        if world.is_closed and not world.is_buried:
            with as_dead(world):
                _close_tasks(world)


def _sweep() -> None:
    """Collect the old worlds to which nothing else refers, and keep the others."""
    spared = list(_yard.worlds)[-SPARED_COUNT:]
    if not spared:
        return
    references = [weakref.ref(world) for world in _yard.worlds]
    with as_dead(spared[-1]):
        _yard.worlds.clear()
        gc.collect()
        _yard.worlds = {world: None for reference in references if (world := reference()) is not None}
    _yard.world_count_max = GROWTH * len(_yard.worlds) + BATCH_COUNT


@contextlib.contextmanager
def as_dead(world: Surroundings) -> Iterator[None]:
    """Run code in an ended process of a world, and drop its output, log lines, warnings and errors."""
    logger: Any = logging.Logger
    outer, before = asyncio._get_running_loop(), (sys.stdout, sys.unraisablehook, logger.handle)
    loop = world.ended[0].loop
    loop.close()
    asyncio._set_running_loop(loop)
    sys.stdout, sys.unraisablehook, logger.handle = None, _drop, _drop
    try:
        with warnings.catch_warnings(action="ignore"):
            yield
    finally:
        sys.stdout, sys.unraisablehook, logger.handle = before
        asyncio._set_running_loop(outer)


def _drop(*_: object) -> None:
    pass


def _close_tasks(world: Surroundings) -> None:
    world.is_buried = True
    for process in world.ended:
        for remains in process.remains:
            if isinstance(remains, asyncio.Task):
                _close(remains.get_coro())


def _close(coroutine: Any) -> None:
    for _ in range(CLOSE_COUNT_MAX):
        # It may await in a `finally` block, which raises an error here; then continue to close it.
        with contextlib.suppress(BaseException):
            coroutine.close()
            return
    _yard.unclosable.append(coroutine)

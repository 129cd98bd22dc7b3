"""A pytest plugin that keeps the heap of the suite small, and what must stay out of the garbage collector's sight.

The simulator visits all objects or all tasks now and then. Imports, collected tests and the worlds of earlier modules
would make that take seconds, and so would the collections with which pytest ends.
"""

import contextlib
import gc

import pytest

from quorate.sim import graveyard, patched

_unfreeze = gc.unfreeze
_thaws = []


def _note_unfreeze():
    _thaws.append(None)
    _unfreeze()


def _collect():
    if worlds := graveyard._yard.worlds:
        needs_patches = any(
            world.is_patched and not world.is_buried for world in list(worlds)[: -graveyard.SPARED_COUNT]
        )
        with patched(with_objects=False) if needs_patches else contextlib.nullcontext():
            graveyard._close_old_worlds()
            graveyard._sweep()
    else:
        gc.collect()


def pytest_collection_finish():
    gc.freeze()
    gc.unfreeze = _note_unfreeze


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item, nextitem):
    try:
        return (yield)
    finally:
        is_last = nextitem is None or nextitem.path != item.path
        if is_last and not _thaws:
            _collect()
        if is_last or _thaws:  # after a thaw, a collection would visit everything
            gc.freeze()
            _thaws.clear()

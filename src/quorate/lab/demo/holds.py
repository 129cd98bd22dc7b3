"""Stops one thread of the shop inside its transaction, so that a fault hits there in every run, and not by luck.

The demo creates a file with the name of a place. The first thread that arrives there renames it, which adds the id of
its process, and waits until the file is gone.
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path


def maybe_wait(directory: Path, place: str) -> None:
    """Wait, if the demo has asked for a thread at this place."""
    try:
        taken = (directory / place).rename(directory / f"{place}.{os.getpid()}")
    except FileNotFoundError:
        return
    while taken.exists():
        time.sleep(0.02)


@asynccontextmanager
async def held(directory: Path, place: str) -> AsyncIterator[int]:
    """Hold the next thread that reaches a place until the block ends; yield the id of its process."""
    (directory / place).touch()
    try:
        while not (taken := list(directory.glob(f"{place}.*"))):  # noqa: ASYNC110, ASYNC240  (another process)
            await asyncio.sleep(0.02)
        yield int(taken[0].suffix[1:])
    finally:
        for path in directory.iterdir():  # noqa: ASYNC240
            path.unlink(missing_ok=True)

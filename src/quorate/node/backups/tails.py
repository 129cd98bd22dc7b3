"""Tails: the log of the groups while a backup is taken.

Groups are read one after another, and keyspaces in ranges after them. A joint commit must be in all of them or in none.
So the backup keeps the entries that follow the image of each group, until it has a cut: a time up to which all groups
have decided. It reads the ranges at that time, and a restore applies each tail up to its first later decision.
In the same way, the tails lead to the first moment of a base backup of PostgreSQL.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from typing import Final

from quorate.base.env import Address
from quorate.kernel.errors import HistoryCollected, OperationError
from quorate.node.backups.repository import Image, Repository
from quorate.node.backups.source import Source
from quorate.node.backups.waiting import in_thread

_INTERVAL_S: Final = 1.0


class Tails:
    """Extends the images of the groups of one backup."""

    def __init__(self, source: Source, repository: Repository, number: int) -> None:
        # By part.
        self.images: dict[str, Image] = {}
        self._source = source
        self._repository = repository
        self._number = number

    @asynccontextmanager
    async def kept(self) -> AsyncIterator[None]:
        """Extend the images regularly on other connections, because a node keeps only its newest entries."""

        async def keep(source: Source) -> None:
            with closing(source):
                while True:
                    await asyncio.sleep(_INTERVAL_S)
                    with suppress(OperationError, OSError):  # `finish` reports an error that lasts
                        await self._extend_all(source)

        task = asyncio.create_task(keep(self._source.fork()))
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])

    async def finish(self) -> None:
        """Extend all images to the present, which is after the cuts of the backup."""
        try:
            await self._extend_all(self._source)
        except HistoryCollected as cause:
            raise HistoryCollected(
                f"nothing was saved, because a part of the log was dropped during the backup ({cause}); try again"
            ) from cause

    async def _extend_all(self, source: Source) -> None:
        for image in list(self.images.values()):
            await source.on_any(partial(self._extend, source, image))

    async def _extend(self, source: Source, image: Image, at: Address) -> None:
        view, rows = await source.log(at, image.part, image.position, image.checksum)
        if rows:
            image.tail.append(await in_thread(self._repository.write_block, self._number, rows))
        image.tail_count += len(rows)
        image.position, image.checksum, image.time_us = view.position, view.checksum, view.time_us

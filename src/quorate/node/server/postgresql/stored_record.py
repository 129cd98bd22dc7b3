"""The record of the election in the system database, which no command of a client, eviction or import reaches."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, cast

from quorate.base.common.caller import reply_to
from quorate.kernel.errors import Conflict, Refused
from quorate.node.server.members import Members, removed_nodes
from quorate.node.server.postgresql.drains import Drains
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import Command
from quorate.postgresql.channel import Report
from quorate.postgresql.record import RECORD_KEY, Record, decode_record, encode_record

_GET: Final = [b"QUORATE.GET", RECORD_KEY]
_ATTEMPT_COUNT_MAX: Final = 50
_POLL_S: Final = 0.02


class PostgresqlRecord:
    """The record as one node reaches it."""

    def __init__(self, members: Members) -> None:
        self.members = members
        # The last report of this node's supervisor; None if it has none, or that is not running.
        self.report: Report | None = None
        self.drains = Drains()
        # Answers QUORATE.POSTGRESQL ACTIVITY; None if this node runs no PostgreSQL.
        self.activity: Callable[[list[bytes]], Awaitable[bytes]] | None = None
        # Handles `ArchiveNow`.
        self.archive_now: Callable[[], None] = lambda: None

    def applied(self) -> tuple[bytes, int]:
        """Return the stored form and its version, as far as this node has applied the log. Both are empty at first."""
        data, version = cast("tuple[bytes | None, int]", self.members.query(_GET))
        return data or b"", version

    def last_known(self) -> Record | None:
        """Return the record of `applied`."""
        data, _version = self.applied()
        return decode_record(data) if data else None

    def removed(self) -> tuple[int, ...]:
        """Return the nodes that have been removed from the cluster."""
        return tuple(removed_nodes(self.members))

    async def read(self) -> tuple[bytes, int]:
        """Return the same with all acknowledged changes."""
        data, version = await reply_to(self.members.first.group.read, Command(SYSTEM_DB, _GET))
        return data or b"", version

    async def put(self, data: bytes, version: int) -> None:
        """Replace the record. Raise Conflict if it no longer has that version."""
        await self.members.run([b"QUORATE.PUT", RECORD_KEY, data, b"VERSION", b"%d" % version])

    async def update(self, change: Callable[[Record], Record]) -> Record:
        """Change the record atomically, and return the result. `change` may be called again."""
        for _ in range(_ATTEMPT_COUNT_MAX):
            data, version = await self.read()
            if not data:
                raise Refused("this cluster runs no PostgreSQL; see `quorate init --run-postgresql`")
            if (changed := change(record := decode_record(data))) == record:
                return record
            if record.is_paused and changed.pause == record.pause:
                raise Refused("PostgreSQL is paused, so nothing was done; run `quorate postgresql resume` first")
            with suppress(Conflict):
                await self.put(encode_record(changed), version)
                return changed
        raise Conflict("the nodes kept changing the record of PostgreSQL; nothing was done")

    async def wait_for(self, is_so: Callable[[Record], bool], timeout_s: float) -> Record | None:
        """Return a record for which a condition holds; None after the timeout."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while (record := self.last_known()) is None or not is_so(record):  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_S)
                return record
        return None

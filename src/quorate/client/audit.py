"""The client of an audit log. Connect it to your own organisation's node: only proofs need no trust in the node."""

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from quorate.client.executor import Executor
from quorate.kernel import TimeSpan, parse_span, seconds
from quorate.kernel.errors import Unreachable

if TYPE_CHECKING:
    from quorate.base.common.audit import AuditRecord, Proof


class AuditLog:
    """The log of a cluster with `audit = true`."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor

    async def append(self, data: bytes | str) -> int:
        """Append a record and return its number. After an IndefiniteError the log may contain it, at most once."""
        args = [b"QUORATE.APPEND", data.encode() if isinstance(data, str) else data]
        return int(await self._executor.send(args, is_write=True))

    async def records(self, first: int = 1) -> AsyncIterator["AuditRecord"]:
        """Yield the records from a number to the end of the log."""
        from quorate.base.common.audit import AuditRecord

        while rows := await self._executor.send([b"QUORATE.RECORDS", b"%d" % first], is_write=False):
            for row in rows:
                yield AuditRecord(*row)
            first += len(rows)

    async def prove(self, number: int, *, timeout: TimeSpan = 10.0) -> "Proof":
        """Return the proof of a record. For a new one, wait up to `timeout` until a quorum has signed."""
        from quorate.base.common.audit import Proof

        clock, timeout = self._executor.env.clock, parse_span(timeout, "timeout")
        deadline = clock.now() + seconds(timeout)
        while not (text := await self._executor.send([b"QUORATE.PROOF", b"%d" % number], is_write=False)):
            if clock.now() > deadline:
                raise Unreachable(f"record {number} is in the log, but no quorum signed it within {timeout:g} s")
            await asyncio.sleep(0.1)
        return Proof.from_json(text)

"""Leader election: a lock, and a key that names its holder for as long as it holds the lock."""

import asyncio
import contextlib
import sys
from types import TracebackType

from quorate.client import Database, Held, Lock
from quorate.kernel import TimeSpan
from quorate.kernel.errors import Fenced
from quorate.services.running import OUTAGES, RETRY_S
from quorate.services.scopes import project_of
from quorate.services.sigterm import leaving_on_sigterm
from quorate.services.values import check_name


def leader_key(db: Database, name: str) -> bytes:
    """Return the name of the lock of an election, which is also the key that names its leader."""
    prefix = project_of(db).prefix_for(check_name(name, "the name of an election"))
    return f"quorate:leader:{{{prefix}{name}}}".encode()


class Leadership(Lock):
    """A candidate's lock. A candidate may wait for months, so it also waits through outages of the cluster."""

    def __init__(self, db: Database, name: str, candidate: str, lease: TimeSpan) -> None:
        super().__init__(db.executor, leader_key(db, name), lease, releases=db.releases, keeper=db.keeper)
        self._db = db
        self._candidate = check_name(candidate, "candidate")
        self._sigterm = contextlib.ExitStack()

    async def __aenter__(self) -> Held:
        loop = asyncio.get_running_loop()
        # Releasing in the handler would let another candidate lead while the block still runs. So the program exits,
        # between two callbacks of the loop, and leaves the block.
        with contextlib.ExitStack() as stack:
            stack.enter_context(leaving_on_sigterm(lambda status: loop.call_soon_threadsafe(sys.exit, status)))
            held = await super().__aenter__()
            self._sigterm = stack.pop_all()
        return held

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with self._sigterm:
            await super().__aexit__(kind, error, trace)

    async def _obtain(self) -> tuple[int, float]:
        while True:
            try:
                epoch, ends_at = await super()._obtain()
                held = Held(self._name, epoch, ends_at, self._executor.env.clock)
                async with self._db.transaction(while_held=held) as tx:
                    tx.put(self._name, self._candidate)
                    tx.execute("QUORATE.ATEND", self._name, epoch, "DEL", self._name)
                if held.remaining:
                    return epoch, ends_at
            except (*OUTAGES, Fenced):
                if self._db.is_closed:
                    raise
                await asyncio.sleep(RETRY_S)

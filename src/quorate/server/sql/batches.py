"""Commits row logs. All transactions that end while one write is in progress share the next one."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.kernel import marks
from quorate.kernel.errors import DefiniteError, Fenced, QuorateError, StorageError
from quorate.server.sql.activity import OpenTransaction
from quorate.server.sql.heads import Heads
from quorate.server.sql.replayer import Replayer
from quorate.server.sql.shared_turn import SharedTurn
from quorate.server.sql.site import Site
from quorate.sqlcore import TAG_BYTES, NewVersion, messages
from quorate.store import Answer, Command, transaction

_BYTES_MAX: Final = 1 << 20


class Batches:
    """The commits of one database.

    Args:
        site: The database.
        heads: Its versions.
        turn: Fences the writes.
        on_outcome: Called for each transaction, with whether it has committed. If not, it never will.
        on_doubt: Called instead if the outcome of a write is unknown.
    """

    def __init__(
        self,
        site: Site,
        heads: Heads,
        turn: SharedTurn,
        on_outcome: Callable[[OpenTransaction, bool], None],
        on_doubt: Callable[[], None],
    ) -> None:
        self.replayer = Replayer(heads.pages)
        self._site, self._heads, self._turn = site, heads, turn
        self._on_outcome, self._on_doubt = on_outcome, on_doubt
        self._waiting: deque[OpenTransaction] = deque()
        self._task: asyncio.Task[None] | None = None

    def add(self, one: OpenTransaction) -> None:
        """Commit a transaction that has all of its locks."""
        one.is_committing = True
        self._waiting.append(one)
        if self._task is None:
            self._task = self._site.env.background.spawn(self._commit_all(), "commit rows")

    def close(self) -> None:
        """Stop. A write in progress may still happen."""
        if self._task is not None:
            self._task.cancel()
        self.replayer.close()

    async def _commit_all(self) -> None:
        is_settled = False
        try:
            while self._waiting:
                taken: list[OpenTransaction] = []
                committed = await self._commit_some(taken)
                for one in taken:
                    one.is_committing = False
                    self._on_outcome(one, one in committed)
                if not committed:
                    await asyncio.sleep(0)
            is_settled = True
        except StorageError:
            raise
        except QuorateError:
            marks.hit("sql: a commit of rows is in doubt")
        finally:
            self._task = None
            if not is_settled:
                self._on_doubt()

    async def _commit_some(self, taken: list[OpenTransaction]) -> dict[OpenTransaction, messages.Written]:
        """Move the next transactions to a list, and return those that have committed."""
        self._heads.read_local()
        recent, layout = self._heads.recent, self._heads.pages.layout
        base, tag = recent.head, (self._site.env.rng.getrandbits(8 * TAG_BYTES) | 1).to_bytes(TAG_BYTES)
        taken.append(self._waiting.popleft())
        try:
            self.replayer.begin(base)
            added = self._replay(taken)
            version = NewVersion(self._heads.pages, base, self.replayer.finish(tag))
            version.transactions = b"".join(one.id for one in added)
            version.logs = [one.rows for one in added.values()] if self._turn.may_have_branch else None
            puts = await version.build()
        except StorageError:
            raise
        except Exception:  # noqa: BLE001  (a client can store any bytes as a database)
            self.replayer.close()
            return {}
        if not added:
            return {}
        calls = [
            [b"QUORATE.EXPECT", layout.head, base.stamp],
            [b"MSET", *[one for pair in puts.items() for one in pair]],
        ]
        if self._site.replica.group.write_refusal and version.is_cleanup:
            calls.append([b"DEL", layout.cleanup])
        assert self._turn.hold is not None, "locks are granted only by the current coordinator"
        command = transaction(0, [], [Command(0, one) for one in calls], [self._turn.hold], is_atomic=True)
        recent.announce(tag, list(added.values()))
        self._site.replica.group.write(command, answer := Answer())
        try:
            await answer.result()
        except Fenced:
            raise
        except DefiniteError:
            return {}
        self._heads.read_local(version.head)
        return added

    def _replay(self, taken: list[OpenTransaction]) -> dict[OpenTransaction, messages.Written]:
        added: dict[OpenTransaction, messages.Written] = {}
        size_bytes = 0
        while True:
            request = taken[-1].request
            assert request is not None, "a commit is not withdrawn"
            assert request.written is not None, "a commit has rows"
            if self._has_valid_reads(request, added) and self.replayer.maybe_add(request.written):
                added[taken[-1]] = request.written
                size_bytes += len(request.written.rows)
            # While the disks are short of space, an INSERT must not pass as a part of a DELETE, or fail it.
            is_full = self.replayer.is_full or size_bytes > _BYTES_MAX or self._site.replica.group.write_refusal
            if is_full or not self._waiting:
                return added
            marks.hit("sql: row logs shared a commit")
            taken.append(self._waiting.popleft())

    def _has_valid_reads(self, request: messages.LockRequest, earlier: dict[OpenTransaction, messages.Written]) -> bool:
        """Return whether no commit, also of this batch, has changed what a serializable transaction has read."""
        if not request.tables:
            return True
        pairs = ((table, one) for one in earlier.values() for table in request.tables)
        is_overtaken = any(table == messages.DATABASE or table in one.keys for table, one in pairs)
        return not is_overtaken and self._heads.recent.changed_for(request) == {}

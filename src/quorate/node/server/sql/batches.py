"""Commits row logs. All transactions that end while one write is in progress share the next one."""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.kernel import marks
from quorate.kernel.errors import DefiniteError, Fenced, QuorateError, StorageError, UsageError
from quorate.node.server.sql.activity import OpenTransaction
from quorate.node.server.sql.attachments import Attachments, needs_reserved_key
from quorate.node.server.sql.heads import Heads
from quorate.node.server.sql.replayer import Replayer
from quorate.node.server.sql.shared_turn import SharedTurn
from quorate.node.server.sql.site import Site
from quorate.node.store import Answer
from quorate.sqlbase.core import TAG_BYTES, NewVersion, messages

_BYTES_MAX: Final = 1 << 20
_RESERVED_POLL_S: Final = 0.05


def _users_of(added: dict[OpenTransaction, messages.Written]) -> dict[str, list[str]]:
    """Return `Record.users`."""
    tables: dict[str, set[str]] = {one.user: set() for one in added}
    for one, written in added.items() if len(tables) > 1 else ():
        tables[one.user].update(messages.table_of(key) for key, mode in written.keys.items() if mode == messages.WRITE)
    return {user: sorted(names) for user, names in tables.items()}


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
        # Transactions that wait for a long command. In a batch they would hold up all other commits.
        self._postponed: dict[OpenTransaction, asyncio.Task[None]] = {}

    def add(self, one: OpenTransaction) -> None:
        """Commit a transaction that has all of its locks."""
        one.is_committing = True
        if needs_reserved_key(one, self._site.replica.state):
            self._postponed[one] = self._site.env.background.spawn(self._add_later(one), "postpone a commit")
        else:
            self._enqueue(one)

    async def _add_later(self, one: OpenTransaction) -> None:
        await asyncio.sleep(_RESERVED_POLL_S)
        del self._postponed[one]
        self.add(one)

    def _enqueue(self, one: OpenTransaction) -> None:
        self._waiting.append(one)
        if self._task is None:
            self._task = self._site.env.background.spawn(self._commit_all(), "commit rows")

    def close(self) -> None:
        """Stop. A write in progress may still happen."""
        if self._task is not None:
            self._task.cancel()
        for task in self._postponed.values():
            task.cancel()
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
            added = self._replay(taken, attachments := Attachments())
            version = NewVersion(self._heads.pages, base, self.replayer.finish(tag))
            version.transactions = b"".join(one.id for one in added)
            version.logs = [one.rows for one in added.values()] if self._turn.needs_logs else None
            version.users = _users_of(added)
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
        if any(self._site.exceeds_quota(user, calls[1]) for user in version.users):
            return {}  # each client then writes its own pages, and only those that do not fit are refused
        if self._site.replica.group.write_refusal and version.is_cleanup:
            calls.append([b"DEL", layout.cleanup])
        assert self._turn.hold is not None, "locks are granted only by the current coordinator"
        recent.announce(tag, list(added.values()))
        write = self._site.node.write if attachments else self._site.replica.group.write
        write(attachments.command(calls, self._turn.hold), answer := Answer())
        with contextlib.suppress(DefiniteError, UsageError):
            await answer.result()
        if not isinstance(answer.reply, list):
            if not self._turn.is_current:
                raise Fenced("another node coordinates the database")
            while attachments and len(added) > 1 and taken:  # one refused job must not cost the others
                self._waiting.appendleft(taken.pop())
                self._waiting[0].commits_alone = True
            return {}
        attachments.hand_out(answer.reply)
        self._heads.read_local(version.head)
        return added

    def _replay(
        self, taken: list[OpenTransaction], attachments: Attachments
    ) -> dict[OpenTransaction, messages.Written]:
        added: dict[OpenTransaction, messages.Written] = {}
        size_bytes = 0
        while True:
            request = taken[-1].request
            assert request is not None, "a commit is not withdrawn"
            assert request.written is not None, "a commit has rows"
            is_valid = self._has_valid_reads(request, added) and (len(taken) > 1 or attachments.can_take(taken[0]))
            if is_valid and self.replayer.maybe_add(request.written):
                added[taken[-1]] = request.written
                size_bytes += len(request.written.rows) + len(taken[-1].attached)
                attachments.add(taken[-1])
            # While the disks are short of space, an INSERT must not pass as a part of a DELETE, or fail it.
            is_full = self.replayer.is_full or size_bytes > _BYTES_MAX or self._site.replica.group.write_refusal
            if is_full or taken[0].commits_alone or attachments.is_closed:
                return added
            if not self._waiting or not attachments.can_take(self._waiting[0]):
                return added
            marks.hit("sql: row logs shared a commit")
            taken.append(self._waiting.popleft())

    def _has_valid_reads(self, request: messages.LockRequest, earlier: dict[OpenTransaction, messages.Written]) -> bool:
        """Return whether no commit, also of this batch, has changed the tables that a transaction relies on."""
        if not request.tables:
            return True
        pairs = ((table, one) for one in earlier.values() for table in request.tables)
        is_overtaken = any(table == messages.DATABASE or table in one.keys for table, one in pairs)
        changed = self._heads.recent.changed_for(request)
        return not is_overtaken and changed is not None and changed.keys().isdisjoint(request.tables)

    def check_invariants(self) -> None:
        """Assert that each waiting transaction will be committed once."""
        assert len(set(self._waiting)) == len(self._waiting), "a transaction waits once"
        assert all(one.is_committing for one in self._waiting), "a waiting transaction cannot be ended"
        assert self._task is not None or not self._waiting, "a task commits the waiting transactions"

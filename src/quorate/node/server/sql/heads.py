"""Keeps a coordinator's knowledge of the current version up to date."""

import asyncio
import heapq
from collections.abc import Callable
from typing import Any, Final

from quorate.client import Database, LocalExecutor
from quorate.kernel.errors import QuorateError, Refused, Unreachable, from_code
from quorate.node.server.sql.recent_commits import RecentCommits
from quorate.node.server.sql.replayer import LocalPages
from quorate.node.server.sql.site import Site
from quorate.node.store import Command, ReplyError
from quorate.sqlbase.core import Head, decode, page_name

_PAGE_COUNT_MAX: Final = 8

Confirmed = Callable[[QuorateError | None], None]


class Heads:
    """The versions of one database. It is also the `Caller` of its own reads."""

    defers_reads = False

    def __init__(self, site: Site) -> None:
        self.recent = RecentCommits()
        self.pages = LocalPages(site)
        # The value of the head; empty if there is none.
        self.stored = b""
        self._site = site
        self._barrier = Command(0, [b"GET", self.pages.layout.head])
        self._waiting: list[Confirmed] = []
        self._replies: list[Any] = []
        self.is_local = site.is_local
        self._db = Database(LocalExecutor(site.node, site.env))
        self._task: asyncio.Task[None] | None = None

    def read_local(self, likely: Head | None = None) -> None:
        """Observe the version in the applied state of the default keyspace. Raise Refused or Unreachable."""
        if self._site.replica.group.is_paused:
            raise Unreachable("the state of this node is being replaced")
        self._observe(self.pages.value(self.pages.layout.head), likely or self.recent.head)

    def _observe(self, data: bytes | None, likely: Head) -> None:
        is_likely = data is not None and likely.sequence and data.startswith(likely.stamp)
        self.recent.observe(Head() if data is None else likely if is_likely else decode(data, Head))
        self.stored = data or b""

    def confirm(self, then: Confirmed) -> None:
        """Call a function when a version was observed that has all commits which have ended by now."""
        self._waiting.append(then)
        if self.is_local:
            self._site.replica.group.read(self._barrier, self)
        elif self._task is None:
            self._task = self._site.env.background.spawn(self._read_ranges(), "read the head of a database")

    def complete(self, reply: Any) -> None:
        """See `Caller`."""
        self._replies.append(reply)

    def flush(self) -> None:
        """See `Caller`."""
        replies, self._replies, failure = self._replies, [], None
        waiting, self._waiting = self._waiting[: len(replies)], self._waiting[len(replies) :]
        if self._site.is_closed:
            return
        try:
            self.read_local()
        except (Refused, Unreachable) as cause:
            failure = cause
        for then, reply in zip(waiting, replies, strict=True):
            then(from_code(reply.code, reply.text) if isinstance(reply, ReplyError) else failure)

    async def _read_ranges(self) -> None:
        """Read one at a time, so that versions are observed in their order."""
        keys = self._db.ranges(self._site.keyspace) if self._site.keyspace else self._db
        try:
            while self._waiting:
                waiting, self._waiting, failure = self._waiting, [], None
                try:
                    self._observe(await keys.get(self.pages.layout.head), self.recent.head)
                except QuorateError as cause:
                    failure = cause
                for then in waiting:
                    then(failure)
        finally:
            self._task = None

    def latest_pages(self, snapshot: bytes) -> dict[bytes, bytes]:
        """Return some of the pages that were written last. A statement that runs again probably needs them."""
        sequence_of = self.recent.sequence_of
        if not self.is_local or (since := sequence_of(snapshot)) is None:
            return {}
        blocks = [(sequence_of(tag) or 0, number, tag) for number, tag in self.recent.head.recent.items()]
        names = [page_name(0, *block) for at, *block in heapq.nlargest(_PAGE_COUNT_MAX, blocks) if at > since]
        return {name: page for name in names if (page := self.pages.page(name)) is not None}

    def close(self) -> None:
        """Stop reading."""
        if self._task is not None:
            self._task.cancel()

    def check_invariants(self) -> None:
        """Assert those of the recent commits, and that each confirmation has a read."""
        self.recent.check_invariants()
        assert len(self._replies) <= len(self._waiting), "each reply has a receiver"
        assert self.is_local or self._task is not None or not self._waiting, "a task reads the head in ranges"

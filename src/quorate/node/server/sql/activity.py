"""The open transactions of a database, as its coordinator knows and describes them."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from quorate.node.server.sql.locks import Locker, LockTable
from quorate.node.server.sql.site import HOLDER, Site
from quorate.node.store import Reply
from quorate.sqlbase.core import CLIENT_BYTES, describe_holder, messages

_SHOWN_COUNT_MAX: Final = 200
_BLOCKER_COUNT_MAX: Final = 5
_KEY_COUNT_MAX: Final = 50


@dataclass(eq=False, slots=True, kw_only=True)
class OpenTransaction(Locker):
    """A transaction that has asked for a lock, or that its client has reported."""

    id: bytes
    user: str
    # Random. It tells the client whether this is still the record that has its locks.
    registration: int
    began_ns: int
    origin: messages.Origin | None = None
    statement: str = ""
    idle_ms: int = 0
    has_turn: bool = False
    wants_turn: bool = False
    # When its current wait began.
    wait_began_ns: int = 0
    # See `Heartbeat`.
    client: bytes = b""
    # Set if it only stands for a client that has the turn without a report: the name under which it has that.
    holder_name: bytes = b""
    # Whether an operator has ended it. The record stays until the client knows.
    is_ended: bool = False
    # The number of times that the node has looked since it last heard of it. Its own pauses do not count that way.
    silent_count: int = 0
    # The latest request until it is decided, the keys that it still needs, and where its answer goes.
    number: int = 0
    request: messages.LockRequest | None = None
    needed: Iterator[tuple[str, int]] | None = None
    # The keys of the last row that the request has come to, and of its referenced values: wanted and earlier modes.
    row: dict[str, tuple[int, int]] = field(default_factory=dict)
    reply: Callable[[Reply], None] | None = field(default=None, repr=False)
    has_waited: bool = False
    returned_number: int = -1
    # The body of a QUORATE.EXEC that commits with its rows, and then the replies.
    attached: bytes = b""
    replies: list[Reply] | None = None
    # Whether it has been in a batch that failed, perhaps for the commands of another transaction.
    commits_alone: bool = False
    # From when its rows are queued for a commit, nothing else ends it.
    is_committing: bool = False

    @property
    def is_waiting(self) -> bool:
        """Whether it waits for a lock or for the turn."""
        return not self.is_ended and (self.awaited is not None or self.wants_turn)

    @property
    def source(self) -> str:
        """Where it runs, and for whom."""
        if self.holder_name:
            return describe_holder(self.holder_name)
        origin = self.origin or messages.Origin("an unknown host", 0)
        return f"process {origin.process} on {origin.host} (user {self.user}{origin.work and ', '}{origin.work})"

    def update(self, report: messages.Report, client: bytes, now_ns: int) -> None:
        """Note what its client has reported."""
        self.origin, self.statement, self.idle_ms = report.origin, report.statement, report.idle_ms
        self.has_turn, self.wants_turn, self.client = report.has_turn, report.wait_ms is not None, client
        self.began_ns, self.silent_count = now_ns - report.age_ms * 1_000_000, 0
        if report.wait_ms is not None:
            self.wait_began_ns = now_ns - report.wait_ms * 1_000_000

    def describe(self, now_ns: int) -> str:
        """Return what a user needs in order to find it."""
        if self.holder_name:
            return self.source
        return (
            f"transaction {self.id.hex()} of {self.source}, "
            f"open for {(now_ns - self.began_ns) / 1e9:.1f} s, last statement: {self.statement}"
        )

    def show(self, blockers: list["OpenTransaction"], now_ns: int) -> messages.ShownTransaction:
        """Return it for an operator. Keys contain values, so only their tables are named."""
        state = f"idle for {self.idle_ms / 1000:.1f} s" if self.idle_ms else "running"
        if self.is_waiting:
            what = messages.describe_key(self.awaited[0] if self.awaited else messages.DATABASE)
            state = f"waiting {(now_ns - self.wait_began_ns) / 1e9:.1f} s for {what}"
        elif self.is_ended or self.is_committing or self.holder_name:
            state = "ending" if self.is_ended else "committing" if self.is_committing else "unknown"
        keys = [key for key in islice(self.held, _KEY_COUNT_MAX) if not key.startswith("\2")]
        tables = ", ".join(dict.fromkeys(map(messages.table_of, keys)))
        holds = "the database" if self.has_turn else tables and f"locks in {tables}"
        age_ms, ids = (now_ns - self.began_ns) // 1_000_000, [one.id.hex() for one in blockers]
        can_end = not (self.holder_name or self.is_ended)
        return messages.ShownTransaction(self.id.hex(), self.source, age_ms, state, holds, self.statement, ids, can_end)


class Waits:
    """Who waits for whom in one database, both for locks and for the turn. It changes no transaction."""

    def __init__(
        self, site: Site, transactions: dict[tuple[str, bytes], OpenTransaction], locks: LockTable[OpenTransaction]
    ) -> None:
        self._site, self._transactions, self._locks = site, transactions, locks
        self._unreported: OpenTransaction | None = None
        self._looked_at_ns = site.clock.now()

    def with_turn(self) -> OpenTransaction | None:
        """Return the transaction that has the turn, unless that is free or the coordinator has it."""
        name = next(iter(self._site.tenure(self._site.turn)[0]), HOLDER)
        if name == HOLDER:
            return None
        for one in self._transactions.values():
            if one.has_turn and one.client == name[:CLIENT_BYTES]:
                return one
        if self._unreported is None or self._unreported.holder_name != name:
            now = self._site.clock.now()
            self._unreported = OpenTransaction(
                id=name[:8], user="", registration=0, began_ns=now, has_turn=True, holder_name=name
            )
        return self._unreported

    def holder(self, one: OpenTransaction | None, awaited: tuple[str, int] | None = None) -> str:
        """Describe the transaction that is in the way of a request for a key, or else for the turn."""
        is_for_database = awaited is None or awaited[0] == messages.DATABASE
        others = self._blockers(one, awaited, self.with_turn() if is_for_database else None)
        return others[0].describe(self._site.clock.now()) if others else ""

    def _blockers(
        self, one: OpenTransaction | None, awaited: tuple[str, int] | None, with_turn: OpenTransaction | None
    ) -> list[OpenTransaction]:
        if one is not None and awaited is not None:
            others = list(islice(self._locks.blockers(one, *awaited), _BLOCKER_COUNT_MAX))
            if others or awaited[0] != messages.DATABASE:
                return others
        holders = [with_turn] if with_turn else self._locks.holders.get(messages.DATABASE, ())
        return [other for other in islice(holders, _BLOCKER_COUNT_MAX) if other is not one]

    def graph(self) -> dict[OpenTransaction, list[OpenTransaction]]:
        """Return all open transactions, each with the first few that it waits for."""
        with_turn = self.with_turn()
        everyone = [*self._transactions.values(), *([with_turn] if with_turn else [])]
        return {one: self._blockers(one, one.awaited, with_turn) if one.is_waiting else [] for one in everyone}

    def activity(self) -> messages.Activity:
        """Return what operators see."""
        site, graph, now = self._site, self.graph(), self._site.clock.now()
        blocking = {other for others in graph.values() for other in others}
        shown = sorted(graph, key=lambda one: (one not in blocking, one.began_ns))[:_SHOWN_COUNT_MAX]
        slowest = [
            messages.SlowStatement(text, runs.count, runs.total_ms, runs.longest_ms)
            for text, runs in site.statistics.slowest(site.turn, now).items()
        ]
        waiting_count = sum(one.is_waiting for one in graph)
        return messages.Activity(len(graph), waiting_count, [one.show(graph[one], now) for one in shown], slowest)

    def look(self) -> None:
        """Add the time since the last call for each waiting transaction. On average, that is the sum of all waits."""
        before, self._looked_at_ns = self._looked_at_ns, self._site.clock.now()
        if waiting_count := sum(one.is_waiting for one in self._transactions.values()):
            self._site.statistics.wait_ns += waiting_count * (self._looked_at_ns - before)
            self.with_turn()  # the age of an unreported holder counts from here

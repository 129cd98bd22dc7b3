"""Requests to a range and to a gateway, and their responses. Times are microseconds since 1970, by a hybrid clock."""

from bisect import bisect_left, bisect_right
from typing import Annotated, Final, Literal, TypeAlias

import msgspec

from quorate.kernel import Codec

COMMAND: Final = b"QUORATE.RANGES"
KEY_BYTES_MAX: Final = 480
KEY_COUNT_MAX: Final = 10_000
"""Keys and spans of one request, and so of a transaction that writes."""
BUNDLE_COUNT_MAX: Final = 128
READ_BYTES_MAX: Final = 32 << 20
SCANNED_COUNT_MAX: Final = 100_000
"""Keys in the spans that a transaction compares."""
END: Final = b"\xff" * (KEY_BYTES_MAX + 1)
"""Sorts after every key."""
RESERVED: Final = b"\xff" * 17
"""The keys from this one on belong to global indexes, and to the pages of large collections."""
CATALOG: Final = RESERVED + b"catalog"
STRING: Final = b"\0"
"""The first byte of a stored string. See `values` for the others."""
SECOND_US: Final = 1_000_000
RETRY_WINDOW_US: Final = 30 * SECOND_US
"""A commit that is repeated within this time gets its first outcome."""

Time: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
Key: TypeAlias = Annotated[bytes, msgspec.Meta(max_length=KEY_BYTES_MAX)]
Id: TypeAlias = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
Span: TypeAlias = tuple[bytes, bytes]
"""The keys from the first one up to, but without, the second one."""
Row: TypeAlias = tuple[bytes, int, bytes | None]
"""Key, commit time and value of a version; None for a deletion."""


def make_id(time: int, random_bits: int) -> bytes:
    """Return the id of a transaction. Ids sort by age."""
    return time.to_bytes(8) + random_bits.to_bytes(8)


def born_at(transaction: bytes) -> int:
    """Return the time in an id."""
    return int.from_bytes(transaction[:8])


class Tagged(msgspec.Struct, array_like=True, tag=True, gc=False):
    """The base of all messages. They are not changed after they were sent."""


class Keys(msgspec.Struct, array_like=True, gc=False):
    """A set of keys: single ones, and spans that do not overlap. Both are sorted."""

    points: list[Key] = []
    spans: list[Span] = []

    def __len__(self) -> int:
        return len(self.points) + len(self.spans)

    def __contains__(self, key: bytes) -> bool:
        at = bisect_left(self.points, key)
        if self.points[at : at + 1] == [key]:
            return True
        at = bisect_right(self.spans, (key, END)) if self.spans else 0
        return at > 0 and key < self.spans[at - 1][1]

    def is_within(self, start: bytes, end: bytes) -> bool:
        """Return whether all keys are between two bounds."""
        if self.points and not (start <= self.points[0] and self.points[-1] < end):
            return False
        return not self.spans or (start <= self.spans[0][0] and self.spans[-1][1] <= end)

    def within(self, start: bytes, end: bytes) -> "Keys":
        """Return the keys between two bounds."""
        points = self.points[bisect_left(self.points, start) : bisect_left(self.points, end)]
        if not self.spans:
            return Keys(points)
        return Keys(points, [(max(a, start), min(b, end)) for a, b in self.spans if a < end and start < b])


def joined_spans(spans: list[Span]) -> list[Span]:
    """Return the same keys as sorted spans that do not overlap."""
    joined: list[Span] = []
    for start, end in sorted(spans):
        if joined and start <= joined[-1][1]:
            joined[-1] = (joined[-1][0], max(joined[-1][1], end))
        elif start < end:
            joined.append((start, end))
    return joined


def with_group(keys: Keys, group: int) -> Keys:
    """Return the keys of a joint commit, as its ranges store them: with an empty span that names its group."""
    return Keys(keys.points, [*keys.spans, (group.to_bytes(4), b"")])


def split_group(everything: Keys) -> tuple[Keys, int]:
    """Undo `with_group`. The group is 0 if the ranges decide alone."""
    if not everything.spans or everything.spans[-1][1]:
        return everything, 0
    return Keys(everything.points, everything.spans[:-1]), int.from_bytes(everything.spans[-1][0])


# -- from a client to a gateway, which cuts them by range --------


class Get(Tagged):
    """Read keys. Answered by `Rows`, with one row per key."""

    keys: list[Key]
    # 0: the gateway chooses the time, at most `staleness_us` ago.
    at: Time = 0
    staleness_us: Time = 0
    # Choose a time after all commits of these keys that were acknowledged before.
    is_latest: bool = False
    # It combines unrelated reads, so `is_latest` may choose another time for each range.
    is_bundle: bool = False


class Scan(Tagged):
    """Read one page of a span. Answered by `Rows`."""

    start: bytes
    end: bytes
    at: Time
    limit: Annotated[int, msgspec.Meta(ge=1, le=KEY_COUNT_MAX)]
    # If set, return all versions after this time; for the key `start`, only those after `resume_after`.
    since: Time | None = None
    resume_after: Time = 0
    # Only values with this field and term; see `term_of`.
    where: tuple[str, bytes] | None = None
    # An older client would take the head of a large collection for its value, and save it without its pages.
    knows_pages: bool = False
    # Begin with the last key.
    is_reverse: bool = False


class Check(Tagged):
    """Check that keys have not changed after a time. Answered by `Vote`."""

    keys: Keys
    since: Time


class Claim(Tagged):
    """Take or release advisory locks. Answered by `Vote`."""

    owner: Id
    keys: list[Key]
    is_release: bool = False


class Commit(Tagged):
    """Write atomically if the compared keys have not changed after a time. Answered by `Vote`."""

    id: Id
    since: Time
    compared: Keys
    writes: dict[Key, bytes | None]
    # The owner of advisory locks, which is the same in all attempts.
    owner: bytes = b""
    # The writes include the entries for the global indexes of this version of the catalog.
    catalog_version: Time = 0

    @property
    def keys(self) -> Keys:
        """All keys that it compares or writes."""
        return Keys(sorted({*self.compared.points, *self.writes}), self.compared.spans)

    def within(self, start: bytes, end: bytes) -> "Commit":
        """Return the part between two bounds."""
        writes = {key: value for key, value in self.writes.items() if start <= key < end}
        return Commit(self.id, self.since, self.compared.within(start, end), writes, self.owner, self.catalog_version)


class Commits(Tagged):
    """Make one attempt at each of several unrelated commits. Answered by `Votes`."""

    commits: Annotated[list[Commit], msgspec.Meta(min_length=1, max_length=BUNDLE_COUNT_MAX)]


class Describe(Tagged):
    """Ask for the settings of the keyspace. Answered by `Description`."""

    with_ranges: bool = False


# -- commands in the log of a range --------


class Prepare(Tagged):
    """Vote on the part of a transaction that is in this range."""

    part: Commit
    # The keys of all parts, so that any node can finish the transaction. None: this is the only part.
    everything: Keys | None
    # A key on which another transaction has an advisory lock; set by the leader.
    claimed: bytes | None = None


class Query(Tagged):
    """Return the vote on a transaction. If there is none, vote against it."""

    id: bytes


class Resolve(Tagged):
    """Commit a prepared part at a time, or abort it if the time is 0."""

    id: bytes
    time: int


class Forget(Tagged):
    """Report that all parts of these transactions are resolved."""

    ids: list[bytes]


class Require(Tagged):
    """Vote against commits with an older catalog from now on. The response has the time of the range."""

    catalog_version: int


class Split(Tagged):
    """Give the keys from `key` on to a new range."""

    key: bytes
    child: int


class Freeze(Tagged):
    """Refuse all requests, so that the left neighbour can absorb this range while it has a given epoch."""

    left_epoch: int


class Thaw(Tagged):
    """Undo a `Freeze`, because the left neighbour has left that epoch without absorbing this range."""

    left_epoch: int


class Absorb(Tagged):
    """Take over the frozen right neighbour, or give up the merge. Both end the epoch."""

    # Its encoded `RangeState`, and its stored rows; None gives up.
    state: bytes
    rows: list[tuple[bytes, bytes]] | None


Change: TypeAlias = Prepare | Query | Resolve | Forget | Require | Split | Freeze | Thaw | Absorb


class Batch(msgspec.Struct, array_like=True, gc=False):
    """One log entry of a range. See `RangeState` for the times."""

    time: int
    ceiling: int
    floor: int
    # Each with the epoch for which it was made.
    changes: list[tuple[int, Change]]
    # The last admission that the leader knew.
    admission: int = 0


# -- responses --------


class Vote(Tagged):
    """What a range knows about a transaction.

    `conflict` and `collected` (it read before the start of the history) both mean that it is aborted. `forgotten` means
    that it is too old to be prepared, and that any earlier outcome is no longer known.
    """

    kind: Literal["prepared", "committed", "conflict", "collected", "forgotten"]
    time: int = 0
    # The key of a conflict, if it is known.
    key: bytes | None = None


DONE: Final = Vote("committed")
"""The response to a request that succeeded and has no result."""


class Votes(Tagged):
    """The responses to several requests. None: repeat this one alone; it may have had its effect."""

    votes: list[Vote | None]


class Rows(Tagged):
    """The result of a read at a time."""

    at: int
    rows: list[Row]
    # `start` and `resume_after` of the next page of a scan; in reverse, its `end`.
    resume: tuple[bytes, int] = (END, 0)
    # The range has scanned in reverse. Clients of 0.6.0 require this confirmation.
    is_reverse: bool = False


class RangeInfo(msgspec.Struct, frozen=True):
    """A range, as its leader last reported it."""

    start: bytes
    # The first key after it; None for the last range.
    end: bytes | None
    nodes: tuple[int, ...]
    leader: int | None
    # Approximate size of its keys and current values.
    size_bytes: int
    requests_per_s: int
    # Nodes that are receiving a copy.
    moving_to: tuple[int, ...]
    # A key that gets most requests of an overloaded range, so that a split would not help.
    hot_key: bytes | None


class Description(Tagged):
    """The default isolation level of a keyspace, and its ranges in order."""

    isolation: str
    ranges: list[RangeInfo]
    # Whether every snapshot includes all acknowledged commits, so that it needs no `Check`.
    has_commit_wait: bool = False
    # Name → field and kind.
    indexes: dict[str, tuple[str, str]] = {}


Request: TypeAlias = Get | Scan | Check | Claim | Commit | Commits | Describe
Response: TypeAlias = Rows | Vote | Votes | Description
# Both start with the latest time that the sender has seen.
REQUESTS: Final[Codec[tuple[int, Request]]] = Codec(tuple[Time, Request])
RESPONSES: Final[Codec[tuple[int, Response]]] = Codec(tuple[int, Response])
BATCHES: Final[Codec[Batch]] = Codec(Batch)


class MoveStatus(msgspec.Struct):
    """How far a move is. The counts begin again when another node continues it."""

    state: Literal["stopped", "copying", "catching up", "deleting", "done", "failed", "cancelling", "cancelled"]
    # Keys that were passed while copying, and while comparing.
    copied_count: int = 0
    compared_count: int = 0
    written_bytes: int = 0
    # Keys and pages that clients have changed since they were copied.
    behind_count: int = 0
    # Keys that were deleted from the default keyspace after the switch.
    deleted_count: int = 0
    # The longest time for which writers had to wait.
    paused_ms: int = 0
    # The error of the last step, which is being repeated.
    obstacle: str = ""
    # If it has failed: the keys that the ranges cannot hold, each with the reason.
    problem_count: int = 0
    problems: list[tuple[bytes, str]] = []

    def __str__(self) -> str:
        counts = f"{self.copied_count:,} keys copied ({self.written_bytes / 1e6:,.1f} MB written)"
        counts += f", {self.compared_count:,} compared"
        match self.state:
            case "catching up":
                counts += f", {self.behind_count:,} changed since"
            case "deleting" | "done":
                counts += f", {self.deleted_count:,} deleted from the default keyspace"
            case "stopped" | "cancelling" | "cancelled":
                return self.state
        return f"{self.state}: {counts}" + (f"; waiting, because {self.obstacle}" if self.obstacle else "")

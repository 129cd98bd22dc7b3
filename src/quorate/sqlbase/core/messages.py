"""What a client and the coordinator of a database say to each other. They need cluster format 4.

A lock has a key. The key of a row, a unique value or a referenced value begins with its *group* and a zero. The group
is a key too: every transaction shares it while it has a key of that group, so one lock on it replaces all of them.
"""

from enum import IntEnum
from typing import Annotated, Any, Final, TypeAlias

import msgspec

# The modes of locks. PASS only waits for a writer, and is not kept. LOCK and WRITE exclude all other holders.
PASS: Final = 1
SHARE: Final = 2
LOCK: Final = 3
WRITE: Final = 4

DATABASE: Final = "\2database"
"""Shared by every transaction that has a lock. Among the tables that were read, it stands for all of them."""
COMMIT: Final = "\2commit"
"""Shared by the commits that the node makes. A client that writes the pages itself has it alone."""
BRANCH: Final = "\2branch"
"""Held by the transaction that replays the commits of the others; see `sql/concurrent/branches.py`."""
LARGE_LOGS: Final = "\2large logs"
"""Held with BRANCH by a client that can also replay the logs which are stored in pages."""
MERGE: Final = "\2merge"
"""Held by the branch that is committing. Another one would have to begin its commit again after that."""
ALONE: Final = "\2alone"
"""Taken before a request for DATABASE as a whole, so that a sharer of that can ask whether it is awaited."""
FOLLOW: Final = "\2follow"
"""Shared by long transactions, which replay the commits of the others too; see `sql/concurrent/following.py`."""
PACK: Final = "\2pack"
"""Before a number: the key of a pack, whose locks last while it is shared. See `node/server/sql/packed_locks.py`."""
ADVISORY: Final = "\2advisory"
"""Before the holder of an advisory lock: held by its transaction. See `sql/typed/advisory_locks.py`."""
REFERENCES: Final = "\1"
"""After the name of a table: the group of the values in it that children refer to."""
REMOVALS: Final = "\3"
"""After the name of a table: shared by the transactions that remove rows or unique values from it."""
READERS: Final = "\4"
"""After the name of a table: shared by its readers; see `sql/concurrent/read_locks.py`."""
UNLISTED: Final = b"?"
"""After `Written.tag`: the commit may change anything, but the ids of the tables that are not among its keys continue.

A coordinator that does not know this mark finds no such tag, and so assumes nothing about the commit.
"""

# The most that one request may ask of a node, which serves nothing else meanwhile.
KEY_COUNT_MAX: Final = 4_000
ROW_COUNT_MAX: Final = 500
ROWS_BYTES_MAX: Final = 256 << 10
HELD_COUNT_MAX: Final = 200_000
SLOW_COUNT_MAX: Final = 200
TEXT_LENGTH_MAX: Final = 400
WAIT_MS_MAX: Final = 500
ID_MAX: Final = 1 << 62
"""Above this, SQLite chooses the ids of a table itself."""

_Text: TypeAlias = Annotated[str, msgspec.Meta(max_length=TEXT_LENGTH_MAX)]
Keys: TypeAlias = dict[str, int]
"""Keys with their modes, in the order in which they are taken."""


def row_key(table: str, identity: object) -> str:
    """Return the key of a row."""
    return f"{table}\0\0{identity}"


def pack_key(number: int) -> str:
    """Return the key of a pack."""
    return f"{PACK}{number}"


def group_of(key: str) -> str:
    """Return the group of a key, or the key itself."""
    return key.partition("\0")[0]


def table_of(key: str) -> str:
    """Return the table that a key belongs to."""
    return group_of(key).rstrip(REFERENCES + REMOVALS + READERS)


def describe_key(key: str) -> str:
    """Return what a key locks. The key itself contains values, so it is never shown."""
    if "\0" in key:
        return f"a row of {table_of(key)}"
    if key == BRANCH:
        return "the schema (transactions change it one at a time)"
    return "the database" if key.startswith("\2") else f"the table {table_of(key)}"


class Patience(IntEnum):
    """What a request does about locks that others have. Unless it waits, it gets all of its keys or none."""

    WAIT = 0
    # Wait only if the snapshot is valid. Otherwise the statement may not need these rows at all.
    IF_VALID = 1
    NOWAIT = 2
    # Like NOWAIT, and the answer has the other locked keys of the same groups too.
    SKIP = 3


class Verdict(IntEnum):
    """The outcome of a request."""

    GRANTED = 0
    # If the request has waited, it has got the keys before the busy one.
    NOT_GRANTED = 1
    # The request keeps its place in the queue, and is to be sent again.
    WAITING = 2
    DEADLOCK = 3
    # The coordinator does not have the locks of this transaction, and no earlier request of it can still commit.
    LOST = 4
    COMMITTED = 5
    # The node has not committed the rows. The client is to replay them, which also finds the error if there is one.
    RETURNED = 6
    # An operator has ended the transaction.
    ENDED = 7


class Origin(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Where a transaction runs."""

    host: _Text
    process: int
    # The queue or workflow whose handler it belongs to.
    work: _Text = ""


class Written(msgspec.Struct, array_like=True, gc=False):
    """What a transaction is about to commit."""

    keys: Keys
    # Table → the highest rowid that it has inserted.
    last_ids: dict[str, int]
    # The tag of the version that the client will write; or else the row log, and the schema that it is meant for.
    tag: bytes = b""
    rows: bytes = b""
    schema: bytes = b""
    checks_references: bool = True


class LockRequest(msgspec.Struct, array_like=True, tag=1, gc=False):
    """Asks for locks and new ids, and whether a snapshot is valid for them. With rows, it then commits."""

    transaction: bytes = b""
    # It rises with each new request. A repetition has the same number.
    number: int = 0
    # From the previous answer; 0 in a request that may begin the transaction at this coordinator.
    registration: int = 0
    # The tag of the version that the statement has read.
    snapshot: bytes = b""
    keys: Keys = {}
    tables: tuple[str, ...] = ()
    # Table → the number of ids, and the lowest one that the snapshot allows.
    wanted_ids: dict[str, tuple[int, int]] = {}
    patience: Patience = Patience.WAIT
    wait_ms: int = WAIT_MS_MAX
    # Without literals.
    statement: _Text = ""
    written: Written | None = None
    origin: Origin | None = None
    # Keys with the lower modes that they get first; 0 for none.
    released: Keys = {}
    # If it asks again for locks that were lost: the last sequence at which it is known to have had them.
    held_at: int | None = None
    # The number of the pack that is to get its keys and ids, except for the groups; 0 for none.
    pack: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)] = 0
    # With NOWAIT: it only asks which keys are busy. An earlier coordinator grants them if none is.
    is_question: bool = False
    # The transaction for which it moves a sequence. A client that wants the turn waits for that one anyway.
    parent: bytes = b""

    @property
    def is_from_heartbeat(self) -> bool:
        """Whether it takes locks again in the background, while the transaction may make a request of its own."""
        return self.held_at is not None and self.patience is Patience.NOWAIT


class LockAnswer(msgspec.Struct, array_like=True, gc=False):
    """The answer to `LockRequest`."""

    verdict: Verdict
    registration: int = 0
    # Of the current version.
    sequence: int = 0
    # Their keys are locked.
    ids: dict[str, list[int]] = {}
    # Set if the snapshot is not valid: the current head, some of the latest pages by name, and the keys and tables of
    # the request that commits have used since. The last is None if the snapshot is older than the coordinator knows.
    head: bytes | None = None
    pages: dict[bytes, bytes] = {}
    changed: Keys | None = {}
    has_waited: bool = False
    # The keys that others have, and a description of one of these transactions.
    busy: Keys = {}
    holder: str = ""
    # Whether the commit that this answer allows must store its row log.
    keeps_logs: bool = False
    # With BRANCH: a branch that began with the same statement has lost a deadlock. This one is to take the turn.
    advises_turn: bool = False
    # After a commit with attached commands: their replies, unless they were lost.
    replies: list[Any] | None = None
    # Whether it has done what `LockRequest.pack` asks. An earlier or a crowded coordinator grants ordinary locks.
    is_packed: bool = False
    # While it stays the same, no id is granted twice, and only row logs have changed the database. It changes with the
    # coordinator, a definition, a restore, and any commit under the turn. An earlier coordinator leaves it empty.
    era: str = ""
    # For the tables that it locks as a whole: the id after all that the coordinator has given, if it knows one.
    next_ids: dict[str, int] = {}

    @property
    def id_keys(self) -> Keys:
        """The locks that come with `ids`."""
        return {row_key(table, one): WRITE for table, ids in self.ids.items() for one in ids}


class End(msgspec.Struct, array_like=True, tag=2, gc=False):
    """Releases all locks of a transaction, unless it has made a request with a higher number."""

    transaction: bytes
    number: int


_Milliseconds: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 40)]


class Report(msgspec.Struct, array_like=True, gc=False):
    """An open transaction, as its client sees it."""

    transaction: Annotated[bytes, msgspec.Meta(max_length=8)]
    origin: Origin
    statement: _Text
    age_ms: _Milliseconds
    # 0 while a statement runs.
    idle_ms: _Milliseconds
    has_turn: bool
    # How long it has waited for the turn; None if it does not.
    wait_ms: _Milliseconds | None = None


class Heartbeat(msgspec.Struct, array_like=True, tag=3, gc=False):
    """Renews the leases of the open transactions of one client."""

    reports: list[Report]
    # The beginning of the names under which it holds the turn.
    client: Annotated[bytes, msgspec.Meta(max_length=16)] = b""
    # Transactions that it has reported, and that have ended since.
    finished: list[bytes] = []
    # The slow statements since the last heartbeat.
    slow: Annotated[list[tuple[_Text, _Milliseconds]], msgspec.Meta(max_length=SLOW_COUNT_MAX)] = []
    # A transaction that did not get the turn in time.
    asker: bytes = b""


class HeartbeatAnswer(msgspec.Struct, array_like=True, gc=False):
    """Those of the reported transactions that have no locks here, that others wait for, and that an operator ended."""

    unlocked: list[bytes]
    blocking: list[bytes]
    ended: list[bytes]
    # A description of the transaction that is in the way of the asker.
    holder: str = ""
    # Nodes that know only format 4 do not send it.
    cluster_format: int = 4
    # The time of the cluster, since 1970.
    time_ms: int = 0


class Inquiry(msgspec.Struct, array_like=True, tag=10, gc=False):
    """Asks for the `Activity` of the database."""


class Termination(msgspec.Struct, array_like=True, tag=11, gc=False):
    """Ends a transaction for an operator. The answer is a sentence."""

    id: _Text


class IdQuestion(msgspec.Struct, array_like=True, tag=13, gc=False):
    """Asks for `LockAnswer.next_ids` of all tables. It needs no lock, so the holder of the turn can send it."""

    # The tag of the current version.
    version: bytes


class ReadQuestion(msgspec.Struct, array_like=True, tag=12, gc=False):
    """Asks which transaction keeps readers from a table. The answer is its id, UNSETTLED, or empty."""

    table: str


UNSETTLED: Final = b"?"
"""A holder may still come to take its lock again, after an election."""


class ShownTransaction(msgspec.Struct, gc=False):
    """An open transaction, for operators."""

    id: str
    # Its process, host, user, and queue or workflow.
    client: str
    age_ms: int
    state: str
    holds: str
    statement: str
    # The ids of the first few that it waits for.
    blockers: list[str]
    can_end: bool


class SlowStatement(msgspec.Struct, gc=False):
    """The slow runs of one statement."""

    statement: str
    count: int
    total_ms: int
    longest_ms: int


class Activity(msgspec.Struct, gc=False):
    """What a database is doing. It contains no value of a row, a parameter or a literal."""

    open_count: int
    waiting_count: int
    # First those that others wait for, and then the oldest, up to a limit.
    transactions: list[ShownTransaction]
    slowest: list[SlowStatement]


Request: TypeAlias = LockRequest | End | Heartbeat | Inquiry | Termination | ReadQuestion | IdQuestion
encode: Final = msgspec.msgpack.encode
REQUESTS: Final[msgspec.msgpack.Decoder[Request]] = msgspec.msgpack.Decoder(Request)
LOCK_ANSWERS: Final = msgspec.msgpack.Decoder(LockAnswer)
ID_ANSWERS: Final = msgspec.msgpack.Decoder(dict[str, int])
HEARTBEAT_ANSWERS: Final = msgspec.msgpack.Decoder(HeartbeatAnswer)

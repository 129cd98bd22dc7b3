"""StoreCore: the part of a store that its commands use: time, revision, hooks, and the account of their costs.

Commands reach it through their database, as `space.store`. `KeyValueStore` (machine.py) extends it: it creates the
databases and the other parts, and applies the log. Those parts use the core too, so the core knows only the few calls
that they offer to commands and to each other, as the protocols below.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, Generic, Literal, Protocol, TypeAlias, TypeVar

from quorate.base.common.backend import Change
from quorate.base.common.commands import Command
from quorate.base.common.limits import (
    CREATED_BYTES_PER_ELEMENT,
    ORDERED,
    PARKING_FORMAT,
    Limits,
    PageLimits,
    remedy_for,
)
from quorate.base.common.reply import CommandError, NeedsLog, Reply, ReplyError
from quorate.base.datatypes.pages.head import Head
from quorate.base.datatypes.pages.page import PageFile, PageStore
from quorate.base.datatypes.values import Whole
from quorate.kernel import FORMAT, LogIndex
from quorate.node.store.random_stream import Stream
from quorate.node.store.state.eviction_settings import EvictionState
from quorate.node.store.state.load_budget import LoadBudget
from quorate.node.store.state.log_time import LogTime
from quorate.node.store.state.removals import Removals
from quorate.node.store.state.scan_cursors import Plans
from quorate.node.store.state.sessions import Sessions

if TYPE_CHECKING:
    from quorate.node.storage import Base

T = TypeVar("T")
S = TypeVar("S")
"""The class of a database, which is `Space`."""
S_contra = TypeVar("S_contra", contravariant=True)
LeaseName: TypeAlias = tuple[Literal["tenure"], bytes, bytes] | tuple[Literal["etcd"], int]
"""The lease of a tenure, by its name and holder; or one of the etcd port, by its id."""

# Cheaper commands are never refused because of other commands.
EXPENSIVE_ELEMENT_COUNT: Final = 5_000
EXPENSIVE_CREATED_BYTES: Final = 16_384
# In a collection whose pages are not cached, this cost takes some tenths of a second.
SLOW_ELEMENT_COUNT: Final = 50_000


class _Slices(Protocol):
    is_active: bool
    is_running: bool

    def offer(self, command: Command | None) -> None: ...
    def spend(self, element_count: int, total_count: int) -> None: ...
    def count(self, element_count: int = ...) -> None: ...
    def shorten(self, element_count: int) -> None: ...
    def paced(self, items: Iterable[T]) -> Iterable[T]: ...


class _Undo(Protocol):
    steps: list[Callable[[], object]]
    streams: set[int]
    pages: set[bytes]

    def defer(self, report: Callable[[], object]) -> None: ...


class _Expiries(Protocol):
    def add(self, due_ms: int, db: int, key: bytes) -> None: ...
    def freeze(self) -> None: ...
    def thaw(self) -> None: ...
    def unfreeze(self) -> None: ...


class _Pages(Protocol):
    db: int
    limits: PageLimits
    for_heads: PageStore

    def new_file(self) -> PageFile: ...
    def fitted(self, value: Whole, size_bytes: int) -> Whole | Head: ...
    def own(self, db: int, key: bytes, head: Head) -> None: ...
    def release(self, head: Head) -> None: ...
    def release_all(self, db: int) -> None: ...


class _Cache(Protocol):
    def note_clean(self, db: int, key: bytes, size_bytes: int) -> None: ...
    def admits(self, db: int, key: bytes, size_bytes: int) -> bool: ...
    def trim(self) -> None: ...


class _Cursors(Protocol[S_contra]):
    def give(self, db: int, key: bytes) -> int: ...
    def start(self, space: S_contra, cursor: int) -> bytes: ...


class _Eviction(Protocol):
    state: EvictionState

    def load(self, state: EvictionState) -> None: ...
    def admit_transaction(self, commands: list[Command]) -> None: ...
    def admit_script(self, db: int, flags: list[bytes] | None) -> None: ...
    def use_of(self, db: int, key: bytes, *, wants_frequency: bool) -> int: ...


class _Moves(Protocol):
    hidden: dict[int, list[bytes]]

    def hides(self, db: int, key: bytes) -> bool: ...
    def require_here(self, db: int, key: bytes) -> None: ...


class _Reserved(Protocol):
    def has(self, stored_key: bytes) -> bool: ...
    def touches(self, db: int) -> bool: ...


class _Draft(Protocol[S_contra]):
    is_undone: bool

    def count_keys(self, space: S_contra, *, with_services: bool) -> None: ...
    def defer(self, report: Callable[[], object]) -> None: ...


class _DeclaredKeys(Protocol):
    keyspace: str

    def refusal(self, args: list[bytes]) -> ReplyError | None: ...


class StoreCore(ABC, Generic[S]):
    """See the module. The subclass sets the attributes that are only declared here."""

    spaces: list[S]
    # The same, and then the hidden database of `pages`.
    all_spaces: list[S]
    sessions: Sessions
    plans: Plans
    slices: _Slices
    expiries: _Expiries
    pages: _Pages
    cache: _Cache
    cursors: _Cursors[S]
    eviction: _Eviction
    moves: _Moves

    def __init__(self, limits: Limits | None) -> None:
        self.limits = limits or Limits()
        assert 0 < self.limits.database_count < 255, (
            "a database fits into a byte, 254 marks pages and 255 the expiry index"
        )
        # Called for every change, if set; must not access the store.
        self.on_change: Callable[[Change], None] | None = None
        # Whether `on_change` needs the changes of a key in a database. If not, plain writes take shortcuts.
        self.is_watched: Callable[[int, bytes], bool] = lambda _db, _key: True
        # Called with channel and message when a script publishes; the same rule applies.
        self.on_publish: Callable[[bytes, bytes], object] | None = None
        # Called with a keyspace and the time of its latest joint commit.
        self.on_decided: Callable[[str, int], None] = lambda _keyspace, _time: None
        # Called when `moves` may have changed; the same rule applies.
        self.on_move: Callable[[], None] = lambda: None
        # Called with the name of a tenure that has changed; the same rule applies.
        self.on_tenure: Callable[[bytes], None] = lambda _name: None
        # Called before a command does work that may take as long as an election timeout; the same rule applies.
        self.on_slow: Callable[[], None] = lambda: None
        # Called at each earlier step of an expensive command, with whether that is the first call for it.
        self.on_expensive: Callable[[bool], None] = lambda _is_first: None
        # Called when `slices` has a command; the same rule applies. The host or `proceed` runs it.
        self.on_long: Callable[[], None] = lambda: None
        # Called when a command was parked or has had a step / with its id, itself and its reply at its end. The same
        # rule applies. See `node/store/parking`.
        self.on_parked_step: Callable[[], None] = lambda: None
        self.on_parked_end: Callable[[int, Command, Reply], None] = lambda _id, _command, _reply: None
        # Set if this is the private store of a parked command.
        self.draft: _Draft[S] | None = None
        # Called with a read that is too expensive for one piece. If it returns True, the host runs it elsewhere.
        self.on_long_read: Callable[[Command], bool] = lambda _command: False
        # Called with a read that must wait for the end of the parked command.
        self.on_reserved_read: Callable[[Command], None] = lambda _command: None
        # Identifies the run of the node that has proposed the current entry; the host keeps it current.
        self.origin = 0
        # Kept for `commands/scripts.py`, which creates it for the first script.
        self.interpreter: object = None
        # In ranges, what the current script may use.
        self.declared_keys: _DeclaredKeys | None = None
        # Set while a transaction or script runs whose changes may have to be undone.
        self.undo: _Undo | None = None
        # Set while a write runs in one piece, and can be undone in order to park it.
        self.load_budget: LoadBudget | None = None
        # Called with the format when it may have risen, before any command uses it.
        self.on_format: Callable[[int], None] = lambda _number: None
        # Called when the reply to a query should wait until a command has gone through the log.
        self.on_query_write: Callable[[Command], None] = lambda _command: None
        self._initial_format = FORMAT
        self._query_draw_count = 0

    def _begin(self, base: "Base") -> None:
        self.base = base
        # Decides which commands exist and what they do; see `node/server/formats.py`.
        self.format = self._initial_format
        self.applied_index = LogIndex(0)
        # Term of the entry at `applied_index`; the host keeps it current.
        self.applied_term = 0
        # Incremented by each command that changes something.
        self.revision = 0
        # Log time in ms. It counts from 1970 until a clock is corrected; `log_time` converts it.
        self.time_ms = 0
        self.log_time = LogTime()
        # The leader's wall clock in the entry being applied. It may decrease. Not valid in queries.
        self.stamp_ms = 0
        # Keys that expire by this time are invisible: log time, or in a query the later of log time and wall clock.
        self.horizon_ms = 0
        self.is_querying = False
        # Name and arguments of the current command.
        self.args: list[bytes] = []
        # The command that was passed to `proceed` or `query`.
        self._outermost: Command | None = None
        # Whether the command being applied has changed something.
        self.is_changed = False
        # Cost of the current command / of all commands since the caller last reset it.
        self.command_element_count = self.element_count = 0
        # What the current query may still load in one piece; None: it has no such limit.
        self._query_load_count: int | None = None
        # What the current command has passed to `spend_created`.
        self._created_bytes = 0
        # Cost of the commands since the last checkpoint, which a restart repeats.
        self.applied_element_count = 0
        # Cost of the expensive commands of the current entry.
        self._entry_element_count = 0
        self._is_admitted = False
        # The cost at which `proceed` returns.
        self._stop_count = 0
        # Whether the last removal of expired keys stopped at its limit.
        self.is_expiry_behind = False
        # Whether keys were removed since the last freeze, so that a checkpoint frees disk space.
        self.has_removals = False
        # Flushed tables, which `tidy` frees step by step.
        self.waste: list[dict[bytes, Any]] = []
        self.removals = Removals()
        # While a command is parked, the keys that must not change.
        self.reserved: _Reserved | None = None
        # Lease → its length in ms (0: released) and index of its last renewal, since the host last took them. The host
        # measures the leases.
        self.renewals: dict[LeaseName, tuple[int, int]] = {}
        # Opaque data of the host, stored with the checkpoint.
        self.host_bytes = b""
        self._draw_count = 0

    @abstractmethod
    def run(self, command: Command) -> Reply:
        """Execute one command, ignoring its session."""

    @abstractmethod
    def query(self, command: Command, wall_ms: int) -> Reply | NeedsLog:
        """Execute a read-only command on the current state."""

    def end_slice(self) -> None:
        """Make `proceed` return after the current command."""
        self._stop_count = -1

    def reset_cost(self) -> None:
        """Begin a command or transaction that is passed to `run`. `proceed` does the same without a call."""
        self.command_element_count = self._created_bytes = 0
        self._is_admitted = False

    def spend(self, element_count: int) -> None:
        """Add the cost of a step before executing it. For commands that may process many elements.

        Raises:
            CommandError: the total cost of the command or transaction is too high; or see `admit`.
        """
        count = self.command_element_count + element_count
        if self.slices.is_running:
            self.slices.spend(element_count, count)
        elif count > self.limits.command_element_count_max:
            self.slices.offer(self._outermost)
            raise too_expensive(self, count, self.limits.command_element_count_max)
        elif count > EXPENSIVE_ELEMENT_COUNT:
            if not self.is_querying:
                self.admit()
                self._entry_element_count += element_count
            if count > SLOW_ELEMENT_COUNT:  # again and again, because peers wait only briefly after each call
                self.on_slow()
            else:
                self.on_expensive(self.command_element_count <= EXPENSIVE_ELEMENT_COUNT)
        self.command_element_count = count
        self.element_count += element_count

    def spend_since_2(self, element_count: int) -> None:
        """Like `spend`, for a cost that format 1 does not have. A query is not replicated, so it always pays."""
        if element_count and (self.format >= 2 or self.is_querying):
            self.spend(element_count)

    def spend_created(self, size_bytes: int) -> None:
        """Count bytes before storing them by copying or padding. Copies share memory only until the next checkpoint.

        Raises:
            CommandError: the command or transaction creates too many bytes; or see `admit`.
        """
        if size_bytes <= 0 or self.format < 2:
            return
        total_bytes, limit = self._created_bytes + size_bytes, self.limits.created_bytes_max
        if total_bytes > limit:
            raise CommandError(
                "TOOLARGE", f"command or transaction would copy {total_bytes} bytes, the limit is {limit}; split it"
            )
        if total_bytes > EXPENSIVE_CREATED_BYTES:
            self.admit()
            self._entry_element_count += size_bytes // CREATED_BYTES_PER_ELEMENT
        self._created_bytes = total_bytes
        self.element_count += size_bytes // CREATED_BYTES_PER_ELEMENT

    @property
    def can_park(self) -> bool:
        """Whether a write is running in one piece, in a store that parks long ones."""
        has_parking = self.format >= PARKING_FORMAT and self.limits.long_element_count_max > 0
        return has_parking and not (self.is_querying or self.slices.is_active)

    def open_load_budget(self) -> None:
        """Begin to count the keys and pages of a write. The caller must undo it after an exception."""
        if self.can_park:
            self.load_budget = LoadBudget(self.limits.load_count_max, self._offer_parking)

    def close_load_budget(self) -> None:
        """Stop counting. Many commands within their budgets do not share one turn either."""
        if self.load_budget is not None:
            self._stop_count -= ORDERED * (self.limits.load_count_max - self.load_budget.left_count)
            self.load_budget = None

    def _offer_parking(self) -> None:
        command = self._outermost
        is_occupied = self.reserved is not None or self.log_time.sweeps
        if command is not None and command.key is not None and is_occupied:
            return  # a command with a session cannot wait for its turn, so it would be refused
        self.slices.offer(command)

    def note_loaded(self, load_count: int) -> None:
        """Count what was really read from the base. That depends on the cache, so it never stops a write."""
        if self.slices.is_running:
            self.slices.shorten(ORDERED * (load_count - 1))  # the slice has counted the use of the key
        elif self.is_querying and self._query_load_count is not None:
            self._query_load_count -= load_count
            if self._query_load_count < 0:
                self._query_load_count = None
                self.slices.offer(self._outermost)

    def admit(self) -> None:
        """Allow the current command to be expensive. A transaction is admitted once for all its commands.

        Raises:
            CommandError: the expensive commands of this entry have already reached their limit.
        """
        is_spent = self._entry_element_count > self.limits.entry_element_count_max
        if is_spent and not (self._is_admitted or self.slices.is_running):
            self.slices.offer(self._outermost)
            raise CommandError(
                "OVERLOADED", "too many expensive commands at once; this one was not executed, try again"
            )
        self._is_admitted = True

    @property
    def _is_entry_crowded(self) -> bool:
        return not self._is_admitted and self._entry_element_count > self.limits.entry_element_count_max // 10

    def admit_script(self) -> None:
        """Like `admit`. A script is short and cheap to log again, so it gives way to other clients much earlier."""
        if self.format >= PARKING_FORMAT and self._is_entry_crowded:
            self.slices.offer(self._outermost)
        self.admit()

    @property
    def read_revision(self) -> int:
        """The revision at which a key that is not found was absent."""
        return self.revision

    @property
    def is_paging(self) -> bool:
        """Whether large collections are moved to pages."""
        return self.format >= 3 and self.limits.pages is not None

    @property
    def date_ms(self) -> int:
        """Log time as ms since 1970. It decreases when a clock that was ahead is corrected."""
        return self.log_time.to_date(self.time_ms)

    @property
    def elapsed_ms(self) -> int:
        """A time for measuring delays, which includes downtime. Before format 3 it may decrease. Not for queries."""
        return self.stamp_ms if self.log_time.inherited_ms is None else self.log_time.to_elapsed(self.time_ms)

    @property
    def system_space(self) -> S:
        """The database of the cluster's own data; the last one if there is no such database."""
        return self.spaces[-1 if self.limits.system_database is None else self.limits.system_database]

    def stream(self) -> Stream:
        """Return a random stream: in `apply` the same on every replica, in queries a new one each time."""
        if self.is_querying:
            self._query_draw_count += 1
            return Stream(self.revision, self._query_draw_count, 1)
        self._draw_count += 1
        return Stream(self.revision, self.applied_index, self._draw_count)


def too_expensive(store: StoreCore[S], element_count: int, limit: int) -> CommandError:
    """Return the error for the current command."""
    return CommandError(
        "TOOLARGE",
        f"command too expensive: costs at least {element_count}, the limit is {limit} "
        f"(reading an element costs 1, a lookup 2, sorting 8); {remedy_for(store.args, store.format)}",
    )

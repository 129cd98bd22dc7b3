"""Long commands: those that cost too much for one turn of the event loop. From format 4 on, they run in slices.

Every command first runs in one piece. One that reaches the limit for that has changed nothing, so it can begin again
in a greenlet, with a much higher limit. The greenlet pauses every few milliseconds. Whether a command is long, and
whether it is refused, follows from the log. Where it pauses may differ between replicas, and changes no result.

In format 4 that greenlet works on the state itself. From format 5 on it works on a private store
(`node/store/parking`), and the long command of the state is only the commit that copies the changes.

During a pause the state is half changed, and the command holds references into it. So while `is_active` is true, the
host applies no entry, serves no client, and begins no checkpoint, and the cache evicts nothing. The node itself may
still query the keys of the cluster and of services, because the commands that maintain them are never long.

The limit for one piece keeps a command on cached values below about 50 ms, and a script below ten times that. Loading
values has its own limit (`load_budget.py`). The expensive commands of one entry share a budget, and further ones get
OVERLOADED. Applying yields between commands after 20,000 steps. A node whose timer is late reads its sockets before it
starts an election; heartbeats from a thread would make a hanging node look healthy.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import TYPE_CHECKING, Final, TypeVar

from quorate.base.common.commands import Command, transaction_body
from quorate.base.common.limits import LONG_COMMANDS_FORMAT, LONG_STEP_ELEMENT_COUNT_MAX, ORDERED, PARKING_FORMAT
from quorate.base.common.reply import CommandError, NeedsLog, Reply, ReplyError
from quorate.kernel import marks
from quorate.node.store.state.core import too_expensive
from quorate.node.store.state.space import Store

if TYPE_CHECKING:
    from greenlet import greenlet


T = TypeVar("T")

PAUSE_ELEMENT_COUNT: Final = 20_000
"""The cost of one slice."""
_SHORT_SLICES_PER_SLICE: Final = 8
_PACED_COUNT: Final = 256
_TURN_ELEMENT_COUNT: Final = 20_000
# The attributes of a store that a command sets while it runs, and that a query or the host uses during a pause.
_OF_COMMAND: Final = ("args", "is_changed", "is_querying", "horizon_ms", "command_element_count")
_OF_HOST: Final = ("on_change", "on_publish", "renewals")


class NeedsSlicesError(Exception):
    """The current command is too expensive for one piece. It has changed nothing when this leaves it."""


def _is_own(name: bytes) -> bool:
    return name.startswith(b"QUORATE.") and name != b"QUORATE.XREAD"  # that one is XREAD with BLOCK


def can_be_long(command: Command, system_database: int | None) -> bool:
    """Return False for the commands of nodes, SQL, locks and services, which are refused instead."""
    if command.db == system_database:
        return False
    body = transaction_body(command.args) if command.args[0] == b"QUORATE.EXEC" else None
    parts = [command] if body is None else body.commands
    return not any(_is_own(part.args[0]) for part in parts if part.args)


class Slices:
    """The long command of a store, if it has one."""

    def __init__(self, store: Store) -> None:
        self._store = store
        # Whether a long command has begun and not ended / whether one of its slices is running now.
        self.is_active = self.is_running = False
        # If set, the long read ends with this error at its next step.
        self.read_error: ReplyError | None = None
        # The cost of the long commands of the current entry.
        self.entry_element_count = 0
        # The long write, and its reply until `proceed` takes it.
        self.has_write = False
        self._write_replies: list[Reply] = []
        # The last long read and its reply, until `query` is asked again.
        self.read: Command | None = None
        self._read_replies: list[Reply | NeedsLog] = []
        self._task: greenlet | None = None
        self._left_count = 0
        self._holds_values = True

    def offer(self, command: Command | None) -> None:
        """Raise NeedsSlicesError if a command that has reached a limit may begin again as a long one."""
        store, limits = self._store, self._store.limits
        spent_count = 0 if store.is_querying or store.format >= PARKING_FORMAT else self.entry_element_count
        if self.is_active or store.format < LONG_COMMANDS_FORMAT or spent_count >= limits.long_element_count_max:
            return
        if command is not None and can_be_long(command, limits.system_database):
            raise NeedsSlicesError

    def begin_write(self, run: Callable[[], Reply], *, holds_values: bool = True) -> None:
        """Make a write the long command. Unless it holds values of the state in its pauses, a checkpoint may go on."""
        store = self._store

        def write() -> None:
            before_count = store.applied_element_count
            store.reset_cost()
            self._write_replies.append(run())
            self.entry_element_count += store.command_element_count
            # Enough to begin a checkpoint, so that a restart need not repeat it. More would hold back later writes.
            replayed_count = min(store.command_element_count, 2 * store.limits.entry_element_count_max)
            store.applied_element_count = before_count + replayed_count

        self.has_write = True
        self._holds_values = holds_values
        self._begin(write)

    def continue_write(self) -> list[Reply]:
        """Return the reply to the long write if it has ended. Otherwise run a slice, for a host that runs none."""
        if self.can_step:
            self.step()
        self.has_write = self.is_active
        return [] if self.is_active else [self._write_replies.pop()]

    def begin_read(self, command: Command) -> None:
        """Make a read the long command."""

        def read() -> None:
            reply = self._store.query(command, 0)
            self._read_replies = [self.read_error or reply]
            self.read = command
            self.read_error = None

        self._holds_values = True
        self._begin(read)

    def take_read(self) -> Reply | NeedsLog:
        """Return the reply to `read`, and forget it."""
        self.read = None
        self._store.element_count += _TURN_ELEMENT_COUNT  # entries come before the next long read
        return self._read_replies.pop()

    def _begin(self, run: Callable[[], None]) -> None:
        from greenlet import greenlet  # most processes never need it

        assert not self.is_active, "one long command at a time"
        marks.hit("store: a command runs in slices")
        self.is_active, self._task = True, greenlet(run)
        self._store.on_long()

    @property
    def can_step(self) -> bool:
        """Whether the next slice may run. The first waits for a checkpoint, whose end drops values from memory."""
        if self._task is None:
            return False
        return not self._holds_values or all(space.frozen is None for space in self._store.all_spaces)

    def step_beside_others(self) -> None:
        """Run a short slice, because each request of another client waits for one in each of its many turns."""
        self.step(PAUSE_ELEMENT_COUNT // _SHORT_SLICES_PER_SLICE)

    def step(self, element_count: int | None = None) -> None:
        """Run one slice. After an exception of the command the state is unusable, and `is_active` stays true."""
        assert self.can_step, "no checkpoint is in progress"
        self._left_count = element_count or PAUSE_ELEMENT_COUNT
        self._enter(lambda task: task.switch())
        self.is_active = self._task is not None

    def abandon(self) -> None:
        """Free what the command holds, such as a view of the state file. Only `reload` makes the state usable again."""
        self._left_count = 1 << 62
        if self._task is not None:
            self._enter(lambda task: task.throw())

    def _enter(self, enter: Callable[["greenlet"], object]) -> None:
        from greenlet import getcurrent

        store, task = self._store, self._task
        assert task is not None, "a command has begun"
        task.parent, self.is_running = getcurrent(), True
        outside = {name: getattr(store, name) for name in _OF_COMMAND + _OF_HOST}
        try:
            enter(task)
        finally:
            self.is_running, self._task = False, None if task.dead else task
            # The host may have changed its hooks in a pause, and the end of an undo block brings back older ones.
            for name, value in outside.items():
                setattr(store, name, value)

    def spend(self, element_count: int, total_count: int) -> None:
        """Do what `KeyValueStore.spend` does for the long command."""
        store = self._store
        if self.read_error is not None:
            raise CommandError(self.read_error.code, self.read_error.text)
        if element_count > LONG_STEP_ELEMENT_COUNT_MAX:
            raise too_expensive(store, element_count, LONG_STEP_ELEMENT_COUNT_MAX)
        if total_count > store.limits.long_element_count_max:
            store.command_element_count = total_count  # the entry gets no further long command
            raise too_expensive(store, total_count, store.limits.long_element_count_max)
        self.count(element_count)

    def count(self, element_count: int = ORDERED) -> None:
        """Count work of the running slice, and pause at its end."""
        self._left_count -= element_count
        if self._left_count < 0:
            self.pause()

    def shorten(self, element_count: int) -> None:
        """Like `count`, at a point where the command must not pause."""
        self._left_count -= element_count

    def pause(self) -> None:
        """End the running slice."""
        store, task = self._store, self._task
        assert task is not None and task.parent is not None, "a slice is running"
        inside = {name: getattr(store, name) for name in _OF_COMMAND + (_OF_HOST if store.undo else ())}
        task.parent.switch()
        for name, value in inside.items():
            setattr(store, name, value)

    def paced(self, items: Iterable[T]) -> Iterable[T]:
        """Return the items for a loop that reads no keys or pages, so that a long command can pause in it."""
        return chain.from_iterable(self._portions(iter(items))) if self.is_running else items

    def _portions(self, items: Iterator[T]) -> Iterator[list[T]]:
        while portion := list(islice(items, _PACED_COUNT)):
            self.count(ORDERED * len(portion))
            yield portion

    def check_invariants(self) -> None:
        """Assert what holds between two slices."""
        assert not self.is_running, "a slice ends before anything else runs"
        assert self.is_active or self._task is None, "an unfinished command is active"
        assert self.is_active or self._store.undo is None, "only a long command leaves a transaction half done"
        assert len(self._write_replies) <= self.has_write, "only the long write has a reply"

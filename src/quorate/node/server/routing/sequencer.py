"""Sequencers: restore the order of replies. Groups and keyspaces answer the requests of one caller in any order."""

from collections import deque
from collections.abc import Callable

from quorate.node.store import Caller, Command, Reply


class Slot:
    """One outstanding request of a caller."""

    __slots__ = ("command", "is_done", "reply", "sequencer")

    def __init__(self, sequencer: "Sequencer", command: Command) -> None:
        self.sequencer = sequencer
        self.command = command
        self.reply: Reply | Command = None
        self.is_done = False

    @property
    def defers_reads(self) -> bool:
        """Whether the caller cannot accept the reply to a read now."""
        return self.sequencer.caller.defers_reads

    @property
    def forwards_to(self) -> Caller:
        """The caller whose requests must keep their order."""
        return self.sequencer.caller

    def when_first(self, begin: Callable[[], None]) -> None:
        """Call a function when all earlier requests are answered. One slot of a caller may wait at a time."""
        self.sequencer.when_first(self, begin)

    def complete(self, reply: Reply | Command) -> None:
        """Store the reply. It is passed on after all earlier ones."""
        self.reply = reply
        self.is_done = True

    def flush(self) -> None:
        """Pass on all replies that are next in order."""
        self.sequencer.flush()


class Sequencer:
    """Passes replies to a caller in the order of its requests. Complexity: O(1) per reply."""

    def __init__(self, caller: Caller, on_idle: Callable[["Sequencer"], None] | None = None) -> None:
        self.caller = caller
        self._on_idle = on_idle
        self._slots: deque[Slot] = deque()
        self._hands_back = False
        self._waiting: tuple[Slot, Callable[[], None]] | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no request is outstanding."""
        return not self._slots

    def slot(self, command: Command) -> Slot:
        """Reserve the place of the reply to a command."""
        slot = Slot(self, command)
        self._slots.append(slot)
        return slot

    def when_first(self, slot: Slot, begin: Callable[[], None]) -> None:
        """See `Slot.when_first`."""
        if self._slots[0] is slot:
            begin()
        else:
            self._waiting = (slot, begin)

    def flush(self) -> None:
        """Pass every reply that is next in order to the caller."""
        slots = self._slots
        while slots and slots[0].is_done:
            slot = slots.popleft()
            # If a read is handed back, so are all later ones, in their original form, because routing may have changed
            # them.
            self._hands_back = self._hands_back or type(slot.reply) is Command
            self.caller.complete(slot.command if self._hands_back else slot.reply)
        self._hands_back = self._hands_back and bool(slots)
        if self._waiting is not None and slots[0] is self._waiting[0]:
            (_, begin), self._waiting = self._waiting, None
            begin()
        self.caller.flush()
        if not slots and self._on_idle is not None:
            self._on_idle(self)


class Sequencers:
    """One `Sequencer` for each caller with outstanding requests."""

    def __init__(self) -> None:
        self._by_caller: dict[Caller, Sequencer] = {}

    def slot(self, command: Command, caller: Caller) -> Slot:
        """Reserve the place of the reply to a command among the replies to its caller."""
        found = self._by_caller.get(caller)
        if found is None:
            found = self._by_caller[caller] = Sequencer(caller, self._forget)
        return found.slot(command)

    def _forget(self, sequencer: Sequencer) -> None:
        # A caller in this process holds its reply, which may be large.
        if self._by_caller.get(sequencer.caller) is sequencer:
            del self._by_caller[sequencer.caller]

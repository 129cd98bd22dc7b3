"""The locks of one database, and the transactions that wait for them. It only computes.

A transaction waits for at most one key. As in PostgreSQL, a request for a row waits only for the holders of that row.
Other keys are granted in order, because their sharers never pause, and would starve a transaction that needs one alone.

A cycle of waits can close only when a transaction begins to wait, so that request is the one that fails. Two kinds
of cycles fail none. Both arise while a migration waits for the writers of a table:

- A writer waits only because it is queued behind the migration. It goes first (a "soft" deadlock in PostgreSQL).
- The migration has got one key of the table and waits for another, whose holder now needs the first. In PostgreSQL they
  are one lock. The migration gives that key back, and takes it again at the end of its request. It stays first in
  line for that key, so only the writers that it waits for can pass.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, Generic, TypeVar

from quorate.node.server.sql.packed_locks import PackedLocks
from quorate.sqlbase.core import messages

RECLAIMS: Final = "\2reclaims"
"""No transaction holds it. A request for it waits while clients take the locks of an earlier coordinator again."""
PACKED_COUNT_MAX: Final = 16_000_000
"""Of all transactions together. Further locks stay ordinary, so that their clients soon lock whole tables."""


@dataclass(eq=False, slots=True, kw_only=True)
class Locker:
    """A transaction, as the table sees it."""

    held: messages.Keys = field(default_factory=dict)
    awaited: tuple[str, int] | None = None
    # While it waits for one key of a row: all keys of that row. It cannot go on before their holders have ended either.
    awaited_row: messages.Keys = field(default_factory=dict)
    # The keys of tables that its latest request wants alone, with the modes that it had before.
    revocable: messages.Keys = field(default_factory=dict)
    # Whether it may pass a closed table.
    is_admitted: bool = False


L = TypeVar("L", bound=Locker)


def excludes(held: int, wanted: int) -> bool:
    """Return whether the holder of one mode makes a request for another one wait."""
    return held == messages.WRITE if wanted == messages.PASS else max(held, wanted) >= messages.LOCK


def is_of_table(key: str) -> bool:
    """Return whether a key concerns a whole table."""
    return "\0" not in key and not key.startswith("\2")


class LockTable(Generic[L]):
    """See the module. `on_granted` is called for a transaction that has got the key that it waited for."""

    def __init__(self, on_granted: Callable[[L], None]) -> None:
        # While it is set, no further transaction gets the key DATABASE, which it needs before all others.
        self.is_closed = True
        self.awaits_reclaims = False
        self.holders: dict[str, dict[L, int]] = {}
        self.queues: dict[str, dict[L, int]] = {}
        self.packed: dict[L, PackedLocks] = {}
        # The keys that requests in progress have given back, with the modes that they still want.
        self._revoked: dict[L, messages.Keys] = {}
        self._on_granted = on_granted

    def blockers(self, locker: L, key: str, mode: int) -> Iterator[L]:
        """Yield the transactions that a request has to wait for; the holders first."""
        for other, held in self.holders.get(key, {}).items():
            if other is not locker:
                if not excludes(held, mode):
                    break  # several holders all have the same mode
                yield other
        for other, packed in self.packed.items():
            if other is not locker and (held := packed.mode_of(key)) and excludes(held, mode):
                yield other
        if "\0" in key or key in locker.held or key in self._revoked.get(locker, ()):
            return
        for other, keys in self._revoked.items():
            if key in keys and excludes(keys[key], mode):
                yield other
        for other, wanted in self.queues.get(key, {}).items():
            if other is locker:
                break
            if excludes(wanted, mode):
                yield other

    def is_blocked(self, locker: L, key: str, mode: int) -> bool:
        """Return whether a request would wait."""
        if self.is_closed and key == messages.DATABASE and not (locker.held or locker.is_admitted):
            return True
        if self.awaits_reclaims and key == RECLAIMS:
            return True
        if key in self.holders or key in self.queues or self._revoked:
            return any(self.blockers(locker, key, mode))
        for other, packed in self.packed.items():
            if other is not locker and (held := packed.mode_of(key)) and excludes(held, mode):
                return True
        return False

    def is_packed(self, key: str) -> bool:
        """Return whether any transaction has a key in a pack."""
        return any(packed.mode_of(key) for packed in self.packed.values())

    def maybe_pack(self, locker: L, pack: int, keys: Iterable[str]) -> bool:
        """Move granted keys, except for groups, into a pack. They exclude the same requests, so no waiter wakes."""
        held = locker.held
        if messages.pack_key(pack) not in held or sum(one.count for one in self.packed.values()) >= PACKED_COUNT_MAX:
            return False
        moved = {key: held.pop(key) for key in keys if "\0" in key and key in held}
        self.packed.setdefault(locker, PackedLocks(held)).add(pack, moved)
        for key in moved:
            holders = self.holders[key]
            del holders[locker]
            if not holders:
                del self.holders[key]
        return True

    def maybe_take(self, locker: L, key: str, mode: int) -> bool:
        """Grant a key, unless the request would wait."""
        if locker.held.get(key, 0) < mode:
            if self.is_blocked(locker, key, mode):
                return False
            if mode != messages.PASS:
                locker.held[key] = self.holders.setdefault(key, {})[locker] = mode
        return True

    def maybe_wait(self, locker: L, key: str, mode: int) -> bool:
        """Queue a request that is blocked, unless that would be a deadlock. It may be granted before this returns."""
        assert locker.awaited is None, "a transaction waits for one key"
        assert not locker.awaited_row or key in locker.awaited_row, "that key is one of its row"
        locker.awaited = (key, mode)
        self.queues.setdefault(key, {})[locker] = mode
        while cycle := self._cycle_of(locker):
            if not self._maybe_dissolve(cycle):
                self._dequeue(locker, key)
                return False
        return True

    def _awaited_by(self, locker: L) -> Iterator[L]:
        if locker.awaited is not None:
            for key, mode in locker.awaited_row.items() or [locker.awaited]:
                yield from self.blockers(locker, key, mode)

    def _cycle_of(self, locker: L) -> list[L]:
        """Return the transactions through which one waits for itself, if there are any."""
        waiter_for: dict[L, L] = {}
        reached = [locker]
        while reached:
            one = reached.pop()
            for other in self._awaited_by(one):
                if other is locker:
                    cycle = [one]
                    while cycle[-1] is not locker:
                        cycle.append(waiter_for[cycle[-1]])
                    return cycle
                if other not in waiter_for:
                    waiter_for[other] = one
                    reached.append(other)
        return []

    def _maybe_dissolve(self, cycle: list[L]) -> bool:
        """End one wait for a table in a cycle, without taking a key that a client knows it has."""
        for waiter in cycle:
            assert waiter.awaited is not None, "it is in a cycle"
            key, mode = waiter.awaited
            if not is_of_table(key):
                continue
            holders = self.holders.get(key, {})
            rival = next((one for one, held in holders.items() if one is not waiter and excludes(held, mode)), None)
            if rival is None:
                self._dequeue(waiter, key)
                if mode != messages.PASS:
                    waiter.held[key] = self.holders.setdefault(key, {})[waiter] = mode
                self._on_granted(waiter)
                return True
            if rival in cycle and rival.revocable.get(key, holders[rival]) < holders[rival]:
                self._revoked.setdefault(rival, {})[key] = holders[rival]
                self.release(rival, {key: rival.revocable[key]})
                return True
        return False

    def stop_waiting(self, locker: L) -> None:
        """Withdraw the request that a transaction waits for, if any."""
        keys = list(self._revoked.pop(locker, ()))
        if locker.awaited is not None:
            keys.append(locker.awaited[0])
            self._dequeue(locker, keys[-1])
        if keys:
            self._wake(*keys)

    def _dequeue(self, locker: L, key: str) -> None:
        locker.awaited = None
        locker.awaited_row = {}
        del self.queues[key][locker]
        if not self.queues[key]:
            del self.queues[key]

    def release(self, locker: L, keys: messages.Keys) -> None:
        """Lower the modes of some keys; 0 gives one up."""
        for key, mode in keys.items():
            if mode >= locker.held.get(key, 0):
                continue
            holders = self.holders[key]
            if mode > messages.PASS:
                locker.held[key] = holders[locker] = mode
            else:
                del locker.held[key], holders[locker]
                if not holders:
                    del self.holders[key]
        if locker in self.packed and any(key.startswith((messages.PACK, messages.DATABASE)) for key in keys):
            if messages.DATABASE not in locker.held:
                del self.packed[locker]
            self._wake(*self.queues)  # a pack cannot list its keys
        elif self.queues:
            self._wake(*keys)

    def admit(self, is_chosen: Callable[[L], bool] = bool) -> None:
        """Allow some of the transactions that now wait for DATABASE to have it, although the table may be closed."""
        chosen = list(filter(is_chosen, self.queues.get(messages.DATABASE, ())))
        for locker in chosen:
            locker.is_admitted = True
        self._wake(messages.DATABASE)
        for locker in chosen:
            locker.is_admitted = False

    def admit_beside(self, locker: L, parent: L) -> None:
        """Grant DATABASE at once if the parent shares it. An exclusive request has to wait for the parent anyway."""
        if parent.held.get(messages.DATABASE) == messages.SHARE:
            locker.held[messages.DATABASE] = self.holders[messages.DATABASE][locker] = messages.SHARE

    def end_reclaims(self) -> None:
        """Continue the requests for further locks."""
        self.awaits_reclaims = False
        self._wake(RECLAIMS)

    def _wake(self, *keys: str) -> None:
        """Grant all keys before any waiter continues. It would otherwise overtake those that wait for its next key.

        PASS for a row comes first. It takes nothing from the others, and must not wait for the next writer too.
        """
        granted = []
        for key in keys:
            waiters = list(self.queues.get(key, {}).items())
            if len(waiters) > 1 and "\0" in key:
                waiters.sort(key=lambda waiter: waiter[1] != messages.PASS)
            for locker, mode in waiters:
                if self.maybe_take(locker, key, mode):
                    self._dequeue(locker, key)
                    granted.append(locker)
        for locker in granted:
            self._on_granted(locker)

    def check_invariants(self) -> None:
        """Assert that the locks exclude what they should, and that no transaction waits without a reason."""
        for key, holders in self.holders.items():
            assert len(holders) == 1 or max(holders.values()) == messages.SHARE, "only sharers hold a key together"
            assert all(locker.held[key] == mode for locker, mode in holders.items()), "both sides know a lock"
            assert all(messages.DATABASE in locker.held for locker in holders), "every holder has the database"
            for other, packed in self.packed.items():
                if held := packed.mode_of(key):
                    rivals = [mode for locker, mode in holders.items() if locker is not other]
                    assert not any(excludes(held, mode) for mode in rivals), "a packed lock excludes as any other"
        assert all(locker.held for locker in self._revoked), "an ended transaction is in no line"
        for packed in self.packed.values():
            packed.check_invariants()
        for key, queue in self.queues.items():
            assert all(locker.awaited == (key, mode) for locker, mode in queue.items()), "both sides know a wait"
            assert all(self.is_blocked(locker, key, mode) for locker, mode in queue.items()), "waiters are blocked"

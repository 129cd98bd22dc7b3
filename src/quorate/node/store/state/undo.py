"""The undo log of a transaction or script: it takes back their changes in time proportional to those changes.

`Space` records changes of keys. A command that modifies a collection in place records that itself, with `Space.keep`
or `Space.on_undo_of`; a paged one is restored from copies of its pages. Values, versions and expiry times are
restored. The revision of the store is not, and the order within a hash or set may differ, in the same way on every
replica.

The draft of a parked command needs no such log, which would take most of its memory. Whatever undoes a script also
undoes the transaction around it, so the draft is discarded as a whole.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Final, Self

from quorate.node.store.state.space import Space, Store

_FEW_KEY_COUNT: Final = 16


class Undo:
    """A block whose changes are undone if it raises. Observers see them only at its end. Blocks may be nested."""

    def __init__(self, store: Store) -> None:
        self.steps: list[Callable[[], object]] = []
        # Identities of the streams and heads whose outline is among the steps.
        self.streams: set[int] = set()
        # Rows of the page space whose first state is among the steps.
        self.pages: set[bytes] = set()
        self._store = store
        self._reports: list[Callable[[], object]] = []
        self._outer = store.undo, store.on_change, store.on_publish, store.renewals

    def _delayed(self, hook: Callable[..., object] | None) -> Callable[..., None] | None:
        return None if hook is None else lambda *args: self._reports.append(partial(hook, *args))

    def defer(self, report: Callable[[], object]) -> None:
        """Call a function at the end of the outermost block, unless it is undone."""
        outer = self._outer[0]
        self._reports.append(report if outer is None else partial(outer.defer, report))

    def __enter__(self) -> Self:
        store = self._store
        if store.draft is not None:
            return self
        if store.undo is None:
            store.open_load_budget()
        store.undo, store.renewals = self, {}
        store.on_change, store.on_publish = self._delayed(store.on_change), self._delayed(store.on_publish)
        return self

    def __exit__(self, kind: type[BaseException] | None, *_cause: object) -> None:
        store, renewals = self._store, self._store.renewals
        if store.draft is not None:
            store.draft.is_undone |= kind is not None
            return
        store.undo, store.on_change, store.on_publish, store.renewals = self._outer
        if store.undo is None:
            store.close_load_budget()
        if kind is not None:
            for step in store.slices.paced(reversed(self.steps)):
                step()
            return
        if store.undo is not None:
            store.undo.steps += self.steps
        store.renewals.update(renewals)
        for report in store.slices.paced(self._reports):
            report()


def limited_loads(store: Store) -> AbstractContextManager[object]:
    """Return a block for what a single write reads before its first change. See `load_budget.py`.

    Its changes then need no undo log, which would double their time.
    """
    return Undo(store) if store.undo is None and store.can_park else nullcontext()


def load_before_replacing(space: Space, keys: list[bytes]) -> set[bytes]:
    """Load the old values of many keys with `limited_loads`. Return those that it has found to be absent."""
    if len(keys) <= _FEW_KEY_COUNT or space.store.undo is not None or not space.store.can_park:
        return set()
    with limited_loads(space.store):
        return {key for key in keys if space.find(key) is None}

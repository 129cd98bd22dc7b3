"""Restarts a run from a step, without its code.

The history is cut in front of the step, and gets a `restarted` event. Operations that start after that event have
new paths, and so new idempotency keys, timers and children. The part that remains must still be true: none of its
steps has been undone, and each step or child that it leaves open has an outcome, which returns through the inbox.

Unless a person has named the step, the results behind the cut follow as `kept` events. If the code makes the same call
at the same place again, it gets that result, and its former path.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.client import Transaction
from quorate.kernel.errors import Refused
from quorate.services.tickets.evidence import LostCommit
from quorate.services.workflows.history import NULL, Event, RunInfo
from quorate.services.workflows.records import Deliver, Records, child_address, key_of, timer_of

_WORK: Final = ("step", "child")
_CODE: Final = ("branch", "update")
_UNDO: Final = "-undo"


class Cut:
    """The place in a history from which a run begins again."""

    def __init__(self, info: RunInfo, history: Sequence[Event], inbox: Sequence[Event], step: str | None) -> None:
        self._info = info
        self._history = history
        self._inbox = inbox
        has_lost_rows = info.error is not None and info.error.type == LostCommit.__name__
        self._keeps_results = step is None and info.status != "succeeded" and not has_lost_rows
        # By path: the index of the first event, of the last one, and of the one that abandoned the operation.
        self._starts: dict[str, int] = {}
        self._ends: dict[str, int] = {}
        self._abandoned: dict[str, int] = {}
        # Also in the state of the run, but release 08a2ed9 drops it there.
        self.restart_count = max((event.attempt for event in history if event.type == "restarted"), default=0)
        for index, event in enumerate(history):
            if event.path:
                self._starts.setdefault(event.path, index)
                self._ends[event.path] = index
            if event.type == "abandoned":
                self._abandoned[event.path] = index
        wanted = self._find_failure() if step is None else self._find(step)
        self.index, reason = self._latest_before(wanted)
        if step is not None and self.index < wanted:
            first = history[self.index]
            raise Refused(
                f"run {info.address.id!r} cannot restart from {step!r}, because the earlier {first.kind} {first.path} "
                f"{first.name!r} {reason}; restart it from {first.path!r}, or without a step"
            )

    @property
    def path(self) -> str:
        """The first operation that runs again; empty if the run only continues."""
        return self._history[self.index].path if self.index < len(self._history) else ""

    def _find(self, step: str) -> int:
        starts = {path: index for path, index in self._starts.items() if _UNDO not in path}
        named = [path for path, index in starts.items() if _has_name(self._history[index], step)]
        if step in starts or len(named) == 1:
            return starts[step if step in starts else named[0]]
        if named:
            raise Refused(f"{len(named):,} steps have the name {step!r}; give a path, such as {named[-1]!r}")
        raise Refused(f"run {self._info.address.id!r} has no step with the name or path {step!r}")

    def _find_failure(self) -> int:
        """Return the start of the step whose error ended the run; otherwise where it ended, or its beginning."""
        history = self._history
        if self._info.status == "succeeded":
            return 1
        end = next((index for index, event in enumerate(history) if _is_end(event)), len(history))
        while end < len(history) and end > 1 and history[end].type != "cancelled" and not _is_input(history[end - 1]):
            end -= 1  # corrected code is free to differ after the last input
        error = next((event.error for event in history[end:] if _is_end(event)), None)
        for event in reversed(history[:end]):
            if error and _is_failure(event) and event.kind not in _CODE and event.error == error:
                return self._starts[event.path]
        # The code may have turned the error of a step into its own.
        last = history[end - 1]
        is_cause = end < len(history) and history[end].type != "cancelled" and _is_failure(last)
        return self._starts[last.path] if is_cause else end

    def _latest_before(self, cut: int) -> tuple[int, str]:
        """Return the latest possible cut up to an index, and why the operation there must run again."""
        reason, unread = "", {event.path for event in self._inbox if event.type == "succeeded"}
        for path, start in reversed(self._starts.items()):
            last = self._history[self._ends[path]]
            if start >= cut or last.kind not in _WORK:
                continue
            if path + _UNDO in self._starts:
                cut, reason = start, "was undone"
            elif last.type == "succeeded" or path in unread or (last.type == "failed" and self._ends[path] < cut):
                continue
            elif self._abandoned.get(path, cut) < cut:
                if last.kind == "child" and last.type == "abandoned" and self._info.has_ended:
                    cut, reason = start, "has not ended"  # its outcome may have been dropped
            elif not (last.kind == "child" and last.type == "started" and self._info.status == "paused"):
                cut, reason = start, "has not succeeded"
        return cut, reason

    def inputs(self, *, keep_signals: bool) -> list[Event]:
        """Return the inputs after the cut that the run gets again, in their order."""

        def is_kept(event: Event) -> bool:
            if event.type == "signalled":
                return keep_signals
            return _is_input(event) and self._starts.get(event.path, self.index) < self.index and _is_final(event)

        kept = [event for event in (*self._history[self.index :], *self._inbox) if is_kept(event)]
        # A parent that has cancelled this run still waits for that.
        return kept + [event for event in self._inbox if event.type == "cancelled" and self._info.parent]

    def kept_results(self) -> list[Event]:
        """Return an event for each step or child behind the cut that has succeeded, and was not undone."""
        if not self._keeps_results:
            return []
        kept: dict[str, Event] = {}
        for index, event in enumerate([*self._history, *self._inbox]):
            if event.type == "restarted":  # it has repeated the earlier ones that it keeps
                kept = {path: result for path, result in kept.items() if path in self._starts}
            elif event.type == "kept":  # the code may not have come to that call yet
                kept[event.key] = event
            elif event.type == "succeeded" and event.kind in _WORK and event.path in self._starts:
                start = self._history[self._starts[event.path]]
                if index < self.index:
                    kept.pop(event.path, None)
                elif start.fingerprint and self._starts[event.path] >= self.index:
                    kept[event.path] = Event(
                        "kept", "", start.kind, start.name, event.data, key=event.path, fingerprint=start.fingerprint
                    )
        return [event for path, event in kept.items() if path + _UNDO not in self._starts]

    def timers(self) -> list[Event]:
        """Return the starts of the sleeps and waits that are open at the cut."""
        starts = (self._history[start] for start in self._starts.values() if start < self.index)
        return [
            event
            for event in starts
            if (event.delay_s is not None or event.heartbeat_s)
            and (self._ends[event.path] >= self.index or self._is_open(event.path))
        ]

    def dropped(self) -> list[Event]:
        """Return the starts of the operations after the cut that have not ended."""
        return [
            self._history[start] for path, start in self._starts.items() if start >= self.index and self._is_open(path)
        ]

    def _is_open(self, path: str) -> bool:
        return self._starts[path] == self._ends[path]


def _has_name(event: Event, name: str) -> bool:
    return event.name == name or (event.kind == "child" and event.name.endswith(f"{{{name}}}"))


def _is_end(event: Event) -> bool:
    return not event.path and event.type in {"cancelled", "failed", "succeeded"}


def _is_failure(event: Event) -> bool:
    return event.type in {"failed", "expired"} and event.error is not None


def _is_final(event: Event) -> bool:
    return event.type in {"succeeded", "failed", "expired"}


def _is_input(event: Event) -> bool:
    """Return whether an event came from outside. The code produces the others, also the receipt of a signal."""
    if event.type in {"signalled", "expired", "restarted"}:
        return True
    return event.kind in {*_WORK, "sleep"} and event.type not in {"started", "abandoned"}


def restart(records: Records, tx: Transaction, info: RunInfo, cut: Cut, inputs: Sequence[Event]) -> None:
    """Write the restart of a run. The transaction must have read its state and the version of its inbox."""
    address, queue, now = info.address, records.queue_of(info), records.now()
    history, count = records.key(address.id, "history"), max(info.restart_count, cut.restart_count) + 1
    tx.execute("LTRIM", history, 0, cut.index - 1)
    tx.execute("PERSIST", history)
    tx.execute("PERSIST", records.key(address.id, "output"))
    records.append(tx, address.id, Event("restarted", name=cut.path, error=info.error, attempt=count))
    for event in cut.kept_results():
        records.append(tx, address.id, event)
    tx.delete(records.key(address.id, "inbox"))
    tx.delete(records.key(address.id, "progress"))
    for event in inputs:
        tx.execute("RPUSH", records.key(address.id, "inbox"), records.to_row(tx, address.id, event))
    for event in cut.timers():  # the key prevents a second timer
        if event.heartbeat_s:
            records.expect_heartbeat(tx, info, event, event.heartbeat_s)
        if event.delay_s is not None:
            left_s = max(0.0, (event.at or now) + event.delay_s - now)
            records.send(tx, info, Deliver(address, timer_of(event)), delay_s=left_s, key=key_of(address, event.path))
    for event in cut.dropped():
        if event.kind == "child":
            child = child_address(address, event)
            records.send(tx, info, Deliver(child, Event("cancelled")), turn=child.token)
        elif event.delay_s is not None:
            queue.cancel_in(tx, key_of(address, event.path))
    again = msgspec.structs.replace(info, status="running", result=NULL, error=None, restart_count=count)
    records.save(tx, again, info)
    records.begin(tx, again)

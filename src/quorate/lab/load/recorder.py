"""Record a history: every call is an invoke event followed by an ok, fail or info event.

ok: the operation was applied. fail: it was not and will not be. info: the outcome is unknown. After an info the logical
process is not used again, because its call remains open; the client continues with a new process number.
"""

import time
from collections import Counter
from collections.abc import Callable
from typing import Any

import msgspec

from quorate.check import Event, History
from quorate.kernel import errors

# A step of a transaction: ("append", key, element), or ("r", key, None), whose result has the list instead of None.
Step = tuple[str, str, Any]

# Result of a call: a value, whether a condition was true, a counter, the members of a set, steps, or nothing.
Result = int | bool | list[int] | list[Step] | None


class Call(msgspec.Struct, kw_only=True):
    """One operation, as shown in the report. It changes until it completes."""

    # Index of its invoke event in the history.
    index: int
    process: int
    # The client behind the process; it stays the same when the process number changes.
    worker: int
    f: str
    key: str
    value: int | tuple[int, int] | list[Step] | None
    invoke_ns: int
    # "open" until it completes.
    outcome: str = "open"
    complete_ns: int = 0
    result: Result = None
    error: str | None = None

    @property
    def is_update(self) -> bool:
        """Whether the operation changes data."""
        if self.f == "txn" and isinstance(self.value, list):
            return any(function == "append" for function, _key, _element in self.value)
        return self.f not in ("read", "report")

    @property
    def was_served(self) -> bool:
        """Whether the system was available. A conflict between clients counts as served."""
        return self.outcome == "ok" or (self.error or "").startswith("CONFLICT")


class FaultSpan(msgspec.Struct):
    """An injected fault with its start and end."""

    name: str
    # Description of the affected nodes.
    detail: str
    start_ns: int
    # 0 while the fault is active.
    end_ns: int = 0


class Recorder:
    """Collects the events of one trial in real-time order. Not thread-safe.

    Args:
        clock: monotonic clock, nanoseconds. Times are relative to the creation of the recorder.
    """

    def __init__(self, clock: Callable[[], int] = time.monotonic_ns) -> None:
        self._clock = clock
        self._start_ns = clock()
        self.events: list[Event] = []
        self.calls: list[Call] = []
        self.outcomes: Counter[str] = Counter()
        self.error_codes: Counter[str] = Counter()

    def now_ns(self) -> int:
        """Return nanoseconds since the recorder was created."""
        return self._clock() - self._start_ns

    def invoke(
        self, *, process: int, worker: int, f: str, key: str, value: int | tuple[int, int] | list[Step] | None
    ) -> Call:
        """Record the start of a call."""
        now = self.now_ns()
        call = Call(
            index=len(self.events), process=process, worker=worker, f=f, key=key, value=value, invoke_ns=now
        )  # fmt: skip
        self.calls.append(call)
        self._note(call, "invoke", now, list(value) if isinstance(value, tuple) else value, None)
        return call

    def ok(self, call: Call, result: Result) -> None:
        """Record that a call succeeded."""
        self._complete(call, "ok", result if call.f != "write" else call.value, None)

    def failed(self, call: Call, error: Exception) -> bool:
        """Record that a call raised an error; return whether its outcome is unknown, so its process must not be reused.

        Every error except `DefiniteError` and `UsageError` counts as an unknown outcome.
        """
        is_definite = isinstance(error, errors.DefiniteError | errors.UsageError)
        code = error.code if isinstance(error, errors.QuorateError) else type(error).__name__
        self.error_codes[code] += 1
        self._complete(call, "fail" if is_definite else "info", None, f"{code} {error}".strip()[:200])
        return not is_definite

    def fault(self, name: str, detail: str) -> None:
        """Record a fault."""
        now = self.now_ns()
        self.events.append(
            Event(index=len(self.events), time=now, process="nemesis", type="info", f=name, value=detail)
        )

    def history(self) -> History:
        """Return the history so far, including open calls. Complexity: O(n)."""
        return History(self.events)

    def _complete(self, call: Call, outcome: str, result: Any, error: str | None) -> None:
        assert call.outcome == "open", "a call completes once"
        now = self.now_ns()
        call.outcome, call.complete_ns, call.result, call.error = outcome, now, result, error
        self.outcomes[outcome] += 1
        self._note(call, outcome, now, result, error)

    def _note(self, call: Call, kind: str, now: int, value: object, error: str | None) -> None:
        assert kind in {"invoke", "ok", "fail", "info"}, "an event has one of four types"
        self.events.append(
            Event(
                index=len(self.events),
                time=now,
                process=call.process,
                type=kind,  # type: ignore[arg-type]  # asserted above
                f=call.f,
                key=call.key or None,
                value=value,
                error=error,
            )
        )

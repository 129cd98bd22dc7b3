"""Histories: the operations that clients made, in Jepsen's vocabulary, one event per JSON line.

    {"index": 0, "time": 12000, "process": 3, "type": "invoke", "f": "write", "key": "x", "value": 1}
    {"index": 1, "time": 15000, "process": 3, "type": "ok", "f": "write", "key": "x", "value": 1}

The order of the lines is the real-time order. `time`, in nanoseconds, is used only in output and by staleness checkers.
`ok` means that the operation happened, `fail` that it did not and will not, `info` that its outcome is unknown. An
operation without a completion counts as `info`. A process whose name is text (`"nemesis"`) is not a client: its events
are kept as notes and never paired. Values are any JSON; bytes are written as `{"b64": "…"}`.

Source: the Jepsen history format (jepsen.history documentation).
"""

import base64
import binascii
from collections.abc import Hashable, Iterable, Iterator, Sequence
from enum import Enum
from typing import Any, Final, Literal, cast

import msgspec

from quorate.check.collector import collector_paused
from quorate.kernel import errors

# Any JSON value, or bytes, alone or nested. A checker compares values only through `freeze`.
Value = Any
EventType = Literal["invoke", "ok", "fail", "info"]
Outcome = Literal["ok", "fail", "info"]

# Greater than every position in a history: the completion of an operation that never completed.
NEVER: Final = 1 << 62
# Lists and maps within each other, including the event itself. Checkers compare and print values recursively.
DEPTH_MAX: Final = 100
TOO_DEEP: Final = f"values are nested deeper than {DEPTH_MAX} levels"


class BadHistory(errors.UsageError):
    """A history cannot be checked. `line` is the line of the first fault, counted from 1, or None."""

    code = "BADHISTORY"

    def __init__(self, sentence: str, *, line: int | None = None) -> None:
        super().__init__(sentence if line is None else f"line {line}: {sentence}")
        self.line = line


class Event(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True, gc=False):
    """One line of a history: a call or its completion."""

    # Increases from event to event, with or without gaps. -1: not given.
    index: int = -1
    # Nanoseconds. -1: not given.
    time: int = -1
    # The client-side actor; text if it is not a client.
    process: int | str
    type: EventType
    # The function: read, write, cas, get, put, add, ... Empty: not given.
    f: str = ""
    key: Value = None
    # The argument of an invocation; the result of a completion.
    value: Value = None
    # Why it failed or is unknown; not checked.
    error: Value = None


class Operation(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A call and its completion, paired."""

    process: int
    f: str
    key: Value = None
    # The argument of the call.
    value: Value = None
    # The result; None unless the outcome is `ok`.
    result: Value = None
    invoke_ns: int = 0
    # None if it is unknown when, or whether, it took effect.
    complete_ns: int | None = None
    outcome: Outcome = "ok"
    # Places of the call and of its `ok` or `fail` in the history. They define the real-time order; the times do not.
    call: int = 0
    # `NEVER` for an operation that may take effect at any time after its call.
    done: int = NEVER

    def __str__(self) -> str:
        """Return a description such as `process 1: write 2 of key "x" answered null`."""
        place = "" if self.key is None else f" of key {show(self.key)}"
        argument = "" if self.value is None else f" {show(self.value)}"
        match self.outcome:
            case "ok":
                answer = f" answered {show(self.result)}"
            case "fail":
                answer = " failed"
            case _:
                answer = " never answered"
        return f"process {self.process}: {self.f}{argument}{place}{answer}"


class _Truth(Enum):
    """JSON's true and false, distinct from 1 and 0, which Python considers equal."""

    FALSE = False
    TRUE = True


_TRUE: Final = _Truth.TRUE
_FALSE: Final = _Truth.FALSE


class _Map(tuple[Any, ...]):
    """A frozen JSON object, never equal to a frozen array."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Map) and tuple.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(("map", tuple(self)))


# Types whose values need no freezing. Bool is not one of them.
_SCALARS: Final = frozenset({int, str, bytes, float, type(None)})


def freeze(value: Value) -> Hashable:
    """Return a hashable form of a JSON value. Equal values have equal forms, and true does not equal 1.

    Complexity: O(size of the value), O(1) for scalars.
    """
    kind = type(value)
    if kind in _SCALARS:
        scalar: Hashable = value
        return scalar
    if kind is bool:
        return _TRUE if value else _FALSE
    if kind is list and _SCALARS.issuperset(map(type, value)):
        return tuple(value)
    if isinstance(value, list | tuple) and not isinstance(value, _Map):
        return tuple([freeze(item) for item in value])
    if isinstance(value, dict):
        return _Map(sorted((str(name), freeze(item)) for name, item in value.items()))
    return cast("Hashable", value)


def thaw(value: Hashable) -> Value:
    """Return the JSON value of a frozen one. Complexity: O(size of the value)."""
    match value:
        case _Truth():
            return value.value
        case _Map():
            return {name: thaw(item) for name, item in value}
        case tuple():
            return [thaw(item) for item in value]
        case _:
            return value


def show(value: Value) -> str:
    """Return a value as JSON, but bytes as a Python literal."""
    value = thaw(value)
    if isinstance(value, bytes):
        return repr(value)
    return msgspec.json.encode(_to_json(value)).decode()


def _to_json(value: Value) -> Value:
    """Return the value with bytes wrapped. Refuse a value that would be read back as bytes."""
    match value:
        case bytes() | bytearray():
            return {"b64": base64.b64encode(value).decode()}
        case list() | tuple():
            return [_to_json(item) for item in value]
        case dict():
            if len(value) == 1 and "b64" in value:
                raise BadHistory('an object whose only key is "b64" represents bytes and cannot be a value')
            return {name: _to_json(item) for name, item in value.items()}
        case _:
            return value


def _from_json(value: Value) -> Value:
    match value:
        case list():
            return [_from_json(item) for item in value]
        case dict():
            if len(value) == 1 and isinstance(value.get("b64"), str):
                try:
                    return base64.b64decode(value["b64"], validate=True)
                except (binascii.Error, ValueError) as cause:
                    raise BadHistory(f'"b64" is not valid base64: {cause}') from cause
            return {name: _from_json(item) for name, item in value.items()}
        case _:
            return value


_ENCODER: Final = msgspec.json.Encoder()
_DECODER: Final = msgspec.json.Decoder(Event)


def fill_event(event: Event, before: Event | None, *, line: int | None = None) -> Event:
    """Return an event with its missing fields filled in: the next index, the last time, `txn` for a list of steps.

    Raises:
        BadHistory: the function was not given, and the value is not a list of steps.
    """
    f = event.f
    if not f and isinstance(event.process, int):
        if not isinstance(event.value, list) or not all(isinstance(step, list) for step in event.value):
            raise BadHistory('an operation needs "f", the name of its function', line=line)
        f = "txn"
    index = event.index if event.index >= 0 else 0 if before is None else before.index + 1
    time = event.time if event.time >= 0 else 0 if before is None else before.time
    return msgspec.structs.replace(event, index=index, time=time, f=f)


def check_depth(values: list[Value], *, line: int | None = None) -> None:
    """Raise BadHistory if the fields of an event exceed `DEPTH_MAX`. Complexity: O(size of the values)."""
    for _ in range(DEPTH_MAX - 1):
        lists = (one.values() if type(one) is dict else one for one in values if type(one) in (list, dict))
        values = [item for one in lists for item in one if type(item) not in _SCALARS]
        if not values:
            return
    if any(type(one) in (list, dict) for one in values):
        raise BadHistory(TOO_DEEP, line=line)


def parse_event(text: str | bytes, *, line: int | None = None, before: Event | None = None) -> Event:
    """Return the event on one line. Missing fields are filled in from `before`, the previous event.

    Raises:
        BadHistory: the line is not JSON, a field is missing or unknown, a type is wrong, or it is nested too deeply.
    """
    try:
        event = _DECODER.decode(text)
        if len(text) > 2 * DEPTH_MAX and _opening_count(text) > DEPTH_MAX:
            check_depth([event.key, event.value, event.error])
        # Bytes are written as objects, and most lines have no object inside.
        if (text.rfind(b"{") if isinstance(text, bytes) else text.rfind("{")) > 0:
            event = msgspec.structs.replace(
                event, key=_from_json(event.key), value=_from_json(event.value), error=_from_json(event.error)
            )
    except RecursionError as cause:
        raise BadHistory(TOO_DEEP, line=line) from cause
    except (msgspec.DecodeError, UnicodeDecodeError) as cause:
        raise BadHistory(str(cause), line=line) from cause
    except BadHistory as cause:
        raise BadHistory(str(cause), line=line) from cause
    return fill_event(event, before, line=line) if event.index < 0 or event.time < 0 or not event.f else event


def _opening_count(text: str | bytes) -> int:
    return text.count(b"[") + text.count(b"{") if isinstance(text, bytes) else text.count("[") + text.count("{")


def format_event(event: Event) -> str:
    """Return the event as one line of JSON, without a newline."""
    if not _is_plain(event.key) or not _is_plain(event.value) or not _is_plain(event.error):
        event = msgspec.structs.replace(
            event, key=_to_json(event.key), value=_to_json(event.value), error=_to_json(event.error)
        )
    return _ENCODER.encode(event).decode()


def _is_plain(value: Value) -> bool:
    """Return whether a value needs no conversion to JSON. This avoids copying scalars, the common case."""
    return value is None or isinstance(value, str | int | float)


class Calls:
    """The open call of each process. It rejects events that cannot follow the earlier ones."""

    def __init__(self) -> None:
        self._index: int | None = None
        # Process → its call, the line of the call, and what the reader attached to it.
        self._open: dict[int, tuple[Event, int, Any]] = {}

    def open(self) -> list[Any]:
        """Return what is attached to the open calls, in the order of the calls."""
        return [attached for _, _, attached in self._open.values()]

    def check_index(self, event: Event, line: int) -> None:
        """Check the index of the next event; raise BadHistory unless it is greater than the last one."""
        if self._index is not None and event.index <= self._index:
            raise BadHistory(f"index must increase, got {event.index} after {self._index}", line=line)
        self._index = event.index

    def begin(self, event: Event, process: int, line: int, attached: Any) -> None:
        """Open a call; raise BadHistory if the process has an open one."""
        if process in self._open:
            earlier = self._open[process][1]
            raise BadHistory(f"process {process} starts a call while its call on line {earlier} is open", line=line)
        self._open[process] = (event, line, attached)

    def complete(self, event: Event, process: int, line: int) -> Any:
        """Close the call that an event completes; return what is attached to it."""
        if process not in self._open:
            raise BadHistory(f"{event.type} of process {process} without an invoke", line=line)
        call, call_line, attached = self._open.pop(process)
        if call.f != event.f:
            sentence = f"{event.type} of {event.f!r} answers an invoke of {call.f!r} (line {call_line})"
            raise BadHistory(sentence, line=line)
        if event.key is not None and event.key is not call.key and freeze(event.key) != freeze(call.key):
            sentence = f"{event.type} of key {show(event.key)} answers an invoke of key {show(call.key)}"
            raise BadHistory(sentence, line=line)
        return attached


class History:
    """Events in real-time order, with calls paired to their completions. Iterating over it yields the operations.

    Args:
        events: in order.
        lines: the line number of each event, for errors; None: events are on consecutive lines.

    Raises:
        BadHistory: the index does not increase, a completion has no call, a process has two open calls, or a completion
            has another function or key than its call.

    Complexity: O(n) time and memory, n events.
    """

    def __init__(self, events: Iterable[Event], *, lines: Sequence[int] | None = None) -> None:
        self.events: tuple[Event, ...] = tuple(events)
        self._lines = lines
        self._operations = self._pair()

    @classmethod
    @collector_paused()
    def from_lines(cls, lines: Iterable[str | bytes]) -> "History":
        """Read a history from lines of JSON, skipping empty lines.

        Raises:
            BadHistory: with the line number of the first fault.
        """
        events: list[Event] = []
        numbers: list[int] = []
        for number, text in enumerate(lines, start=1):
            if text.strip():
                events.append(parse_event(text, line=number, before=events[-1] if events else None))
                numbers.append(number)
        return cls(events, lines=numbers)

    def to_lines(self) -> Iterator[str]:
        """Yield each event as a line of JSON, without newlines."""
        for event in self.events:
            yield format_event(event)

    @classmethod
    def from_operations(cls, operations: Iterable[Operation]) -> "History":
        """Return the history of paired operations, ordered by their `call` and `done` places.

        An operation that never completed stays without a completion.
        """
        places: list[tuple[int, bool, Operation]] = []
        for operation in operations:
            places.append((operation.call, False, operation))
            if operation.done != NEVER:
                places.append((operation.done, True, operation))
        places.sort(key=lambda place: place[:2])
        # Operations may have been built without times, so make the times agree with the order.
        events: list[Event] = []
        time = 0
        for index, (_, is_done, operation) in enumerate(places):
            time = max(time, (operation.complete_ns or 0) if is_done else operation.invoke_ns)
            events.append(
                Event(
                    index=index,
                    time=time,
                    process=operation.process,
                    type=operation.outcome if is_done else "invoke",
                    f=operation.f,
                    key=operation.key,
                    value=operation.result if is_done else operation.value,
                )
            )
        return cls(events)

    @property
    def operations(self) -> tuple[Operation, ...]:
        """All operations of clients, in the order of their calls."""
        return self._operations

    def by_key(self) -> dict[Hashable, list[Operation]]:
        """Return the operations of each key (frozen), keys in the order of their first call."""
        groups: dict[Hashable, list[Operation]] = {}
        for operation in self._operations:
            groups.setdefault(freeze(operation.key), []).append(operation)
        return groups

    def __iter__(self) -> Iterator[Operation]:
        """Yield the operations, so that every checker takes a history or any other collection of operations."""
        return iter(self._operations)

    def line_of(self, place: int) -> int:
        """Return the line number of the event at a place, such as an operation's `call` or `done`."""
        return self._lines[place] if self._lines is not None else place + 1

    def _pair(self) -> tuple[Operation, ...]:
        calls = Calls()
        # The place of each client call → that of its completion.
        places: dict[int, int | None] = {}
        for place, event in enumerate(self.events):
            line = self.line_of(place)
            calls.check_index(event, line)
            if isinstance(event.process, str):
                continue
            if event.type == "invoke":
                calls.begin(event, event.process, line, place)
                places[place] = None
            else:
                places[calls.complete(event, event.process, line)] = place
        return tuple([_paired(self.events, call, done) for call, done in places.items()])


def _paired(events: Sequence[Event], call_place: int, done_place: int | None) -> Operation:
    call = events[call_place]
    assert isinstance(call.process, int), "only clients' calls are paired"
    done = None if done_place is None else events[done_place]
    outcome: Outcome = "info"
    if done is not None and done.type != "info":
        assert done.type != "invoke", "a completion is not a call"
        outcome = done.type
    is_known = outcome != "info"
    return Operation(
        process=call.process,
        f=call.f,
        key=call.key,
        value=call.value,
        result=done.value if done is not None and outcome == "ok" else None,
        invoke_ns=call.time,
        complete_ns=done.time if done is not None and is_known else None,
        outcome=outcome,
        call=call_place,
        done=done_place if done_place is not None and is_known else NEVER,
    )

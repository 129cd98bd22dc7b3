"""Read and write histories of Jepsen, Knossos and Maelstrom (EDN), and read Jepsen's etcd logs."""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Final, cast

import msgspec

from quorate.check.formats.edn import format_edn, keyword, parse_edn
from quorate.check.history import TOO_DEEP, BadHistory, Event, EventType, History, Value, check_depth, fill_event

_TYPES: Final = ("invoke", "ok", "fail", "info")
_BEFORE_ITEM: Final = re.compile(r"\s*[\[,]?\s*")
# A process, alone or followed by a keyword; a log that was cut off may end within it.
_ETCD_OPERATION: Final = re.compile(r"jepsen\.util\s+-\s+(\d+(?:\s+:.*)?)\Z", re.DOTALL)


def read_jepsen(text: str | Iterable[str], *, keyed: bool | None = False) -> History:
    """Return a history from EDN: one operation map after another, or vectors of them.

    Processes that are not numbers (`:nemesis`) are kept as notes. Missing times and indexes are filled in by order.

    Args:
        text: the whole file, or its lines with their newlines; then only the events are held in memory.
        keyed: values are [key value] pairs, as `jepsen.independent` writes them. None: they are if a read is called
            with [key nil], unless reads of a set answer with its elements alone.

    Raises:
        BadHistory: with the line where the faulty operation begins.
    """
    return _history(parse_edn(text, is_opened=True), keyed=keyed)


def read_jepsen_json(text: str) -> History:
    """Return a history from one JSON array of operations; otherwise as `read_jepsen`.

    Raises:
        BadHistory: with the line where the faulty operation begins.
    """
    return _history(_items(text), keyed=None)


def _items(text: str) -> Iterator[tuple[int, Value]]:
    """Yield each item of a JSON array with the number of its line."""
    decoder, line, place = json.JSONDecoder(), 1, 0
    while True:
        # Skip the bracket or comma before an item, and the white space around it.
        start = cast("re.Match[str]", _BEFORE_ITEM.match(text, place)).end()
        line += text.count("\n", place, start)
        if text.startswith("]", start):
            if text[start + 1 :].strip():
                raise BadHistory("the array ends here, but the file continues", line=line)
            return
        try:
            value, place = decoder.raw_decode(text, start)
        except RecursionError as cause:
            raise BadHistory(TOO_DEEP, line=line) from cause
        except ValueError as cause:
            raise BadHistory(f"not JSON: {cause}", line=line) from cause
        check_depth(list(value.values()) if isinstance(value, dict) else [value], line=line)
        yield line, value
        line += text.count("\n", start, place)


def _history(rows: Iterable[tuple[int, Value]], *, keyed: bool | None) -> History:
    events: list[Event] = []
    lines: list[int] = []
    for line, row in rows:
        events.append(_event(row, events[-1] if events else None, line))
        lines.append(line)
    if keyed is None:
        keyed = any(
            e.type == "invoke" and e.f == "read" and _is_pair(e.value) and e.value[1] is None for e in events
        ) and not _is_plain_set(events)
    if keyed:
        events = [_with_key(event, line) for event, line in zip(events, lines, strict=True)]
    return History(events, lines=lines)


def _is_pair(value: Value) -> bool:
    return isinstance(value, list) and len(value) == 2


def _is_plain_set(events: Iterable[Event]) -> bool:
    """Return whether reads of a set answer with its elements alone, as in elle-cli's `set_full.edn`.

    Its calls look keyed ([0 1], [0 nil]). The answers decide: with keys they would be [key elements].
    """
    clients = [event for event in events if isinstance(event.process, int)]
    answers = [event.value for event in clients if event.f == "read" and event.type == "ok"]
    return (
        {event.f for event in clients} <= {"add", "read"}
        and any(isinstance(answer, list) and not _is_pair(answer) for answer in answers)
        and not any(_is_pair(answer) and isinstance(answer[1], list) for answer in answers)
    )


def _with_key(event: Event, line: int) -> Event:
    if isinstance(event.process, str) or event.value is None:
        return event
    if not _is_pair(event.value):
        raise BadHistory("a value must be a [key value] pair, because the history has keys", line=line)
    return msgspec.structs.replace(event, key=event.value[0], value=event.value[1])


def _event(row: Value, before: Event | None, line: int) -> Event:
    if not isinstance(row, dict):
        raise BadHistory(f"an operation must be a map, got {row!r:.100}", line=line)
    kind, f, process = row.get("type"), row.get("f") or "", row.get("process", 0)
    if kind not in _TYPES or not isinstance(f, str) or not isinstance(process, int | str):
        raise BadHistory("an operation needs :type (invoke, ok, fail, info), :f and :process", line=line)
    index, time = row.get("index", -1), row.get("time", -1)
    if not isinstance(index, int) or not isinstance(time, int):
        raise BadHistory(":index and :time must be integers", line=line)
    event = Event(
        index=index, time=time, process=process, type=cast("EventType", kind), f=f, key=row.get("key"),
        value=row.get("value"), error=row.get("error"),
    )  # fmt: skip
    return fill_event(event, before, line=line)


def write_jepsen(history: History, *, keyed: bool = False) -> Iterator[str]:
    """Yield each event as a line of EDN. Strings in values stay strings, even if they were keywords in Jepsen."""
    for event in history.events:
        value = [event.key, event.value] if keyed and isinstance(event.process, int) else event.value
        process = keyword(event.process) if isinstance(event.process, str) else str(event.process)
        fields = [
            f":index {event.index}", f":time {event.time}", f":type :{event.type}", f":process {process}",
            f":f {keyword(event.f)}", f":value {format_edn(value)}",
        ]  # fmt: skip
        if not keyed and event.key is not None:
            fields.append(f":key {format_edn(event.key)}")
        if event.error is not None:
            fields.append(f":error {format_edn(event.error)}")
        yield "{" + ", ".join(fields) + "}"


def read_etcd_log(lines: Iterable[str]) -> History:
    r"""Return the history in the log lines of Jepsen's etcd test, as in Porcupine's test data.

    A line is `INFO  jepsen.util - 4\t:invoke\t:cas\t[1 2]`, separated by any white space. Lines that are not operations
    are skipped. A cas that failed is an answer (the register held another value), so it becomes `ok` with false.

    Raises:
        BadHistory: with the line number, for an operation that is incomplete or malformed.
    """
    events: list[Event] = []
    numbers: list[int] = []
    for number, text in enumerate(lines, start=1):
        found = _ETCD_OPERATION.search(text.rstrip())
        if found is not None:
            events.append(_etcd_event(found.group(1), len(events), number))
            numbers.append(number)
    return History(events, lines=numbers)


def _etcd_event(text: str, place: int, line: int) -> Event:
    words = text.split(maxsplit=3)
    if len(words) != 4:
        raise BadHistory(f"an operation needs a process, a type, a function and a value, got {text!r}", line=line)
    process, kind, f = words[0], words[1].removeprefix(":"), words[2].removeprefix(":")
    if kind not in _TYPES:
        raise BadHistory(f"the type of an event is invoke, ok, fail or info, got {kind!r}", line=line)
    if len(process) > 18:
        raise BadHistory(f"the number of a process has at most 18 digits, got {len(process)}", line=line)
    try:
        values = [value for _, value in parse_edn(words[3])]
    except BadHistory as cause:
        reason = str(cause).partition(": ")[2]
        raise BadHistory(f"the value {words[3]!r:.100} is not EDN: {reason}", line=line) from cause
    if len(values) != 1 or (kind == "ok" and isinstance(values[0], str)):
        raise BadHistory(f"the value must be nil, a number or a vector, got {words[3]!r}", line=line)
    value = values[0]
    if f == "cas" and kind == "fail" and isinstance(value, list):
        kind, value = "ok", False
    elif f == "cas" and kind == "ok":
        value = True
    return Event(index=place, time=place, process=int(process), type=cast("EventType", kind), f=f, value=value)

"""Check append-only logs with offsets, like Kafka: send to a key, poll several keys in order.

Source: the Jepsen and Maelstrom workloads named kafka.
"""

from collections.abc import Hashable, Iterator
from itertools import pairwise

from msgspec.structs import replace

from quorate.check.finding import Finding
from quorate.check.history import BadHistory, Operation, freeze
from quorate.check.workloads.answers import few, invalid, unknown, valid, workload

_Found = tuple[str, list[Operation]]


@workload("kafka")
def check_kafka(operations: list[Operation]) -> Finding:
    """Check that a log keeps its messages and delivers them to each consumer in order.

    send (key, message) → offset; poll → {key: [[offset, message], ...]}; after assign or subscribe, a consumer may
    start anywhere. Each message is sent to a key once. Violations are: an offset with two messages, a message at two
    offsets, a message that was never sent, an acknowledged message that no poll returned although a later one was
    polled, and polls that go back or skip, within one poll or from one to the next.

    Complexity: O(n log n + messages polled).
    """
    operations = [step for operation in operations for step in _steps(operation)]
    log = _Log()
    for operation in operations:
        if operation.outcome == "fail":
            continue
        if operation.f == "send":
            log.sends[str(operation.key), freeze(operation.value)] = operation
    for operation in operations:
        found = log.read(operation) if operation.outcome == "ok" else None
        if found is not None:
            return invalid(found[0], *found[1])
    found = log.lost() or log.disorder(operations)
    if found is not None:
        return invalid(found[0], *found[1])
    if not log.messages:
        return unknown("no message has a known offset")
    return valid(f"{len(log.messages)} messages were kept and polled in order")


def _steps(operation: Operation) -> Iterator[Operation]:
    """Yield an operation, or each of its steps if it has Jepsen's form: a list of ["send", key, v] and ["poll"]."""
    if operation.key is not None or operation.f not in {"send", "poll", "txn"} or not isinstance(operation.value, list):
        yield operation
        return
    for step in operation.result or operation.value:
        match step:
            case ["send", key, [offset, message]]:
                yield replace(operation, f="send", key=key, value=message, result=offset)
            case ["send", key, message]:
                yield replace(operation, f="send", key=key, value=message, result=None)
            case ["poll", *_] if operation.outcome == "info":
                # The position of the consumer is no longer known.
                yield replace(operation, f="assign")
            case ["poll", *polled]:
                yield replace(operation, f="poll", value=None, result=polled[0] if polled else {})
            case _:
                raise BadHistory(f'a step is ["send", key, message] or ["poll"]: {operation}')


class _Log:
    def __init__(self) -> None:
        self.sends: dict[tuple[str, Hashable], Operation] = {}
        # (key, offset) → message, and the operation that shows it.
        self.messages: dict[tuple[str, int], tuple[Hashable, Operation]] = {}
        self.offsets: dict[tuple[str, Hashable], tuple[int, Operation]] = {}
        # (key, offset) pairs that a poll returned.
        self.polled: dict[tuple[str, int], None] = {}
        self.highest: dict[str, tuple[int, Operation]] = {}

    def read(self, operation: Operation) -> _Found | None:
        if operation.f == "send" and operation.result is not None:
            return self._place(str(operation.key), operation.result, freeze(operation.value), operation)
        if operation.f != "poll":
            return None
        for key, rows in polled_by(operation):
            for offset, message in rows:
                found = self._place(key, offset, message, operation)
                if found is not None:
                    return found
                self.polled[key, offset] = None
                if key not in self.highest or self.highest[key][0] < offset:
                    self.highest[key] = (offset, operation)
        return None

    def _place(self, key: str, offset: int, message: Hashable, operation: Operation) -> _Found | None:
        if not isinstance(offset, int) or isinstance(offset, bool):
            raise BadHistory(f"an offset must be an integer: {operation}")
        if (key, message) not in self.sends:
            return f"{few([message])} at offset {offset} of key {key} was never sent.", [operation]
        known, by = self.messages.setdefault((key, offset), (message, operation))
        if known != message:
            return f"offset {offset} of key {key} holds {few([known])} and {few([message])}.", [by, operation]
        place, by = self.offsets.setdefault((key, message), (offset, operation))
        if place != offset:
            return f"{few([message])} is at offsets {place} and {offset} of key {key}.", [by, operation]
        return None

    def lost(self) -> _Found | None:
        for (key, offset), (message, by) in self.messages.items():
            if (key, offset) in self.polled or key not in self.highest:
                continue
            highest, poll = self.highest[key]
            if offset < highest:
                sentence = (
                    f"{few([message])} was acknowledged at offset {offset} of key {key} but never polled, although"
                )
                return f"{sentence} offset {highest} was.", [by, poll]
        return None

    def disorder(self, operations: list[Operation]) -> _Found | None:
        known: dict[str, list[int]] = {}
        for key, offset in sorted(self.messages):
            known.setdefault(key, []).append(offset)
        following = {(key, offset): after for key, offsets in known.items() for offset, after in pairwise(offsets)}
        last: dict[tuple[int, str], tuple[int, Operation]] = {}
        for operation in operations:
            if operation.f in {"assign", "subscribe"}:
                for name in [name for name in last if name[0] == operation.process]:
                    del last[name]
            if operation.f != "poll" or operation.outcome != "ok":
                continue
            for key, rows in polled_by(operation):
                for offset, _ in rows:
                    before = last.get((operation.process, key))
                    last[operation.process, key] = (offset, operation)
                    if before is None:
                        continue
                    if offset <= before[0]:
                        sentence = f"process {operation.process} polled offset {offset} of key {key} after {before[0]}."
                        return sentence, [before[1], operation]
                    if following.get((key, before[0]), offset) < offset:
                        missed = following[key, before[0]]
                        sentence = f"process {operation.process} went from offset {before[0]} of key {key} to {offset}"
                        return f"{sentence} and skipped {missed}.", [before[1], operation]
        return None


def polled_by(operation: Operation) -> list[tuple[str, list[tuple[int, Hashable]]]]:
    """Return the keys of a poll, each with its offsets and messages."""
    if not isinstance(operation.result, dict):
        raise BadHistory(f"poll needs an object of keys and messages as its result: {operation}")
    found = []
    for key, rows in operation.result.items():
        if not isinstance(rows, list | tuple) or not all(
            isinstance(row, list | tuple) and len(row) == 2 for row in rows
        ):
            raise BadHistory(f"the result of a poll must contain [offset, message] pairs: {operation}")
        found.append((str(key), [(row[0], freeze(row[1])) for row in rows]))
    return found

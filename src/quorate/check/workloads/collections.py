"""Check sets, ids, counters and queues by counting, without search.

Source: the workloads of the Jepsen tests of the same names (set-full, unique-ids, counter, total-queue).
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Hashable
from itertools import accumulate

from quorate.check.finding import Finding
from quorate.check.history import BadHistory, Operation, freeze
from quorate.check.workloads.answers import few, invalid, unknown, valid, workload


@workload("set-full")
def check_set_full(operations: list[Operation], *, linearizable: bool = False) -> Finding:
    """Check that a set keeps acknowledged elements: add v; read → list.

    An element is known once its add is acknowledged or a read returns it. It is lost if the last read called after that
    misses it. It is stale if a read misses it and a later one returns it, which is a violation only if `linearizable`.

    Complexity: O(elements × reads).
    """
    reads = [o for o in operations if o.f == "read" and o.outcome == "ok"]
    if not reads:
        return unknown("nothing was read")
    held: list[dict[Hashable, None]] = []
    for read in reads:
        if not isinstance(read.result, list | tuple):
            raise BadHistory(f"read of a set needs a list as its result: {read}")
        values = [freeze(value) for value in read.result]
        held.append(dict.fromkeys(values))
        if len(held[-1]) != len(values):
            twice = [value for value, count in Counter(values).items() if count > 1]
            return invalid(f"a read returned {few(twice)} twice.", read)
    added = {freeze(o.value): o for o in operations if o.f == "add"}
    known: dict[Hashable, int] = {value: o.done for value, o in added.items() if o.outcome == "ok"}
    for read, elements in zip(reads, held, strict=True):
        for value in elements:
            if value not in added or added[value].outcome == "fail":
                return invalid(f"a read returned {few([value])}, which was never added.", read)
            known[value] = min(known.get(value, read.done), read.done)
    lost: list[tuple[Hashable, Operation]] = []
    stale: list[tuple[Hashable, Operation]] = []
    for value, since in known.items():
        present = max((read.call for read, values in zip(reads, held, strict=True) if value in values), default=-1)
        absent = [read for read, values in zip(reads, held, strict=True) if value not in values and read.call > since]
        if absent:
            (lost if absent[-1].call > present else stale).append((value, absent[-1]))
    if lost or (stale and linearizable):
        what, found = ("lost", lost) if lost else ("stale", stale)
        value, read = found[0]
        sentence = f"{few([v for v, _ in found])} {what}: known to be in the set, but missing from a later read."
        return invalid(sentence, added[value], read)
    seen = dict.fromkeys(value for values in held for value in values)
    unread = len(known) - len(seen)
    if known and not seen:
        return unknown(f"none of {len(known)} elements was read after its acknowledgement")
    words = f"{len(seen)} elements read and kept, {len(stale)} of them read late"
    words += f"; {unread} were acknowledged after the last read" if unread else ""
    return valid(words)


@workload("unique-ids")
def check_unique_ids(operations: list[Operation]) -> Finding:
    """Check that all generated ids are different: generate → id. Complexity: O(n)."""
    first: dict[Hashable, Operation] = {}
    for operation in operations:
        if operation.f != "generate" or operation.outcome != "ok":
            continue
        name = freeze(operation.result)
        if name in first:
            return invalid(f"{few([name])} was issued twice.", first[name], operation)
        first[name] = operation
    if not first:
        return unknown("no id was issued")
    return valid(f"{len(first)} ids, all different")


@workload("counter-bounds")
def check_counter(operations: list[Operation]) -> Finding:
    """Check that each read of a counter is a possible total: add n (of either sign); read → total.

    A read must include all adds acknowledged before its call, and may include those called before its completion. This
    is weaker than the counter model, and needs no search.

    Complexity: O(n log n).
    """
    adds = [o for o in operations if o.f == "add" and o.outcome != "fail"]
    for add in adds:
        if not isinstance(add.value, int) or isinstance(add.value, bool):
            raise BadHistory(f"add needs an integer as its value: {add}")
    called, rises, falls = _sums([(o.call, o.value) for o in adds])
    done, risen, fallen = _sums(sorted((o.done, o.value) for o in adds if o.outcome == "ok"))
    for read in operations:
        if read.f != "read" or read.outcome != "ok":
            continue
        before, until = bisect_left(done, read.call), bisect_left(called, read.done)
        least, most = risen[before] + falls[until], rises[until] + fallen[before]
        if not isinstance(read.result, int) or not least <= read.result <= most:
            sentence = f"a read returned {few([read.result])}, outside the possible range {least} to {most}."
            return invalid(sentence, read)
    if not any(o.f == "read" and o.outcome == "ok" for o in operations):
        return unknown("nothing was read")
    return valid("every read is within its bounds")


def _sums(rows: list[tuple[int, int]]) -> tuple[list[int], list[int], list[int]]:
    """Return the places, and the sums of the first k positive and negative amounts, for k from 0."""
    rises = list(accumulate((max(amount, 0) for _, amount in rows), initial=0))
    falls = list(accumulate((min(amount, 0) for _, amount in rows), initial=0))
    return [place for place, _ in rows], rises, falls


@workload("total-queue")
def check_total_queue(operations: list[Operation], *, exactly_once: bool = False) -> Finding:
    """Check that a drained queue lost nothing: enqueue v; dequeue → element or null; drain → list.

    An element is lost if it was acknowledged but never dequeued, and unexpected if it was dequeued but never enqueued.
    An element that is dequeued twice is a violation only with `exactly_once`.

    Complexity: O(n).
    """
    attempts: dict[Hashable, list[Operation]] = {}
    acknowledged: Counter[Hashable] = Counter()
    taken: dict[Hashable, list[Operation]] = {}
    crashed = 0
    for operation in operations:
        if operation.f == "enqueue" and operation.outcome != "fail":
            attempts.setdefault(freeze(operation.value), []).append(operation)
            acknowledged[freeze(operation.value)] += operation.outcome == "ok"
        elif operation.f == "dequeue" and operation.outcome == "ok" and operation.result is not None:
            taken.setdefault(freeze(operation.result), []).append(operation)
        elif operation.f == "drain" and operation.outcome != "fail":
            if not isinstance(operation.result, list | tuple):
                return unknown("a drain did not return a list, so it may have taken any elements")
            for element in operation.result:
                taken.setdefault(freeze(element), []).append(operation)
        elif operation.f == "dequeue" and operation.outcome == "info":
            crashed += 1
    for value, rows in taken.items():
        if value not in attempts:
            return invalid(f"{few([value])} was dequeued but never enqueued.", *rows)
        if exactly_once and len(rows) > len(attempts[value]):
            witness = [*attempts[value], *rows]
            return invalid(f"{few([value])} was dequeued {len(rows)} times.", *witness)
    if not taken and not acknowledged:
        return unknown("nothing was enqueued or dequeued")
    lost = [value for value, count in acknowledged.items() if count > len(taken.get(value, ()))]
    if len(lost) > crashed:
        # Each dequeue of unknown outcome may have taken one element.
        sentence = f"{few(lost)} were acknowledged but never dequeued"
        sentence += f" ({crashed} dequeues of unknown outcome cannot explain them all)." if crashed else "."
        return invalid(sentence, *attempts[lost[0]])
    return valid(f"{len(taken)} different elements were dequeued, none lost")

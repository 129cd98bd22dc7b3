"""The checker of reads on replicas that promise to be fresh."""

from collections import defaultdict
from collections.abc import Hashable

from quorate.check.finding import Finding
from quorate.check.history import BadHistory, Operation, freeze
from quorate.check.workloads.answers import few, invalid, unknown, valid, workload


@workload("fresh-reports")
def check_fresh_reports(operations: list[Operation]) -> Finding:
    """Check reports on the sets of some keys: add v; report → list, from a replica; read → list, from the primary.

    A report has each element whose add was acknowledged before the report was called. The last read of its key has each
    element that an earlier report has shown. This is weaker than linearizability: a report may show an element whose
    add is still running, and the next report may lack it.

    Complexity: O(adds × reports) for each key.
    """
    by_key: dict[Hashable, list[Operation]] = defaultdict(list)
    for operation in operations:
        if _is_look(operation) and not isinstance(operation.result, list | tuple):
            raise BadHistory(f"{operation.f} needs a list as its result: {operation}")
        by_key[freeze(operation.key)].append(operation)
    for of_key in by_key.values():
        if (finding := _violation(of_key)) is not None:
            return finding
    if not (count := sum(1 for operation in operations if operation.f == "report" and operation.outcome == "ok")):
        return unknown("no report succeeded")
    return valid(f"{count:,} reports had all acknowledged elements, and none that was removed later")


def _is_look(operation: Operation) -> bool:
    return operation.f in ("report", "read") and operation.outcome == "ok"


def _violation(operations: list[Operation]) -> Finding | None:
    adds = {freeze(operation.value): operation for operation in operations if operation.f == "add"}
    looks = [operation for operation in operations if _is_look(operation)]
    last_read = next((look for look in reversed(looks) if look.f == "read"), None)
    kept = set() if last_read is None else {freeze(element) for element in last_read.result}
    for look in looks:
        shown = dict.fromkeys(freeze(element) for element in look.result)
        for element in shown:
            if element not in adds or adds[element].outcome == "fail" or adds[element].call > look.done:
                return invalid(f"a {look.f} has shown {few([element])}, which had not been added.", look)
        due = [element for element, add in adds.items() if add.outcome == "ok" and add.done < look.call]
        if missing := [element for element in due if element not in shown]:
            kind = "a stale report" if look.f == "report" else "the primary"
            return invalid(f"{kind} lacks {few(missing)}, acknowledged before its call.", adds[missing[0]], look)
        removed = [element for element in shown if element not in kept]
        if removed and last_read is not None and look.done < last_read.call:
            return invalid(f"a {look.f} has shown {few(removed)}, which the primary lacks later.", last_read, look)
    return None

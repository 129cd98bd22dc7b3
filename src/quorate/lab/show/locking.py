"""Schedules of transactions under locks, with the verdict of the transaction checker."""

from collections.abc import Iterator, Sequence

from quorate.check import Operation, txn
from quorate.kernel import spacetime
from quorate.protocols.locking import LEVELS, Report, Scheduler, parse_schedule

_VERBS = {"r": "read", "w": "write", "c": "commit", "a": "abort"}


def dirty_read() -> Iterator[str]:
    """Run the same schedule without read locks, and with short ones."""
    yield from two_phase_locking("w1[x] r2[x] c2 a1", "read-uncommitted")
    yield ""
    yield from two_phase_locking("w1[x] r2[x] c2 a1", "read-committed")


def repeatable_read() -> Iterator[str]:
    """Run the same schedule with short read locks, and with long ones."""
    yield from two_phase_locking("r1[x] w2[x] c2 r1[x] c1", "read-committed")
    yield ""
    yield from two_phase_locking("r1[x] w2[x] c2 r1[x] c1")


def deadlock() -> Iterator[str]:
    """Run two transactions that lock two keys in opposite order."""
    return two_phase_locking("w1[x] w2[y] w1[y] w2[x] c1 c2")


def two_phase_locking(schedule: str = "r1[x] w2[x] w2[y] c2 r1[y] c1", level: str = "serializable") -> Iterator[str]:
    """Run any schedule at any level."""
    reports = Scheduler(level).run(parse_schedule(schedule))
    last_locks = {report.step.transaction: report for report in reports if report.lock}
    committed = [report.step.transaction for report in reports if report.step.action == "c"]
    lock_points = [last_locks.get(number) for number in committed if level == "serializable"]
    yield f"{level}: {schedule}"
    rows = [
        spacetime.Row(
            f"T{report.step.transaction}", _describe(report) + (" (lock point)" if report in lock_points else "")
        )
        for report in reports
    ]
    yield spacetime.to_text(rows)
    isolation, findings = txn.judge_levels(history_of(reports), "rw-register", LEVELS)
    yield "checker: " + ", ".join(f"{name} {finding.verdict}" for name, finding in findings.items())
    if not findings["serializable"].is_valid:
        yield f"anomalies: {', '.join(isolation.anomalies)}"


def _describe(report: Report) -> str:
    verb, key = _VERBS[report.step.action], report.step.key
    others = [f"T{other}" for other in report.others]
    if report.kind == "waits":
        return f"{verb} {key} waits for {', '.join(others)}"
    if report.kind == "victim":
        return f"deadlock {' → '.join(others)}: the youngest is aborted"
    if not key:
        return f"{verb}, release all locks"
    return f"{verb} {key} = {report.version}" + (f", {report.lock} lock" if report.lock else "")


def history_of(reports: Sequence[Report]) -> list[Operation]:
    """Return the transactions of a finished schedule as a history of registers."""
    history = []
    for number in dict.fromkeys(report.step.transaction for report in reports):
        own = {place: report for place, report in enumerate(reports) if report.step.transaction == number}
        *accesses, end = (report for report in own.values() if report.kind != "waits")
        steps = [[report.step.action, report.step.key, report.version or None] for report in accesses]
        is_committed = end.step.action == "c"
        history.append(
            Operation(
                process=number,
                f="txn",
                value=steps,
                result=steps if is_committed else None,
                outcome="ok" if is_committed else "fail",
                call=2 * min(own),
                done=2 * max(own) + 1,
            )
        )
    return history

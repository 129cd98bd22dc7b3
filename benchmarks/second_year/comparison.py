"""The tables of results."""

import contextlib
import os
import re
import statistics
import tempfile
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import NamedTuple

from benchmarks.second_year.meter import Outcome, run_operation
from benchmarks.second_year.neighbours import REQUESTS, Waits, repeating
from benchmarks.second_year.operations import OPERATIONS, READING_GROUPS
from benchmarks.second_year.rows import sql
from benchmarks.second_year.servers import PostgreSQL, Quorate, Server
from benchmarks.second_year.web import Web

_LARGE_WRITES = "bulk_create|save_500|update_all|cascade_delete|add_index"
_COLUMNS = "{:10}{:28}{:>19}{:>7}{:>6}{:>17}{:>14}{:>16}{:>11} {}"


class Options(NamedTuple):
    """The command's help describes them."""

    only: str
    beside: str
    keep: Path | None
    port: int
    url_options: str
    patience_s: float


class _Cost(NamedTuple):
    web: Outcome
    server_s: float
    trip_count: float
    byte_count: float

    @property
    def processor_s(self) -> float:
        return self.web.processor_s + self.server_s


def compare(options: Options, echo: Callable[[str], None]) -> bool:
    """Print the results, and return whether all answers were equal and nothing failed."""
    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        scratch.chmod(0o755)
        os.environ.setdefault("QUORATE_PAGE_CACHE", str(scratch / "pages"))
        ours = stack.enter_context(Quorate(options.port, scratch, options.url_options).loaded(options.keep))
        theirs = stack.enter_context(PostgreSQL(options.port + 20, scratch).loaded(options.keep))
        if options.beside == "site":
            error_counts = [_print_waits(server, options, echo) for server in (ours, theirs)]
            return not any(error_counts)
        writers: list[Future[Waits]] = []
        if options.beside == "writer":
            for server in (ours, theirs):
                writers += stack.enter_context(repeating({"other table": stack.enter_context(server.web())}))
        are_equal = _print_ratios(ours, theirs, options, echo)
    errors = [error for writer in writers for error in writer.result().errors]
    for error in errors:
        echo(error)
    return are_equal and not errors


def chosen(pattern: str) -> list[str]:
    """Return the operations in whose group or name a regular expression is found."""
    return [name for name, one in OPERATIONS.items() if re.search(pattern, f"{one.group} {name}")]


def _measure(server: Server, web: Web, name: str, first: int, patience_s: float) -> _Cost:
    def counters() -> tuple[float, ...]:
        return server.processor_s(), server.relay.trip_count, server.relay.byte_count

    before = counters()
    outcome = web.call(run_operation, name, first, patience_s)
    count = OPERATIONS[name].call_count
    return _Cost(outcome, *((new - old) / count for new, old in zip(counters(), before, strict=True)))


def _cost_and_answer(server: Server, web: Web, name: str, patience_s: float) -> tuple[_Cost, object]:
    operation = OPERATIONS[name]
    if operation.group == "cold":
        with server.web(is_relayed=True) as new:
            if name != "first_request":
                new.call(OPERATIONS["point_get"].function, 0)
            cost = _measure(server, new, name, 0, patience_s)
        return cost, cost.web.digest
    first = _measure(server, web, name, 0, patience_s)
    if first.web.error:
        return first, None
    if operation.group not in READING_GROUPS:
        return first, (first.web.digest, web.call(sql, operation.check))
    # The first run has warmed the caches. Pages go on to other rows.
    count = 3 if first.processor_s * operation.call_count < 0.5 else 1
    later = [_measure(server, web, name, (n + 1) * operation.call_count, patience_s) for n in range(count)]
    median = sorted(later, key=lambda cost: cost.processor_s)[count // 2]
    return median, (first.web.digest, later[0].web.digest)


def _figures(cost: _Cost) -> list[str]:
    whole = (cost.web.wall_s * 1000, cost.trip_count, cost.byte_count / 1000, cost.web.peak_mb)
    return [f"{cost.processor_s * 1000:.1f}", *(f"{one:.0f}" for one in whole)]


def _print_ratios(ours: Server, theirs: Server, options: Options, echo: Callable[[str], None]) -> bool:
    echo("Pairs are Quorate / PostgreSQL.")
    echo(_COLUMNS.format("", "", "processor ms", "ratio", "node", "wall ms", "round trips", "kB", "peak MB", ""))
    ratios = {}
    equal_count = 0
    with ours.web(is_relayed=True) as our_web, theirs.web(is_relayed=True) as their_web:
        for name in chosen(options.only):
            our, our_answer = _cost_and_answer(ours, our_web, name, options.patience_s)
            their, their_answer = _cost_and_answer(theirs, their_web, name, options.patience_s)
            ratios[name] = our.processor_s / their.processor_s
            remark = our.web.error or their.web.error
            if not remark and our_answer != their_answer:
                remark = "ANOTHER ANSWER"
            if not remark:
                equal_count += 1
            processor, *others = map(" / ".join, zip(_figures(our), _figures(their), strict=True))
            share = f"{our.server_s / our.processor_s:.0%}"
            echo(
                _COLUMNS.format(OPERATIONS[name].group, name, processor, f"{ratios[name]:.1f}", share, *others, remark)
            )
    summaries = {one.group: [one.group] for one in OPERATIONS.values()}
    summaries |= {"reads": list(READING_GROUPS), "all": list(summaries)}
    for label, groups in summaries.items():
        if names := [name for name in ratios if OPERATIONS[name].group in groups]:
            mean = statistics.geometric_mean(ratios[name] for name in names)
            worst = max(names, key=ratios.__getitem__)
            echo(f"{label:10}geometric mean {mean:5.1f}, worst {ratios[worst]:6.1f} ({worst})")
    echo(f"{equal_count} of {len(ratios)} answers are equal")
    return equal_count == len(ratios)


def _print_waits(server: Server, options: Options, echo: Callable[[str], None]) -> int:
    """Run large writes beside a live site, and return the number of errors."""
    echo(f"{server.name + ': longest wait in s of':34}{''.join(f'{kind:>12}' for kind in REQUESTS)}")
    error_count = 0
    with contextlib.ExitStack() as stack:
        web = stack.enter_context(server.web())
        neighbours = {kind: stack.enter_context(server.web()) for kind in REQUESTS}
        for name in chosen(options.only or _LARGE_WRITES):
            with repeating(neighbours) as results:
                outcome = web.call(run_operation, name, 0, options.patience_s)
            errors = [error for one in results for error in one.result().errors]
            if outcome.error:
                errors.insert(0, outcome.error)
            error_count += len(errors)
            waits = "".join(f"{one.result().longest_s:12.2f}" for one in results)
            cost = f"{outcome.wall_s:.1f} s (processor {outcome.processor_s:.1f} s, {outcome.peak_mb:.0f} MB)"
            echo(" ".join([f"{name:34}{waits}  it took {cost}; {len(errors)} errors", *errors[:1]]))
    return error_count

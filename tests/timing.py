"""A pytest plugin that repeats a `real` test if the machine has stalled, and the test has failed as a stall would make it.

A shared machine sometimes stalls for longer than a request or an election may take. Such a failure says nothing about
Quorate. Every other failure does, so the rule looks at the types of the exceptions and never at the text of an assertion.

A wait for a result, a row, a line of output or the end of a process is never repeated. Its timeout is how a lost job shows.

The runs of `tests/gate` repeat nothing.
"""

import asyncio
import contextlib
import os
import time
from collections.abc import Generator, Iterator

import pytest
import redis.exceptions
from _pytest.runner import runtestprotocol

from quorate.kernel import errors
from tests import stalls

ATTEMPT_COUNT_MAX = 3


class TooSlow(Exception):
    """The machine did too little in the time that a test allows. Check all values before you raise this."""


def expect_in_time(condition: object, what: str) -> None:
    """Raise `TooSlow` unless an event has come that needs only time, such as a first answer or an election.

    That fails the test in every run. For a bound on a duration or a rate, use `tests.bounds.check_bound`.
    """
    if not condition:
        raise TooSlow(f"the time did not suffice for {what}")


TIMING_ERRORS = (
    TooSlow,
    # A request had no answer.
    redis.exceptions.TimeoutError,
    errors.TimedOut,
    # A stall ends a leader's term or a lease.
    errors.NotLeader,
    errors.Unreachable,
    errors.LeaseLost,
)
# The same errors of the server, as redis-py raises them.
TIMING_REPLIES = tuple(f"{kind.code} " for kind in (errors.TimedOut, errors.NotLeader, errors.Unreachable))
# What a timeout interrupts, or what a client met before it gave up.
_CAUSES = (asyncio.CancelledError, ConnectionError, BlockingIOError, errors.ConnectionLost)
# For each phase that failed in the current attempt: whether the reason was a timing error.
_FAILURES = pytest.StashKey[list[bool]]()


def is_timing_error(error: BaseException) -> bool:
    """Return whether an exception is a timing error, and no other failure is chained to it or grouped with it."""
    related = _related(error)
    # The timeout of a request's own socket or task. Any other one may be a wait for data.
    own = [one.__context__ for one in related if isinstance(one, (redis.exceptions.TimeoutError, errors.TimedOut))]
    return all(map(_is_named, _leaves(error))) and all(
        _is_named(one)
        or isinstance(one, (*_CAUSES, BaseExceptionGroup))
        or (isinstance(one, TimeoutError) and one in own)
        for one in related
    )


def _is_named(error: BaseException) -> bool:
    if isinstance(error, redis.exceptions.ResponseError):
        return str(error).startswith(TIMING_REPLIES)
    return isinstance(error, TIMING_ERRORS) and not isinstance(error, AssertionError)


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from _leaves(member)
    else:
        yield error


def _related(error: BaseException) -> list[BaseException]:
    """Return an exception with all its causes and members, also those that `raise ... from None` hides."""
    found = [error]
    for one in found:
        members = one.exceptions if isinstance(one, BaseExceptionGroup) else ()
        for other in (one.__cause__, one.__context__, *members):
            if other is not None and not any(other is known for known in found):
                found.append(other)
    return found


def _is_late(item: pytest.Item) -> bool:
    failures = item.stash.get(_FAILURES, [])
    return bool(failures) and all(failures)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--repeat-real", action="store_true", help="repeat a real test after a timing error in a stall")
    parser.addini("repeat_pause", "seconds between two attempts, in which a stall can end", type="float", default=5.0)


def pytest_configure(config: pytest.Config) -> None:
    """Begin to measure. The workers of xdist inherit the variables."""
    if config.getoption("--repeat-real") and not hasattr(config, "workerinput"):
        stack = contextlib.ExitStack()
        config.add_cleanup(stack.close)
        log, process_id = stack.enter_context(stalls.measuring())
        os.environ.update(STALLS_LOG=log, STALLS_PROCESS=str(process_id))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    if not item.config.getoption("--repeat-real") or item.get_closest_marker("real") is None:
        return None
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    for attempt in range(1, ATTEMPT_COUNT_MAX + 1):
        item.stash[_FAILURES] = []
        began = time.monotonic()
        reports = runtestprotocol(item, nextitem=nextitem, log=False)
        if attempt == ATTEMPT_COUNT_MAX or not _is_late(item):
            break
        ended = time.monotonic()
        time.sleep(item.config.getini("repeat_pause"))
        stall_s = stalls.longest_stall_s(os.environ["STALLS_LOG"], began, ended)
        if not stall_s:
            break
        failed = next(report for report in reports if report.failed)
        failed.outcome = "repeated"
        failed.stall_s = stall_s
        item.ihook.pytest_runtest_logreport(report=failed)
    for report in reports:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and _FAILURES in item.stash:
        item.stash[_FAILURES].append(call.excinfo is not None and is_timing_error(call.excinfo.value))
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item) -> None:
    """End shared fixtures too, so that no later attempt or test sees what an interrupted test left in a cluster."""
    if _is_late(item):
        item.session._setupstate.teardown_exact(None)


def pytest_report_teststatus(report: pytest.TestReport) -> tuple[str, str, str] | None:
    return ("repeated", "R", "REPEATED") if report.outcome == "repeated" else None


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for report in terminalreporter.stats.get("repeated", ()):
        reasons = [line for line in report.longreprtext.splitlines() if line.startswith("E ")] or [""]
        terminalreporter.write_line(
            f"REPEATED {report.nodeid} - {reasons[-1][1:200].strip()} (stalled for {report.stall_s:.1f} s)"
        )

"""A pytest plugin for bounds on real time and rate, which say something about Quorate only on a quiet machine.

A test with the mark `bounds` calls `check_bound`, and goes on to assert its values and counts. A missed bound is printed.
It fails the test only with `--bounds`, which `make bounds` passes.
"""

from collections.abc import Generator

import pytest

# The bounds that the current phase of a test has missed; None outside a test with the mark.
_missed: list[str] | None = None
_is_in_test = False


def check_bound(is_met: object, what: str) -> None:
    """Note whether a bound on a duration or a rate is met. A program that is not a test fails at once."""
    if _missed is None:
        assert not _is_in_test, "a test with a bound needs the mark `bounds`, or `make bounds` would not run it"
        assert is_met, f"missed the bound: {what}"
    elif not is_met:
        _missed.append(what)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--bounds", action="store_true", help="fail a test that misses a bound on time or rate")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "bounds: calls check_bound; `make bounds` enforces that on a quiet machine")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    global _missed, _is_in_test
    _missed, _is_in_test = [] if item.get_closest_marker("bounds") else None, True
    try:
        return (yield)
    finally:
        _missed, _is_in_test = None, False


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if _missed:
        report.__dict__["missed_bounds"] = list(_missed)
        if item.config.getoption("--bounds") and not report.failed:
            report.outcome, report.longrepr = "failed", f"missed the bound: {'; '.join(_missed)}"
        _missed.clear()
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    for reports in terminalreporter.stats.values():
        for report in reports:
            for what in getattr(report, "missed_bounds", ()):
                terminalreporter.write_line(f"MISSED BOUND {report.nodeid} - {what}")

"""`--find-races` without pytest: `manage.py test --testrunner quorate.races.runner.Runner --find-races`."""

import argparse
import contextlib
import copy
import os
import shlex
import sys
import unittest
from pathlib import Path
from typing import Any, Final, NoReturn

from django.conf import settings
from django.core.management import CommandError
from django.test.runner import DiscoverRunner
from django.test.utils import get_runner, iter_test_cases  # type: ignore[attr-defined]  # the stubs lack it

from quorate.kernel.errors import UsageError
from quorate.race_options import add_options
from quorate.races.finder.actions import Listener
from quorate.races.finder.clients import wrap
from quorate.races.finder.launcher import rerun_arguments
from quorate.races.finder.options import Options
from quorate.races.finder.plans import Command
from quorate.races.finder.recorder import Recorder
from quorate.races.finder.report import Shown
from quorate.races.finder.searcher import Searcher
from quorate.races.finder.session import Session
from quorate.races.finder.throwaway import throwaway_postgresql

__all__ = ["Runner"]

_NAME: Final = f"{__name__}.Runner"
# What runs between two tests is counted as this fixture of the second one.
_CLASS_FIXTURE: Final = "setUpClass"
_TITLE_WIDTH: Final = 70

_ProjectRunner: Any = DiscoverRunner if settings.TEST_RUNNER == _NAME else get_runner(settings)


class Runner(_ProjectRunner):  # type: ignore[misc]
    """The runner of the setting TEST_RUNNER, with the options of `pytest --find-races`."""

    def __init__(self, **options: Any) -> None:
        parser = argparse.ArgumentParser()
        _add_arguments(parser)
        self._given = argparse.Namespace(**(vars(parser.parse_args([])) | options))
        self._searcher: Searcher | None = None
        self._failed_tests: set[str] = set()
        # Whether Ctrl-C or --failfast has ended the suite.
        self._has_stopped = False
        if self._given.races_plan is not None:
            options |= {"interactive": False, "pdb": False, "parallel": 0}
        elif self._finds_races and options.get("parallel"):
            _say("find-races: the tests run in one process, because --parallel would hide their requests")
            options["parallel"] = 0
        super().__init__(**options)

    @classmethod
    def add_arguments(cls, parser: argparse.ArgumentParser) -> None:
        """Add the options of the search."""
        super().add_arguments(parser)
        _add_arguments(parser)

    @property
    def _finds_races(self) -> bool:
        return bool(self._given.find_races or self._given.races_accept)

    def run_tests(self, *args: Any, **options: Any) -> int:
        """Run the tests, and then the search. Return the number of failures, of which a failed search is one."""
        with contextlib.ExitStack() as stack:
            try:
                if self._given.races_postgresql:
                    stack.enter_context(throwaway_postgresql())
                if self._given.races_plan is not None:
                    self._searcher = stack.enter_context(contextlib.closing(Searcher(self._given.races_plan, _skip)))
                    _name_fixtures(self._searcher, stack)
                session = self._record(stack) if self._finds_races and self._searcher is None else None
            except UsageError as error:
                raise CommandError(str(error)) from None
            failure_count: int = super().run_tests(*args, **options)
            if session is None:
                return failure_count
            if self._has_stopped:
                _say("Nothing was searched, because the suite has not run to its end.")
                return max(failure_count, 1)
            session.failed_tests = self._failed_tests
            report = session.search(_say)
            for title, lines in report.sections():
                _say("\n".join([f" {title} ".center(_TITLE_WIDTH, "="), *lines]))
            return failure_count + 1 if report.failure else failure_count

    def _record(self, stack: contextlib.ExitStack) -> Session:
        def run(real: Any, test: unittest.TestCase, *args: object, **options: object) -> Any:
            try:
                return real(test, *args, **options)
            finally:
                session.tests[test.id()] = recorder.end_test(test.id(), _file_of(test))

        options = Options.of(self._given, Path.cwd(), is_verbose=self.verbosity > 1)
        session = Session(options, Command(rerun_arguments, Path.cwd()), self._replay)
        recorder = Recorder(options.databases)
        _name_fixtures(recorder, stack)
        wrap(unittest.TestCase, "run", run)
        return session

    def _replay(self, shown: Shown, _options: Options) -> list[str]:
        words = [shown.sighting.result.target.test, "--testrunner", _NAME, "--find-races"]
        if self._given.races_postgresql:
            words.append("--races-postgresql")
        return [f"To search it again: python manage.py test {shlex.join(words)}"]

    def setup_test_environment(self, **options: Any) -> None:
        """In the second process, remove the handler with which Django swallows the first Ctrl-C."""
        super().setup_test_environment(**options)
        if self._searcher is not None:
            unittest.removeHandler()

    def run_suite(self, suite: unittest.TestSuite, **options: Any) -> Any:
        """Run all tests; in the second process, those of the targets."""
        if self._searcher is not None:
            tests = {test.id(): test for test in iter_test_cases(suite)}
            self._searcher.run(lambda name: _run_alone(tests[name]) if name in tests else "no test has this id")
            return unittest.TestResult()
        result = super().run_suite(suite, **options)
        self._has_stopped = result.shouldStop
        # A failed subtest names its test in `test_case`.
        self._failed_tests = {getattr(test, "test_case", test).id() for test, _ in [*result.failures, *result.errors]}
        return result


def _add_arguments(parser: argparse.ArgumentParser) -> None:
    add_options(parser.add_argument)
    parser.add_argument("--races-plan", type=Path, help=argparse.SUPPRESS)


def _file_of(test: unittest.TestCase) -> str:
    return os.path.abspath(getattr(sys.modules.get(type(test).__module__), "__file__", None) or "")


def _say(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def _skip(reason: str) -> NoReturn:
    raise unittest.SkipTest(reason)


def _name_fixtures(listener: Listener, stack: contextlib.ExitStack) -> None:
    def run(real: Any, *args: object, **options: object) -> Any:
        with listener.in_fixture(""):
            return real(*args, **options)

    stack.enter_context(listener.in_fixture(_CLASS_FIXTURE))
    stack.callback(setattr, unittest.TestCase, "run", unittest.TestCase.run)
    wrap(unittest.TestCase, "run", run)


def _run_alone(test: unittest.TestCase) -> str:
    """Run a test with the fixtures of its class and module. See `Searcher.run` for the result."""
    result = unittest.TestResult()
    unittest.TestSuite([copy.copy(test)]).run(result)
    return next((f"{text.strip().splitlines()[-1]}\n{text}" for _, text in [*result.errors, *result.failures]), "")

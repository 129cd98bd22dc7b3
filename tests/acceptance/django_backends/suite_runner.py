"""A runner that writes to results.json whether each test has passed."""

import json
import unittest
from pathlib import Path

from django.conf import settings
from django.test.runner import DiscoverRunner


class Result(unittest.TextTestResult):
    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.passed = []

    def addSuccess(self, test):
        super().addSuccess(test)
        self.passed.append(test.id())


class Runner(DiscoverRunner):
    def get_resultclass(self):
        return Result

    def run_suite(self, suite, **options):
        result = super().run_suite(suite, **options)
        failed = [test for test, _ in result.failures + result.errors] + result.unexpectedSuccesses
        results = dict.fromkeys(result.passed, True) | {getattr(test, "test_case", test).id(): False for test in failed}
        Path(settings.DIRECTORY, "results.json").write_text(json.dumps(results))
        return result

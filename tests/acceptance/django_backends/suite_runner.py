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


def leave_out_refused_types():
    """The tests of `postgres_tests` share tables. Make their columns of ranges text, so that they exist."""
    from django.contrib.postgres import fields

    for field in (
        *fields.RangeField.__subclasses__(),
        fields.DecimalRangeField,
        fields.DateTimeRangeField,
    ):
        field.db_type = lambda *_, **__: "text"
    fields.RangeField.get_prep_value = lambda _, value: value and str(value)


class Runner(DiscoverRunner):
    def setup_databases(self, **options):
        if "postgres_tests" in settings.INSTALLED_APPS:
            leave_out_refused_types()
        return super().setup_databases(**options)

    def get_resultclass(self):
        return Result

    def run_suite(self, suite, **options):
        result = super().run_suite(suite, **options)
        failed = [test for test, _ in result.failures + result.errors] + result.unexpectedSuccesses
        results = dict.fromkeys(result.passed, True) | {getattr(test, "test_case", test).id(): False for test in failed}
        Path(settings.DIRECTORY, "results.json").write_text(json.dumps(results))
        return result

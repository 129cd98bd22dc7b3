"""A pytest plugin that divides the suite between `make test` and `make test-rest`.

`make test` has all tests that are not `slow`, and the slow ones below. They reach the packages that need a simulated or
a real cluster. Every other slow test gets the mark `extended`, so a new one does not make `make test` longer.
"""

import pytest

# The beginnings of test ids.
SLOW_TESTS_OF_MAKE_TEST = (
    "tests/tidy/",
    "tests/unit/",
    "tests/paper/",
    "tests/contract/test_trial_quorate.py",  # a real cluster under faults, with a checked history
    "tests/contract/test_django.py",
    "tests/contract/test_import_export.py",
    "tests/contract/test_own_backups.py",
    "tests/contract/test_worker_command.py",
)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if item.get_closest_marker("slow") and not item.nodeid.startswith(SLOW_TESTS_OF_MAKE_TEST):
            item.add_marker(pytest.mark.extended)

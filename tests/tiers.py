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
    "tests/broken/test_museum.py::test_one_exhibit_",
    "tests/contract/finder/test_find_races.py::test_a_race_and_a_crash_",
    "tests/contract/port/test_messages.py",
    "tests/contract/postgresql/test_moving.py::test_a_database_returns_whole_",
    "tests/contract/races/test_drivers.py::test_a_crash_rolls_back_",
    "tests/contract/test_demo.py",
    "tests/contract/test_django.py",
    "tests/contract/test_django_admin.py",
    "tests/contract/test_import_export.py",
    "tests/contract/test_own_backups.py",
    "tests/contract/test_trial_comparisons.py::test_only_fencing_",
    "tests/contract/test_worker_command.py",
    "tests/releases/test_first_log.py",
    "tests/sim/test_audit.py",
)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if item.get_closest_marker("slow") and not item.nodeid.startswith(SLOW_TESTS_OF_MAKE_TEST):
            item.add_marker(pytest.mark.extended)

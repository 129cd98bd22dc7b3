"""A pytest plugin that selects the tests of `make test`, `test-ci`, `test-steps` and `test-rest`, with `--tier`.

A tier lists the beginnings of test ids. Files outside it are not even imported, so `make test` needs neither their
packages nor the time to collect them. A new `slow` test makes a tier longer only in the places that it has as a whole.
A place that matches no test is an error.

The places that `tests/gate` needs are here too.
"""

from typing import NamedTuple

import pytest


class Places(NamedTuple):
    """The files whose paths begin with a place in `included`, and with no place in `excepted`."""

    included: tuple[str, ...]
    excepted: tuple[str, ...] = ()

    def has(self, path: str) -> bool:
        return path.startswith(self.included) and not path.startswith(self.excepted)


class Tier(NamedTuple):
    # All tests of these places.
    whole: tuple[str, ...]
    # The tests of these places that are not `slow`, except for those in `left_out`.
    fast: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    # The tests of `whole` for which the tier has no time.
    too_slow: tuple[str, ...] = ()

    def has(self, item):
        """Return whether a run without `--long` has a test."""
        return item.get_closest_marker("long") is None and self.lists(item)

    def lists(self, item):
        if item.nodeid.startswith(self.whole):
            return not item.nodeid.startswith(self.too_slow)
        is_fast = item.get_closest_marker("slow") is None
        return is_fast and item.nodeid.startswith(self.fast) and not item.nodeid.startswith(self.left_out)

    def may_have(self, path: str) -> bool:
        """Return whether a file or folder, given as in a test id, can have tests of this tier."""
        if any(place.startswith(path) for place in self.whole + self.fast) or path.startswith(self.whole):
            return True
        return path.startswith(self.fast) and not path.startswith(self.left_out)

    def empty_places(self, items, *, with_long):
        """Return the places that select no test, or take none out. The files of `left_out` are not collected."""
        runnable = [item for item in items if with_long or item.get_closest_marker("long") is None]
        listed = [item for item in runnable if self.lists(item)]
        return [
            place
            for places, tests in ((self.whole + self.fast, listed), (self.too_slow, runnable))
            for place in places
            if not any(test.nodeid.startswith(place) for test in tests)
        ]


# About six minutes on two cores. What users adopt first runs on real servers.
TEST = Tier(
    whole=(
        # Races.
        "tests/contract/finder/test_find_races.py::test_a_race_and_a_crash_",
        "tests/contract/races/test_drivers.py::test_a_crash_rolls_back_",
        "tests/contract/races/test_drivers.py::test_a_deposit_holds_only_",
        # Tasks that commit with the rows of PostgreSQL, their workers, and the cache.
        "tests/contract/tickets/test_alchemy_sessions.py",
        "tests/contract/tickets/test_alchemy_tickets.py",
        "tests/contract/tickets/test_django_tickets.py",
        "tests/contract/tickets/faults/test_ticket_faults.py::test_a_producer_and_a_worker_die_",
        "tests/contract/test_django.py::test_the_checks_of_the_backends_pass_in_parallel_and_leave_real_data_alone",
        "tests/contract/test_worker_command.py",
        "tests/sim/services/test_tickets.py",
        "tests/unit/services/",
        # A real cluster under faults, with a checked history; its backups; and the simulator.
        "tests/contract/test_trial_quorate.py::test_acknowledged_writes_survive_",
        "tests/contract/test_own_backups.py::test_a_delete_is_found_",
        "tests/broken/test_museum.py::test_one_exhibit_",
        "tests/sim/test_problems.py",
    ),
    fast=(
        "tests/attacks/",
        "tests/checkers/",
        "tests/contract/env/",
        "tests/contract/test_client_imports.py",
        "tests/contract/test_resp_clients.py",
        "tests/fuzz/",
        "tests/golden/",
        "tests/paper/",
        "tests/property/",
        "tests/regressions/",
        "tests/sim/races/",
        "tests/sim/services/",
        "tests/unit/",
    ),
    left_out=(
        "tests/unit/benchmarks/",
        "tests/unit/lab/systems/",
        "tests/unit/test_map_reduce.py",
        "tests/unit/test_range_processes.py",
        "tests/unit/sql/",
    ),
)
# What `.ci/run` adds: the rules of the source and the manual, tickets, races, a supervised PostgreSQL and its
# backups, Celery, copies in the cache, the filter of keys, the last release, the journey, and the other fast unit tests.
CI = Tier(
    whole=(
        "tests/tidy/",
        "tests/unit/docs/",
        "tests/contract/tickets/",
        "tests/contract/finder/",
        "tests/contract/races/",
        "tests/contract/postgresql_port/test_port_gate.py",
        "tests/contract/postgresql_port/test_port_roll_calls.py::test_no_reply_passes_",
        "tests/contract/postgresql_port/test_port_routes.py",
        "tests/contract/postgresql_port/test_port_streams.py::test_a_commit_is_streamed_only_",
        "tests/contract/supervisor/test_commands.py",
        "tests/exhaustive/test_postgresql_scopes.py::test_random_runs_",
        "tests/releases/test_stored.py::test_all_data_of_the_fifth_release_",
        "tests/releases/test_documented.py",
        "tests/releases/test_upgrade.py::test_a_cluster_is_upgraded_and_downgraded_under_load_and_kills",
        "tests/contract/journey/",
        "tests/contract/supervisor/test_power_cuts.py::test_no_other_file_system_",
        "tests/contract/supervisor/test_power_cuts.py::test_all_machines_",
        "tests/contract/supervisor/test_waiting.py",
        "tests/contract/supervisor/test_wal_files.py",
        "tests/contract/test_abandoned_connections.py",
        "tests/contract/test_client_imports.py",
        "tests/contract/test_skipped_time.py::test_the_plugin_imports_",
        "tests/contract/postgresql_port/test_port_cuts.py",
        "tests/unit/postgresql/",
        "tests/unit/node/backups/test_postgresql_",
        "tests/unit/node/backups/test_continuous_archive.py",
        "tests/sim/archive/test_months.py::test_four_short_weeks",
        "tests/sim/celery/",
        "tests/contract/celery/test_django_celery.py::test_all_claims_hold_with_prefork",
        "tests/contract/celery/test_client_distribution.py",
        "tests/contract/celery/test_formats.py",
        "tests/contract/celery/test_producers.py",
        "tests/contract/celery/test_results.py",
        "tests/contract/test_django_cache_copies.py",
        "tests/sim/services/test_key_copies.py",
        "tests/sim/services/test_restored_runs.py",
        "tests/unit/node/storage/test_key_filter.py",
        "tests/contract/live_import/test_switches.py::test_a_shop_moves_in_and_back_under_load",
    ),
    fast=("tests/releases/", "tests/unit/"),
    # That engine is frozen.
    left_out=("tests/unit/sql/",),
    too_slow=(
        "tests/contract/finder/test_whole_suites.py::test_each_kind_of_race_",
        # The planted races also check the verdicts of searches.
        "tests/contract/races/test_explanations.py",
        "tests/contract/races/test_true_verdicts.py",
        # The journey searches a Django project with tickets.
        "tests/contract/finder/test_with_tickets.py",
        "tests/contract/races/test_django_stack.py::test_the_proofs_of_a_project_pass",
        "tests/contract/tickets/test_generated_projects.py::test_the_same_holds_if_each_task_",
        # These test the runner of the long runs, and each starts pytest many times.
        "tests/tidy/test_gate.py::test_a_file_that_has_ended_",
        "tests/tidy/test_gate.py::test_a_rotation_names_",
        "tests/tidy/test_gate.py::test_a_stopped_run_",
        "tests/tidy/test_gate.py::test_each_fault_fails_",
        "tests/tidy/test_gate.py::test_quick_files_come_first_",
    ),
)
# All tests of the three steps, for `.ci/full steps`.
STEPS = Tier(
    whole=(
        "tests/acceptance/test_tutorials.py",
        "tests/contract/journey/",
        "tests/contract/test_demo.py",
        "tests/releases/test_stored.py::test_all_data_of_the_fifth_release_",
        "tests/releases/test_stored.py::test_all_data_of_the_sixth_release_",
        "tests/releases/test_documented.py",
        # Races.
        "tests/contract/finder/",
        "tests/contract/races/",
        "tests/contract/reduction/",
        "tests/sim/races/",
        "tests/unit/races/",
        # Tasks.
        "tests/contract/celery/",
        "tests/contract/test_django",
        "tests/contract/test_work",
        "tests/contract/tickets/",
        "tests/releases/test_tickets.py",
        "tests/sim/celery/",
        "tests/sim/services/",
        "tests/unit/services/",
        # PostgreSQL.
        "tests/acceptance/deploy/",
        "tests/contract/availability/",
        "tests/contract/drill/test_postgresql_",
        "tests/contract/postgresql_port/",
        "tests/contract/live_import/",
        "tests/contract/supervisor/",
        "tests/contract/test_backup_buckets.py",
        "tests/contract/test_bucket_troubles.py",
        "tests/contract/test_trial_postgresql.py",
        "tests/exhaustive/test_postgresql_",
        "tests/releases/test_postgresql_",
        "tests/sim/archive/",
        "tests/unit/node/backups/",
        "tests/unit/postgresql/",
    ),
)
_TIERS = {"test": TEST, "ci": CI, "steps": STEPS}

# `.ci/run` installs all programs that these files need, so it can rotate through their `long` tests.
ROTATION = Places(
    included=(
        "tests/broken/",
        "tests/contract/availability/",
        "tests/contract/celery/",
        "tests/contract/finder/",
        "tests/contract/foreign/",
        "tests/contract/interleavings/",
        "tests/contract/live_import/",
        "tests/contract/port/",
        "tests/contract/postgresql/",
        "tests/contract/postgresql_port/",
        "tests/contract/races/",
        "tests/contract/reduction/",
        "tests/contract/supervisor/",
        "tests/contract/tickets/",
        "tests/exhaustive/",
        "tests/sim/",
        "tests/unit/sql/",
    ),
    excepted=(
        # A second PostgreSQL.
        "tests/contract/postgresql/test_generator.py",
        "tests/contract/supervisor/test_conversion.py",
        "tests/contract/supervisor/test_in_place_",
        "tests/contract/supervisor/test_kit.py",
        "tests/contract/supervisor/test_power_cuts.py",
        "tests/contract/supervisor/test_slot_losses.py",
        "tests/contract/supervisor/test_upgrade.py",
        "tests/contract/supervisor/test_upgrade_in_place.py",
        # Chromium, Prometheus, HAProxy, node-pg or Java.
        "tests/contract/supervisor/test_activity.py",
        "tests/contract/supervisor/test_change_streams.py",
        "tests/contract/supervisor/test_monitoring.py",
        "tests/contract/supervisor/test_recipes.py",
    ),
)
# A file with one of these fixtures runs alone, in every place.
CLUSTER_FIXTURES = frozenset({"make_cluster", "module_cluster", "shared_cluster", "module_rig", "run_system"})
# The `real` tests of these files use files, sockets or single servers. Those of all other files run alone.
WITHOUT_CLUSTERS = Places(
    included=(
        "tests/contract/env/",
        "tests/contract/finder/",
        "tests/contract/foreign/",
        "tests/contract/interleavings/",
        "tests/contract/loop/",
        "tests/contract/port/",
        "tests/contract/postgresql/",
        "tests/contract/races/",
        "tests/contract/reduction/",
        "tests/property/",
        "tests/regressions/",
        "tests/sim/",
        "tests/tidy/",
        "tests/unit/",
    ),
    excepted=(
        "tests/unit/benchmarks/",
        "tests/unit/docs/",
        "tests/unit/lab/test_demo.py",
        "tests/unit/node/process/",
        "tests/unit/test_map_reduce.py",
        "tests/unit/test_range_processes.py",
    ),
)


def pytest_addoption(parser):
    parser.addoption("--tier", choices=[*_TIERS, "rest"], help="ci and rest leave out the tests of the tier test")


def pytest_ignore_collect(collection_path, config):
    tier = _TIERS.get(config.getoption("--tier"))
    if tier is None or not collection_path.is_relative_to(config.rootpath):
        return None
    path = collection_path.relative_to(config.rootpath).as_posix()
    return None if tier.may_have(f"{path}/" if collection_path.is_dir() else path) else True


def _is_in(name, item):
    if name == "test":
        return TEST.has(item)
    if name == "steps":
        return STEPS.lists(item)
    return not TEST.has(item) and (name == "rest" or CI.has(item))


def _report_empty_places(name, config, items):
    """Unlike an exception, an error of the collection also arrives from a worker of xdist."""
    for place in _TIERS[name].empty_places(items, with_long=name == "steps"):
        text = f"the place {place} of the tier {name} matches no test; correct it in tests/tiers.py"
        config.hook.pytest_collectreport(report=pytest.CollectReport("tests/tiers.py", "failed", text, []))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    if name := config.getoption("--tier"):
        if name in _TIERS and config.args_source != pytest.Config.ArgsSource.ARGS:
            _report_empty_places(name, config, items)
        config.hook.pytest_deselected(items=[item for item in items if not _is_in(name, item)])
        items[:] = [item for item in items if _is_in(name, item)]

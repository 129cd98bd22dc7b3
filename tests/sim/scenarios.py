"""Run new seeds of the simulations that live in the tests: SQL, joint commits, moves, healing and backups.

`quorate lab sim` cannot run these, because they patch limits and aim faults at private functions. Each seed draws one
scenario. The tests of the same functions also assert that their fixed seeds reach certain events; a new seed need not.

Exit status 0: all seeds passed; 1: one failed; 130: interrupted.
"""

import argparse
import logging
import logging.handlers
import math
import random
import sys
import time
from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from quorate.lab.jobs import Drive, make_job, open_engine, open_results
from quorate.node.server.sql import recent_commits
from tests import searches
from tests.sim import test_consistent_restores, test_founding, test_moves_faults
from tests.sim.healing import (
    test_backups_while_healing,
    test_file_logins,
    test_lost_peers,
    test_odd_node,
    test_refill_during_move,
    test_spares,
)
from tests.sim.joint import campaign as joint_campaign
from tests.sim.sql import campaign as file_campaign
from tests.sim.sql.row_campaign import run_row_campaign
from tests.sim.sql.small_limits import lower_limits
from tests.sim.sql.test_typed_schemas import TypedCampaign
from tests.sim.sql.test_unchanged_rows import UpsertCampaign

MODULE = "tests.sim.scenarios"
SEEDS_PER_PROCESS = 20


def large_transactions(seed, monkeypatch):
    lower_limits(monkeypatch)
    if random.Random(seed).random() < 0.5:
        monkeypatch.setattr(recent_commits, "KEY_COUNT_MAX", 5)
    run_row_campaign(seed, monkeypatch, 150)


def founding(seed, _monkeypatch):
    test_founding.test_faults_during_the_founding_leave_exactly_one_cluster(seed)


def healing(seed, _monkeypatch):
    special = (
        test_refill_during_move.lose_a_disk_during_a_move,
        test_file_logins.lose_passwords,
        test_lost_peers.lose_peers,
        test_odd_node.stay_away,
        test_odd_node.fail_over_with_one_limit,
    )
    if seed % 2:
        random.Random(seed).choice(special)(seed)
    else:
        test_spares.heal_under_partitions(seed)


def restores(seed, monkeypatch):
    test_consistent_restores.test_jobs_take_effect_once_after_every_kind_of_restore(
        options={"group_count": 1 + seed % 2}, seed=seed, monkeypatch=monkeypatch
    )


SCENARIOS = {
    "sql-rows": run_row_campaign,
    "sql-types": partial(run_row_campaign, kind=TypedCampaign),
    "sql-upserts": partial(run_row_campaign, kind=UpsertCampaign),
    "sql-large": large_transactions,
    "sql-files": file_campaign.run_campaign,
    "joint": joint_campaign.run_campaign,
    "moves": test_moves_faults.run_campaign,
    "founding": founding,
    "healing": healing,
    "backups": test_backups_while_healing.back_up_while_healing,
    "restores": restores,
}


def scenario_of(seed):
    # Not by a remainder, because the scenarios select their clusters in that way.
    return random.Random(f"scenario {seed}").choice(list(SCENARIOS))


def run_seed(name: str, seed: int) -> tuple[str, float]:
    """Run one seed, and return the name and the processor seconds for the file of results. A failed check raises its error."""
    began = time.process_time()
    log = logging.handlers.BufferingHandler(capacity=sys.maxsize)
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(logging.root, "handlers", [log])
        monkeypatch.setattr(searches, "is_soaking", True)
        SCENARIOS[name](seed, monkeypatch)
    # A node that differs from the others is rebuilt, so only the log shows it.
    differences = [record.getMessage() for record in log.buffer if "differ" in record.getMessage()]
    assert not differences, differences
    return name, time.process_time() - began


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, required=True, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="the number of seeds; 0: no limit")
    parser.add_argument("--hours", type=float, default=math.inf, help="start no seed after this time")
    parser.add_argument("--only", choices=SCENARIOS, help="the scenario of all seeds")
    parser.add_argument("--on", default="local", help="local:N runs N processes")
    parser.add_argument("--results", type=Path, help="a file of results, with which a later run continues")
    options = parser.parse_args(arguments)
    deadline = time.monotonic() + 3_600 * options.hours
    passed = Counter()

    def name_of(seed):
        return options.only or scenario_of(seed)

    def on_passed(found):
        passed[name_of(found.job.first_seed)] += 1

    def on_failed(trouble):
        seed = trouble.job.first_seed
        print(f"{trouble.sentence}\nReplay it: python -m {MODULE} --only {name_of(seed)} --first {seed}\n", flush=True)

    seeds = range(options.first, options.first + (options.seeds or sys.maxsize))
    imported = [name for name in sys.modules if name.startswith("tests.sim.")]
    with (
        open_results(options.results) as results,
        open_engine(options.on, jobs_per_process=SEEDS_PER_PROCESS, preload=imported) as engine,
    ):
        drive = Drive(engine, results, on_passed, on_trouble=on_failed, is_over=lambda: time.monotonic() > deadline)
        report = drive.run(make_job(f"{MODULE}:run_seed", name_of(seed), first_seed=seed) for seed in seeds)
    print(f"{passed.total()} seeds passed, {len(report.troubles)} failed. Passed: {dict(sorted(passed.items()))}")
    if report.troubles:
        return 1
    return 130 if report.is_interrupted else 0


if __name__ == "__main__":
    sys.exit(main())

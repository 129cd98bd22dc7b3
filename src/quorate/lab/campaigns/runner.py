"""Runs a campaign on an engine: ranges of seeds as jobs, then the shrinking of its failures, also as jobs."""

import time
from collections.abc import Callable, Iterable, Iterator

import msgspec

from quorate.lab.campaigns.campaign import CampaignOptions, CampaignResult, Shard, run_one, shard_of
from quorate.lab.campaigns.failures import chosen
from quorate.lab.campaigns.options import Outcome, SimOptions
from quorate.lab.campaigns.shrink import shrink_run
from quorate.lab.jobs import (
    Drive,
    EngineFailed,
    Found,
    Job,
    Results,
    check_engine,
    make_job,
    open_engine,
    open_results,
)

# A process of the local pool is replaced after this many runs: simulated programs leave dead tasks behind on purpose.
RUNS_PER_PROCESS = 60
# A few seconds of work: longer than the start of a process, but little is lost if the job dies.
RUNS_PER_JOB_MAX = 40
# The minimum number of jobs of a small campaign, so that all processes have work.
JOB_COUNT_MIN = 64
# Maximum number of runs to shrink one failure.
SHRINK_RUN_COUNT_MAX = 100

SEEDS_TASK = "quorate.lab.campaigns.runner:run_seeds"
SHRINK_TASK = "quorate.lab.campaigns.runner:shrink_failure"


def run_seeds(templates: list[SimOptions], first_seed: int, seed_count: int) -> Shard:
    """Make the runs of a range of seeds; a job of a campaign."""
    found = Shard()
    for seed in range(first_seed, first_seed + seed_count):
        for template in templates:
            found.add(shard_of(run_one(msgspec.structs.replace(template, seed=seed))))
    return found


def shrink_failure(failure: Outcome) -> Outcome:
    """Shrink a failing run; a job of a campaign."""
    return shrink_run(failure, run_count_max=SHRINK_RUN_COUNT_MAX)


def run_campaign(
    options: CampaignOptions, on_shard: Callable[[CampaignResult, Shard], None] = lambda _result, _shard: None
) -> CampaignResult:
    """Make all runs on an engine, and shrink failures.

    Args:
        options: which runs, and where.
        on_shard: called for each range of seeds, in order of completion.

    Returns:
        The results. After Ctrl-C they are marked as interrupted; if the engine failed, they contain the reason.

    Raises:
        UsageError: no such engine, or not a file of results.
        EngineFailed: the engine does not answer.
    """
    check_engine(options.on)
    with open_results(options.results, seeds_per_job=options.seeds_per_job or _seeds_per_job(options)) as results:
        return _Driving(options, results, on_shard).run()


class _Driving:
    """One campaign, while it runs."""

    def __init__(
        self, options: CampaignOptions, results: Results | None, on_shard: Callable[[CampaignResult, Shard], None]
    ) -> None:
        self.options = options
        self.results = results
        self.on_shard = on_shard
        self.result = CampaignResult(design=options.design)
        self.seeds_per_job = options.seeds_per_job or _seeds_per_job(options)
        if results is not None:
            self.seeds_per_job = results.head.seeds_per_job
            self.result.repairs = list(results.repairs)
        self.began = time.monotonic()

    def run(self) -> CampaignResult:
        options, result = self.options, self.result
        jobs_per_process = RUNS_PER_PROCESS // (self.seeds_per_job * len(options.levels))
        preload = (__name__, "quorate.lab.museum")  # also loads all modules in which it plants bugs
        with open_engine(options.on, jobs_per_process=jobs_per_process, preload=preload) as engine:
            self._drive(Drive(engine, self.results, self._take, is_over=self._is_over), self._ranges())
            result.failures.sort(key=lambda outcome: (outcome.options.seed, outcome.options.level))
            if not result.is_interrupted and not result.broken:
                failures = chosen(result.failures, options.shrunk_count_max)
                # The duration is not part of the result.
                plain = [msgspec.structs.replace(failure, wall_s=0.0) for failure in failures]
                jobs = [make_job(SHRINK_TASK, failure, first_seed=failure.options.seed) for failure in plain]
                self._drive(Drive(engine, self.results, self._take_smaller), jobs)
        result.wall_s = time.monotonic() - self.began
        return result

    def _drive(self, drive: Drive, jobs: Iterable[Job]) -> None:
        result = self.result
        try:
            drive.run(jobs)
        except EngineFailed as cause:
            result.broken = str(cause)
        result.is_interrupted = result.is_interrupted or drive.report.is_interrupted
        result.rerun_count += drive.report.rerun_count
        result.troubles += [str(trouble) for trouble in drive.report.troubles]

    def _ranges(self) -> Iterator[Job]:
        """Yield the jobs. All campaigns split the seeds equally, so a longer one reuses a shorter one's results."""
        options, step = self.options, self.seeds_per_job
        templates = [options.run_at(level, seed=0) for level in options.levels]
        seed, end = options.first_seed, options.first_seed + options.seed_count
        while seed < end:
            following = min(end, (seed - 1) // step * step + step + 1)
            yield make_job(SEEDS_TASK, templates, first_seed=seed, seed_count=following - seed)
            seed = following

    def _take(self, found: Found) -> None:
        shard = msgspec.json.decode(found.result, type=Shard)
        self.result.add(shard)
        self.result.wall_s = time.monotonic() - self.began
        if found.is_known:
            self.result.reused_run_count += shard.run_count
        self.on_shard(self.result, shard)

    def _take_smaller(self, found: Found) -> None:
        smaller = msgspec.json.decode(found.result, type=Outcome)
        self.result.shrunk[smaller.options.level, smaller.options.seed] = smaller

    def _is_over(self) -> bool:
        options = self.options
        return bool(
            (options.time_max_s and time.monotonic() - self.began > options.time_max_s)
            or (options.failure_count_max and len(self.result.failures) >= options.failure_count_max)
        )


def _seeds_per_job(options: CampaignOptions) -> int:
    most = max(1, RUNS_PER_JOB_MAX // len(options.levels))
    return max(1, min(most, options.seed_count // JOB_COUNT_MIN))

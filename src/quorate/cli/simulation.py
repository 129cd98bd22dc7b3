"""Commands of the simulator: campaigns of many seeds, and the museum of planted bugs."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from quorate.cli.arguments import check_paths
from quorate.cli.console import Console

if TYPE_CHECKING:
    from quorate.lab.campaigns import CampaignOptions, Level, SimOptions

museum = typer.Typer(help="Known bugs of other systems: plant one and find it.", add_completion=False)


# Repeated from `quorate.lab.jobs`, so that --help does not import `quorate.lab`.
_ON_HELP = "local, local:N, dask://HOST:PORT, ray://HOST:PORT, dask://local, ray://local."
_RESULTS_HELP = "Save results in this file; the same command resumes from it."
_LEVEL_HELP = (
    "loop: whole servers; core: the protocol alone; leaderless: its machines alone; ranges; "
    "workers: deployments of jobs and workflows; resets: a machine returns from a snapshot; both (the first two); all."
)


def _levels(name: str) -> "tuple[Level, ...]":
    from quorate.kernel.errors import UsageError

    match name:
        case "loop":
            return ("loop",)
        case "core":
            return ("core",)
        case "ranges":
            return ("ranges",)
        case "workers":
            return ("workers",)
        case "resets":
            return ("resets",)
        case "leaderless":
            return ("leaderless",)
        case "both":
            return ("loop", "core")
        case "all":
            return ("loop", "core", "leaderless", "ranges", "workers", "resets")
        case _:
            raise UsageError(
                f"--level must be loop, core, leaderless, ranges, workers, resets, both or all, got {name!r}"
            )


def sim(
    seeds: Annotated[int, typer.Option(help="Number of seeds; 0: run until --hours.", min=0)] = 500,
    seed: Annotated[int | None, typer.Option(help="Replay this one seed instead.")] = None,
    first: Annotated[int, typer.Option(help="The first seed.", min=0)] = 1,
    level: Annotated[str, typer.Option(help=_LEVEL_HELP, show_default="loop, if the design has it")] = "",
    design: Annotated[str, typer.Option(help="The protocol, such as multipaxos:write=2.")] = "raft",
    nodes: Annotated[int, typer.Option(help="Number of nodes; 0: random.", min=0, max=9)] = 0,
    liars: Annotated[int, typer.Option(help="Number of Byzantine nodes, at core level.", min=0)] = 0,
    span: Annotated[
        float, typer.Option(help="Simulated seconds of faults; 0: default of the level.", min=0, max=86_400)
    ] = 0.0,
    bug: Annotated[str | None, typer.Option(help="Plant this bug; see 'quorate lab museum'.")] = None,
    jobs: Annotated[int, typer.Option(help="Number of local processes; 0: one per core.", min=0)] = 0,
    on: Annotated[str, typer.Option(help=_ON_HELP)] = "local",
    results: Annotated[Path | None, typer.Option(help=_RESULTS_HELP)] = None,
    seeds_per_job: Annotated[int, typer.Option(help="Seeds per job; 0: automatic.", min=0, max=1_000)] = 0,
    failures: Annotated[int, typer.Option(help="Stop after this many failures; 0: never.", min=0)] = 0,
    hours: Annotated[float, typer.Option(help="Start no new seeds after this time; 0: no limit.", min=0)] = 0.0,
    trace: Annotated[bool, typer.Option("--trace", help="With --seed: print a trace of all steps.")] = False,
    schedule: Annotated[Path | None, typer.Option(help="With --seed: replay the faults in this JSON file.")] = None,
    save: Annotated[Path | None, typer.Option(help="With --seed: write the applied faults to this file.")] = None,
    shrunk: Annotated[int, typer.Option(help="Number of failures whose schedule is shrunk.", min=0)] = 5,
    turns: Annotated[bool, typer.Option("--turns", help="Give event loops turns that take time.")] = False,
) -> None:
    """Run the production node in the simulator with many seeds, and check every run.

    Exit status 0: all runs passed; 1: some failed; 3: a required coverage mark was missed; 4: error.
    """
    from quorate.kernel import seconds
    from quorate.kernel.errors import UsageError
    from quorate.lab.campaigns import UNORDERED_DESIGNS, CampaignOptions, check_design

    if schedule is not None and seed is None:
        raise UsageError("--schedule needs --seed")
    if seed is not None and level in ("both", "all"):
        raise UsageError(f"--seed replays one run, so it needs one --level, got {level}")
    level = level or ("core" if liars or design in UNORDERED_DESIGNS else "loop")
    check_design(design, _levels(level), nodes, bug, liars)
    campaign = CampaignOptions(
        first_seed=first,
        seed_count=seeds or 1 << 40,
        levels=_levels(level),
        design=design,
        node_count=nodes,
        liar_count=liars,
        span=seconds(span),
        bug=bug,
        has_turns=turns,
        on=f"local:{jobs}" if on == "local" and jobs else on,
        results=results,
        seeds_per_job=seeds_per_job,
        time_max_s=hours * 3600,
        failure_count_max=failures,
        shrunk_count_max=shrunk,
    )
    if seed is not None:
        options = campaign.run_at(campaign.levels[0], seed=seed)
        raise typer.Exit(_replay(options, trace=trace, schedule=schedule, save=save, shrunk=shrunk))
    raise typer.Exit(_campaign(campaign))


def _campaign(options: "CampaignOptions") -> int:
    from quorate.lab.campaigns import CampaignDisplay, print_result, run_campaign

    console = Console()
    with CampaignDisplay(console, options) as display:
        result = run_campaign(options, display.on_shard)
    print_result(console, options, result)
    return result.exit_status


def _replay(options: "SimOptions", *, trace: bool, schedule: Path | None, save: Path | None, shrunk: int) -> int:
    import msgspec

    from quorate.base.runtime import read_text
    from quorate.kernel import SECOND
    from quorate.kernel.errors import UsageError
    from quorate.lab.campaigns import print_failure, run_one, schedule_lines
    from quorate.sim import FaultSchedule

    check_paths(save)
    console = Console()
    if schedule is not None:
        try:
            faults = FaultSchedule.from_json(read_text(schedule))
        except msgspec.DecodeError as cause:
            raise UsageError(f"{schedule} is not a fault schedule: {cause}") from cause
        options = msgspec.structs.replace(options, faults=faults)
    outcome = run_one(options, trace=trace)
    if save is not None:
        save.write_bytes(outcome.applied.to_json())

    def print_line(text: str) -> None:
        console.print(text, highlight=False, markup=False, soft_wrap=True)

    print_line(f"seed {options.seed}, {options.level} level, {outcome.node_count} nodes, trace {outcome.trace_hash:#x}")
    print_line(f"{outcome.simulated_ns / SECOND:.3f} simulated seconds; operations {outcome.operations}")
    for line in schedule_lines(outcome):
        print_line(f"  {line}")
    if not outcome.is_failed:
        print_line("passed")
        return 0
    print_line(f"FAILED  {outcome.kind}: {outcome.sentence}")
    if shrunk:
        print_failure(console, outcome)
    return 1


@museum.callback(invoke_without_command=True)
def show(context: typer.Context) -> None:
    """List the bugs."""
    if context.invoked_subcommand is None:
        from quorate.lab.hunts import print_exhibits

        print_exhibits(Console())


@museum.command()
def run(
    name: Annotated[str, typer.Argument(help="Name of the bug, from `quorate lab museum`.")],
    seeds: Annotated[int, typer.Option(help="Maximum number of seeds to try.", min=1)] = 500,
) -> None:
    """Plant a bug, find it, and show the shortest failing schedule. Exit status 0 if it was found."""
    from quorate.lab.hunts import show_exhibit

    raise typer.Exit(show_exhibit(name, Console(), seed_count_max=seeds))


@museum.command()
def measure(
    names: Annotated[list[str] | None, typer.Argument(help="Names of bugs. Default: all.")] = None,
    hunts: Annotated[int, typer.Option(help="Searches per bug, each from other seeds.", min=1)] = 10,
    seeds: Annotated[int, typer.Option(help="Maximum number of seeds per search.", min=1)] = 300,
    page: Annotated[Path | None, typer.Option(help="Write the table to this page.")] = None,
    on: Annotated[str, typer.Option(help=_ON_HELP)] = "local",
    results: Annotated[Path | None, typer.Option(help=_RESULTS_HELP)] = None,
) -> None:
    """Measure how many seeds it takes to find each bug. Exit status 1 if one was not found."""
    from quorate.lab.hunts import MeasureOptions, measure_exhibits

    options = MeasureOptions(
        names=tuple(names or ()), hunt_count=hunts, seed_count_max=seeds, on=on, results=results, page=page
    )
    raise typer.Exit(measure_exhibits(options, Console()))

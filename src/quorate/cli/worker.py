"""The command that runs the background work of an application."""

import logging
from typing import Annotated

import typer


def worker(
    target: Annotated[str, typer.Argument(metavar="MODULE:APP", help="The quorate.App, such as shop.tasks:app.")],
    processes: Annotated[int, typer.Option(min=1, max=1_000, help="How many processes run it, at most.")] = 1,
    grace: Annotated[
        float | None, typer.Option(min=0, max=86_400, help="Interrupt running work this many seconds after a stop.")
    ] = None,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Run only this queue, schedule, workflow, consumer group or actor class; may be repeated."),
    ] = None,
    url: Annotated[str, typer.Option(help="Use this cluster, quorate://host:port, and not that of the app.")] = "",
    reload: Annotated[
        bool, typer.Option("--reload", help="Restart when a Python file below this directory changes.")
    ] = False,
    min_processes: Annotated[
        int | None, typer.Option(min=0, help="Scale with the backlog, from this number to --processes; may be 0.")
    ] = None,
    idle: Annotated[
        float, typer.Option(min=1, max=86_400, help="Seconds after which a process that is not needed stops.")
    ] = 60,
    max_jobs: Annotated[int, typer.Option(min=0, help="Replace a process after this many jobs, steps and events.")] = 0,
    max_memory: Annotated[int, typer.Option(min=0, help="Replace a process that uses more than this many MiB.")] = 0,
    steps: Annotated[
        list[str] | None, typer.Option(help="Also run the steps that name these workers; may be repeated.")
    ] = None,
) -> None:
    """Run the queue workers, workflows, schedules, consumers and actors of an application."""
    from quorate.base.runtime import unblock_output
    from quorate.workers.supervisor import WorkerOptions, run_workers

    unblock_output()
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    logging.getLogger("quorate").setLevel(logging.INFO)
    options = WorkerOptions(
        target,
        processes,
        grace,
        url,
        tuple(only or ()),
        reload,
        min_processes,
        idle,
        max_jobs,
        max_memory,
        tuple(steps or ()),
    )
    raise typer.Exit(run_workers(options))

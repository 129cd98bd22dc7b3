"""Commands for trials with faults, and for comparisons of whole clusters."""

from pathlib import Path
from typing import Annotated

import typer

from quorate.cli.console import Console
from quorate.cli.output import echo

Seed = Annotated[int, typer.Option("--seed", help="Random seed.")]


def trial(
    system: Annotated[
        str, typer.Option(help="A name (etcd, …) or a cluster's URL; see docs/lab/trials.md.")
    ] = "quorate",
    workload: Annotated[
        str, typer.Option(help="registers, inserts, for PostgreSQL transactions, or for its read port reports.")
    ] = "registers",
    nodes: Annotated[int, typer.Option(help="Number of nodes.", min=1, max=9)] = 5,
    duration: Annotated[float, typer.Option(help="Seconds of load.", min=1, max=86_400)] = 30.0,
    seed: Seed = 1,
    rate: Annotated[float, typer.Option(help="Maximum operations per second of all clients.")] = 400.0,
    workers: Annotated[int, typer.Option(help="Number of clients.")] = 20,
    faults: Annotated[str, typer.Option(help="Names with commas, or 'none'.")] = "",
    fault_duration: Annotated[
        float,
        typer.Option(help="Approximate duration of each fault in seconds.", min=0.1, max=3600),
    ] = 1.9,
    acts: Annotated[
        int, typer.Option(help="2: also test two keyspaces under a partition (quorate only).", min=1, max=2)
    ] = 2,
    output: Annotated[Path, typer.Option(help="Directory for the report and the history.")] = Path("trial"),
) -> None:
    """Run real nodes under load, inject faults by a printed schedule, and check the clients' history.

    With the URL of a running cluster (redis://, http:// for etcd, quorate://, postgres://, zookeeper://, nats://),
    there are no faults. Exit status 0 only if the history is valid.
    """
    from quorate.kernel import seconds
    from quorate.kernel.errors import Unreachable
    from quorate.lab import TrialOptions, run_trial

    names = None if not faults else () if faults == "none" else tuple(faults.split(","))
    options = TrialOptions(
        system=system,
        workload=workload,
        node_count=nodes,
        duration=seconds(duration),
        seed=seed,
        rate_per_second=rate,
        worker_count=workers,
        faults=names,
        fault_duration=seconds(fault_duration),
        act_count=acts,
        output=output,
    )
    try:
        status = run_trial(options, console=Console()).exit_status
    except Unreachable as cause:
        # Nothing was tested; status 1 would mean that the system failed.
        Console(stderr=True).print(f"unknown: {cause}", style="yellow", highlight=False, soft_wrap=True)
        status = 2
    raise typer.Exit(status)


def league(
    systems: Annotated[list[str] | None, typer.Argument(help="etcd, galera, …; default: all installed.")] = None,
    seed: Seed = 1,
    rate: Annotated[float, typer.Option(help="Maximum operations per second.")] = 100.0,
    fault_duration: Annotated[float, typer.Option(help="Seconds per fault.", min=1, max=3600)] = 12.0,
    output: Annotated[Path, typer.Option(help="Directory for the page and the histories.")] = Path("trial/league"),
) -> None:
    """Run the same trials on every installed system, two minutes each. Exit status 1 if a promise is refuted."""
    from quorate.lab.league import run_league

    raise typer.Exit(run_league(systems or (), output, seed=seed, fault_s=fault_duration, rate=rate, console=Console()))


def bench(
    systems: Annotated[
        str,
        typer.Option(help="quorate, etcd, redis or a protocol, such as chain; the first is compared with the rest."),
    ] = "quorate,etcd,redis",
    clients: Annotated[str, typer.Option(help="Numbers of clients, with commas.")] = "1,16,64,256",
    kinds: Annotated[str, typer.Option(help="write, read.")] = "write,read",
    rounds: Annotated[int, typer.Option(help="How often each system is measured, in alternation.", min=1)] = 3,
    seconds: Annotated[float, typer.Option(help="Length of one measurement in seconds.", min=0.1, max=3600)] = 2.0,
    value_bytes: Annotated[int, typer.Option(help="Size of a value in bytes.", min=1)] = 256,
) -> None:
    """Compare local three-node clusters: rates, latencies, and ratios for each pair."""
    from quorate.lab import BenchOptions, run_bench

    options = BenchOptions(
        systems=tuple(systems.split(",")),
        client_counts=_counts(clients),
        kinds=tuple(kinds.split(",")),
        round_count=rounds,
        measure_s=seconds,
        value_bytes=value_bytes,
    )
    run_bench(options, console=Console())


def _counts(clients: str) -> tuple[int, ...]:
    from quorate.kernel.errors import UsageError

    counts = tuple(int(count) if count.isdecimal() else 0 for count in clients.split(","))
    if min(counts) < 1:
        raise UsageError(f"--clients: expected numbers above 0 separated by commas, got {clients!r}")
    return counts


def show(
    name: Annotated[str, typer.Argument(help="A demonstration. Without one, all are listed.")] = "",
    arguments: Annotated[
        list[str] | None, typer.Argument(help="A seed, a schedule, a history or a file: docs/lab/tour.md.")
    ] = None,
    code: Annotated[bool, typer.Option("--code", help="Print its code instead of running it.")] = False,
) -> None:
    """Run one mechanism step by step, such as two-phase locking or a deadlock."""
    from quorate.lab.show import DEMONSTRATIONS, demonstrate, source_of

    if name:
        echo(source_of(name) if code else demonstrate(name, *(arguments or ())))
    else:
        echo("\n".join(f"{known:16} {words}" for known, (_, words) in DEMONSTRATIONS.items()))

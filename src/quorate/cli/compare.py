"""Commands that compare designs, and their measurements with theory."""

from pathlib import Path
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from quorate.cli.arguments import check_paths, parse_numbers
from quorate.cli.console import Console


class _Designs(TyperGroup):
    """Treats arguments that are not subcommands as designs: `quorate lab compare raft leaderless:r=1,w=1`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if args and args[0] not in self.commands and args[0] not in {"--help", "-h"}:
            args = ["designs", *args]
        return super().parse_args(ctx, args)


app = typer.Typer(
    cls=_Designs,
    help="Compare designs, such as raft and leaderless:n=3,r=1,w=1, with each other and with predictions.",
    no_args_is_help=True,
)

Seed = Annotated[int, typer.Option("--seed", help="Random seed.")]
On = Annotated[str, typer.Option("--on", help="local, local:N, dask://HOST:PORT, ray://HOST:PORT …")]
ResultsFile = Annotated[Path | None, typer.Option("--results", help="Save results in this file and resume from it.")]
Systems = Annotated[str, typer.Option("--systems", help="Real systems to measure, with commas.", show_default="all")]
Plot = Annotated[Path | None, typer.Option("--plot", help="Write a plot to this file as SVG.")]


@app.command()
def detectors(
    conditions: Annotated[str, typer.Option(help="calm, loss, pauses, skew; with commas.")] = "calm,loss,pauses,skew",
    peers: Annotated[int, typer.Option(help="Number of monitored nodes.", min=1, max=200)] = 20,
    span: Annotated[float, typer.Option(help="Simulated seconds before the nodes crash.", min=10, max=86_400)] = 600.0,
    seed: Seed = 1,
    on: On = "local",
    results: ResultsFile = None,
    plot: Plot = None,
) -> None:
    """Compare failure detectors: detection time against false suspicions, under four kinds of faults."""
    from quorate.kernel import seconds
    from quorate.lab.membership import DetectorOptions, compare_detectors_on, detectors_svg, print_detectors

    options = DetectorOptions(conditions=tuple(conditions.split(",")), seed=seed, peer_count=peers, span=seconds(span))
    rows = compare_detectors_on(options, on, results)
    print_detectors(Console(), rows)
    if plot is not None:
        plot.write_text(detectors_svg(rows), encoding="utf-8")


@app.command()
def membership(
    members: Annotated[str, typer.Option(help="Cluster sizes, with commas.")] = "1,10,100,1000",
    profile: Annotated[str, typer.Option(help="local, lan or wan.")] = "lan",
    lifeguard: Annotated[
        bool, typer.Option("--lifeguard/--plain", help="With or without the Lifeguard extensions.")
    ] = True,
    loss: Annotated[float, typer.Option(help="Fraction of datagrams lost in the last phase.")] = 0.1,
    span: Annotated[float, typer.Option(help="Simulated seconds of the quiet phases.", min=1, max=86_400)] = 20.0,
    seed: Seed = 1,
    on: On = "local",
    results: ResultsFile = None,
    plot: Plot = None,
) -> None:
    """Simulate SWIM clusters, and compare dissemination, detection, traffic and errors with theory."""
    from quorate.kernel import seconds
    from quorate.lab.membership import MembershipOptions, compare_sizes_on, membership_svg, print_membership

    counts = parse_numbers("--members", members)
    options = MembershipOptions(
        member_counts=counts, profile=profile, lifeguard=lifeguard, seed=seed, loss=loss, quiet_span=seconds(span)
    )
    rows = compare_sizes_on(options, on, results)
    print_membership(Console(), options, rows)
    if plot is not None:
        plot.write_text(membership_svg(rows), encoding="utf-8")


@app.command()
def commit() -> None:
    """Compare two- and three-phase commit with Quorate's commit over ranges (exit status 3: a prediction is wrong)."""
    from quorate.lab.compare import compare_commit

    table, is_as_predicted = compare_commit()
    Console().print(table)
    raise typer.Exit(0 if is_as_predicted else 3)


@app.command()
def elections(
    kinds: Annotated[str, typer.Option(help="bully, ring; with commas.")] = "bully,ring",
    cures: Annotated[
        str, typer.Option(help="none, token, quorum, quorum + token, stonith; with commas.")
    ] = "none,token,quorum,quorum + token,stonith",
    harms: Annotated[str, typer.Option(help="partition, pause; with commas.")] = "partition,pause",
    span: Annotated[float, typer.Option(help="Length of each run in seconds.", min=2, max=600)] = 10.0,
    real: Annotated[
        bool, typer.Option("--real", help="Use five local processes; STONITH ends them with SIGKILL.")
    ] = False,
    seed: Seed = 1,
) -> None:
    """Show how a simple election can produce two leaders, and which countermeasures prevent it."""
    from quorate.kernel import seconds
    from quorate.lab.elections import ElectionOptions, compare_elections, compare_elections_really, print_elections

    options = ElectionOptions(
        kinds=tuple([name.strip() for name in kinds.split(",")]),
        cures=tuple([name.strip() for name in cures.split(",")]),
        harms=tuple([name.strip() for name in harms.split(",")]),
        seed=seed,
        span=seconds(span),
    )
    run_count, console, done = len(options.runs()), Console(), 0
    with Console(stderr=True).status(f"0 of {run_count} runs") as status:

        def on_row(_: object) -> None:
            nonlocal done
            done += 1
            status.update(f"{done} of {run_count} runs")

        rows = (compare_elections_really if real else compare_elections)(options, on_row=on_row)
    print_elections(console, rows, span=span)


_FAULTS = typer.Option(
    "--faults",
    help="With commas: none, slow-link, minority, majority, one-way, kill, zone, skew, shatter.",
    show_default="all but the last two",
)


@app.command()
def designs(
    designs: Annotated[
        list[str],
        typer.Argument(
            help="raft or leaderless, with options behind a colon. raft: lease, election=MS. leaderless: n=3, r=2, "
            "w=2 (0: fire and forget), sloppy, eager, repair=…, rule=…, hints=no, anti-entropy=no."
        ),
    ],
    faults: Annotated[str, _FAULTS] = "none,slow-link,minority,majority,one-way,kill,zone",
    seeds: Annotated[str, typer.Option(help="With commas; every scenario runs once per seed.")] = "1",
    nodes: Annotated[int, typer.Option(help="Number of nodes: 3, or 5 to 9 in three zones.")] = 5,
    rate: Annotated[float, typer.Option(help="Operations per second over all nodes.")] = 120.0,
    span: Annotated[float, typer.Option(help="Duration of each fault in simulated seconds.")] = 4.0,
    latency: Annotated[float, typer.Option(help="Minimum delay of every link in ms.")] = 0.5,
    jitter: Annotated[float, typer.Option(help="Maximum random extra delay in ms.")] = 1.5,
    real: Annotated[
        bool, typer.Option("--real", help="Run local processes, one design at a time, instead of a simulation.")
    ] = False,
    on: On = "local",
    results: ResultsFile = None,
    html: Annotated[Path | None, typer.Option(help="Write the result cards to this file as HTML.")] = None,
    json: Annotated[Path | None, typer.Option(help="Write all results to this file as JSON.")] = None,
) -> None:
    """Run designs under the same load and faults, and print a result card for each.

    Simulations are exact and repeatable. With --real, processes run in real time.
    PACELC letters are derived from the measurements, by rules that are printed.
    Exit status 0: every prediction was within its tolerance; 3: some were not; 1: the request is not possible.
    """
    import msgspec

    from quorate.kernel.errors import UsageError
    from quorate.lab import compare as lab

    options = lab.CompareOptions(
        designs=tuple(designs),
        scenarios=tuple([name.strip() for name in faults.split(",")]),
        seeds=parse_numbers("--seeds", seeds),
        node_count=nodes,
        rate=rate,
        span_s=span,
        latency_ms=latency,
        jitter_ms=jitter,
        is_real=real,
    )
    check_paths(html, json)
    if real and (on != "local" or results is not None):
        raise UsageError("--real runs on processes of this machine: --on and --results apply only to simulations")
    run_count, console = len(options.plans()), Console()
    with Console(stderr=True).status(f"0 of {run_count} runs") as status:
        found = lab.compare_designs(
            options,
            runner=lab.run_really if real else lab.run_on(on, results),
            on_done=lambda done: status.update(f"{done} of {run_count} runs"),
        )
    lab.print_comparison(console, found)
    if html is not None:
        html.write_text(lab.render_page(found), encoding="utf-8")
        console.print(f"page     {html}", highlight=False, soft_wrap=True)
    if json is not None:
        json.write_bytes(msgspec.json.format(msgspec.json.encode(found)))
        console.print(f"figures  {json}", highlight=False, soft_wrap=True)
    within, count = found.prediction_counts
    raise typer.Exit(0 if within == count else 3)


@app.command()
def reads(seed: Seed = 1, plot: Plot = None) -> None:
    """Compare the read throughput of chain replication and CRAQ, by chain length and by writes to the key."""
    from rich.table import Table

    from quorate.lab.compare import COSTS, compare_reads, reads_svg

    check_paths(plot)
    rows = compare_reads(seed=seed)
    table = Table("nodes", "writes/s", "chain reads/s", "CRAQ reads/s", "dirty/s", "CRAQ / chain", caption=COSTS)
    for row in rows:
        table.add_row(*map(str, row), f"{row.craq_rate / row.chain_rate:.2f}")
    Console().print(table)
    if plot is not None:
        plot.write_text(reads_svg(rows), encoding="utf-8")


@app.command()
def updates(seed: Seed = 1, plot: Plot = None) -> None:
    """Compare the throughput of chain replication and primary-backup, by the share of updates."""
    from rich.table import Table

    from quorate.lab.compare import UPDATE_COSTS, compare_updates, updates_svg

    check_paths(plot)
    rates = compare_updates(seed=seed)
    table = Table("updates", *rates, caption=UPDATE_COSTS)
    for percent in rates["chain"]:
        table.add_row(f"{percent}%", *(str(points[percent]) for points in rates.values()))
    Console().print(table)
    if plot is not None:
        plot.write_text(updates_svg(rates), encoding="utf-8")


@app.command()
def pbs(
    fits: Annotated[
        str, typer.Option(help="Published latency distributions, with commas.")
    ] = "LNKD-SSD,LNKD-DISK,YMMR,WAN",
    quorums: Annotated[str, typer.Option(help="R/W pairs with commas; N = 3.")] = "1/1,2/1,1/2,2/2",
    trials: Annotated[int, typer.Option(help="Trials of each prediction.", min=1, max=50_000_000)] = 200_000,
    cluster: Annotated[
        int, typer.Option(help="Trials per row on a simulated cluster; 0: none.", min=0, max=100_000)
    ] = 600,
    seed: Seed = 1,
    plot: Plot = None,
) -> None:
    """Predict how soon a read sees a write, and compare with published and measured results.

    Exit status 0: every result was within its tolerance; 3: some were not.
    """
    from quorate.kernel.errors import UsageError
    from quorate.lab.compare import PBSOptions, pbs_svg, predict_rows, print_rows

    try:
        pairs = [pair.split("/") for pair in quorums.split(",")]
        counts = tuple([(int(r), int(w)) for r, w in pairs])
    except ValueError as cause:
        raise UsageError(
            f"--quorums: expected R/W pairs separated by commas, such as 1/1,2/1, got {quorums!r}"
        ) from cause
    check_paths(plot)
    names = tuple([name.strip() for name in fits.split(",")])
    options = PBSOptions(fits=names, quorums=counts, trial_count=trials, cluster_trial_count=cluster, seed=seed)
    rows = predict_rows(options)
    print_rows(Console(), rows, options)
    if plot is not None:
        plot.write_text(pbs_svg(rows), encoding="utf-8")
    raise typer.Exit(0 if all(all(row.verdicts.values()) for row in rows) else 3)


@app.command()
def isolation(
    trials: Annotated[
        int, typer.Option(help="Transactions per abort rate; 0: only anomalies.", min=0, max=100_000)
    ] = 100,
    seed: Seed = 1,
) -> None:
    """Try 15 anomalies at each isolation level on simulated servers, and measure round trips, latency and aborts.

    Exit status 0: every result was as predicted; 3: some were not.
    """
    from quorate.lab.compare import isolation as lab

    anomalies, costs = lab.try_anomalies(seed), lab.measure_costs(seed, trials) if trials else {}
    Console().print(lab.isolation_table(anomalies, costs))
    raise typer.Exit(0 if all(cell.is_predicted for row in (anomalies | costs).values() for cell in row) else 3)


@app.command()
def scaling(
    nodes: Annotated[str, typer.Option(help="Cluster sizes, with commas.")] = "3,6,12,24,48",
    rounds: Annotated[int, typer.Option(help="Measured transfers per client.", min=1, max=10_000)] = 5,
    plot: Plot = None,
) -> None:
    """Simulate transfers on growing clusters with the CPU and packet costs of this machine, next to Amdahl's law."""
    from quorate.lab.compare import scaling as lab

    check_paths(plot)
    packet_ns, points = lab.measure_packet_ns(), []
    with Console(stderr=True).status("starting") as status:
        for point in lab.measure_scaling(parse_numbers("--nodes", nodes), packet_ns, round_count=rounds):
            points.append(point)
            status.update(f"{point.node_count} nodes done")
    Console().print(*lab.scaling_tables(points), f"CPU and packets are per transfer; a packet costs {packet_ns:,} ns.")
    if plot is not None:
        plot.write_text(lab.scaling_svg(points), encoding="utf-8")


@app.command()
def cap(systems: Systems = "") -> None:
    """Partition real servers of each installed system, and derive CP, AP or CA from their answers.

    Exit status 1: an installed system gave no result, or nothing was measured.
    """
    from quorate.cli.compare_real import print_cap

    raise typer.Exit(print_cap(systems))


@app.command()
def locks(
    real: Annotated[
        bool, typer.Option("--real", help="Start real servers: quorate, redlock, zookeeper, etcd and postgres.")
    ] = False,
    systems: Systems = "",
) -> None:
    """Compare Quorate's lock with models of ZooKeeper, Consul, a database row and Redlock, under the same faults.

    With --real, pause a holder and kill a server of each installed system instead.
    Exit status 1: an installed system gave no result, or nothing was measured.
    """
    from rich.table import Table

    from quorate.kernel.errors import UsageError
    from quorate.lab.locks import LEASE_S, compare_locks

    if real:
        from quorate.cli.compare_real import print_locks

        raise typer.Exit(print_locks(systems))
    if systems:
        raise UsageError("--systems chooses among real servers; add --real")
    header, *rows = compare_locks()
    table = Table(*header, caption=f"Seconds: no failure, and the next client's wait. Leases last {LEASE_S} s.")
    for row in rows:
        table.add_row(*row)
    Console().print(table)

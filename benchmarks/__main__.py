"""The command line: `python -m benchmarks check` and `python -m benchmarks parts`."""

import importlib
import os
import re
import signal
import sys
from pathlib import Path
from typing import Annotated, Literal

import typer
from rich.console import Console

from benchmarks.checkers import print_cases
from benchmarks.distance import distance
from benchmarks.porcupine import compare_published, print_contests
from benchmarks.postgresql import commands as postgresql_commands
from benchmarks.timing import to_text
from quorate.kernel.errors import QuorateError

PARTS = ("anti_entropy", "clocks", "crdt", "leaderless", "sketches", "placement", "resilience")
WRITER_CASES = ("accounts:1", "accounts:8", "accounts:8:20", "pgbench:1", "pgbench:8")

app = typer.Typer(add_completion=False, help="Benchmarks of single parts.", pretty_exceptions_enable=False)
app.add_typer(postgresql_commands.app)


@app.callback()
def common(
    delay: Annotated[float, typer.Option(min=0, help="Milliseconds for each round trip.")] = 0,
) -> None:
    """The delay applies to celery, tasks, cache, targets and postgresql rates."""
    distance.round_trip_s = delay / 1000


@app.command()
def check(
    scale: Annotated[float, typer.Option(help="Fraction of the full size: 1 is a million operations.")] = 0.1,
    only: Annotated[str, typer.Option(help="Only cases whose name contains this text.")] = "",
    porcupine: Annotated[
        Path | None,
        typer.Option(help="Your program around Porcupine, to compare with (docs/lab/checking-histories.md)."),
    ] = None,
    seed: Annotated[int, typer.Option(help="Random seed.")] = 1,
) -> None:
    """Benchmark the checkers on generated histories, alone or compared with Porcupine."""
    if porcupine is not None:
        print_contests(porcupine, scale=scale, only=only, seed=seed, console=Console())
    else:
        print_cases(scale=scale, only=only, seed=seed, console=Console())


@app.command()
def porcupine(binary: Path, test_data: Path) -> None:
    """Compare your program around Porcupine with our checker, on the files that Porcupine publishes."""
    typer.echo("\n".join(compare_published(binary, test_data)))


@app.command()
def shrinking(rounds: int = 15) -> None:
    """Compare the time that the simulator needs to find a bug with the time that it needs to shrink the run."""
    from benchmarks.shrinking import compare_shrinking

    typer.echo("\n".join(compare_shrinking(rounds)))


@app.command()
def audit(rounds: int = 5, seconds: float = 1.0) -> None:
    """Compare appends to the audit log with writes on Raft."""
    from benchmarks.audit import compare_audit
    from quorate.base.runtime import run

    typer.echo("\n".join(run(compare_audit(rounds, seconds)) or []))


@app.command()
def builds(
    trees: list[Path],
    clients: Annotated[list[int] | None, typer.Option(help="Repeat it for several numbers. Default: 64.")] = None,
    rounds: int = 7,
    seconds: float = 1.0,
    *,
    calls: Annotated[bool, typer.Option(help="Measure the Python client, services and the etcd port.")] = False,
) -> None:
    """Compare the speed of clusters that run from several checkouts with that of the first."""
    from benchmarks.build_calls import compare_calls
    from benchmarks.builds import compare_builds
    from quorate.base.runtime import run
    from quorate.lab.bench import BenchOptions

    async def print_calls() -> None:
        async for line in compare_calls(trees, rounds, seconds):
            typer.echo(line)

    trees = [tree.resolve() for tree in trees]
    if missing := [tree for tree in trees if not (tree / "src" / "quorate").is_dir()]:
        raise typer.BadParameter(f"{missing[0]} is not a checkout: it has no src/quorate")
    if calls:
        run(print_calls())
        return
    options = BenchOptions(client_counts=tuple(clients or [64]), round_count=rounds, measure_s=seconds)
    typer.echo("\n".join(run(compare_builds(trees, options)) or []))


@app.command()
def collections(
    kinds: Annotated[list[str] | None, typer.Argument(help="list, hash, set, zset, stream; none: all.")] = None,
    size: Annotated[list[int] | None, typer.Option(help="Elements; repeat it. Default: 10,000 and 1,000,000.")] = None,
) -> None:
    """Benchmark one change of a collection at several sizes."""
    from benchmarks.paged_collections import SHAPES, measure_collections

    if unknown := [kind for kind in kinds or () if kind not in SHAPES]:
        raise typer.BadParameter(f"unknown type {unknown[0]!r} (known: {', '.join(SHAPES)})")
    for line in measure_collections(kinds or list(SHAPES), size or [10_000, 1_000_000]):
        typer.echo(line)


@app.command()
def sharing(processes: int = 8, megabytes: int = 200) -> None:
    """Count what the cluster sends when several processes fetch one object at once."""
    from benchmarks.sharing import copies_sent

    typer.echo(f"the cluster sent {copies_sent(processes, megabytes):.2f} times the size of the object")


@app.command()
def tracing(clients: int = 64, rounds: int = 5, seconds: float = 2.0) -> None:
    """Compare writes without tracing and with 1 % sampling."""
    from benchmarks.tracing import compare_tracing
    from quorate.base.runtime import run

    typer.echo("\n".join(run(compare_tracing(clients, rounds, seconds)) or []))


@app.command()
def tasks(
    peers: Annotated[
        Path | None, typer.Option(help="A Python with Django, celery, redis, procrastinate and psycopg.")
    ] = None,
    nodes: int = 3,
    rounds: int = 5,
    rows: Annotated[Literal["quorate", "postgresql", "both"], typer.Option(help="Where our rows are.")] = "both",
) -> None:
    """Compare Django's tasks with Celery on Redis and with a queue in PostgreSQL."""
    from benchmarks.tasks import compare_tasks
    from benchmarks.ticket_tasks import compare_tickets
    from quorate.base.runtime import run

    for place, compare in (("quorate", compare_tasks), ("postgresql", compare_tickets)):
        if rows in {place, "both"}:
            run(compare(peers and peers.absolute(), typer.echo, node_count=nodes, round_count=rounds))


@app.command()
def celery(
    only: Annotated[Literal["plain", "rows", "kill"] | None, typer.Argument(help="One of the three parts.")] = None,
    nodes: int = 3,
    children: Annotated[int, typer.Option(min=1, help="The processes of the worker's pool.")] = 2,
    rounds: int = 5,
    tasks: Annotated[int, typer.Option(min=10)] = 2_000,
) -> None:
    """Compare Celery on our transport with the same Celery on Redis, and time the return of a dead worker's task."""
    from benchmarks.celery_transport import CeleryOptions, compare_celery
    from quorate.base.runtime import run

    run(compare_celery(typer.echo, CeleryOptions(only, nodes, children, tasks, rounds)))


@app.command()
def backlog(tasks: Annotated[int, typer.Option(min=1)] = 1_000_000) -> None:
    """Measure the memory and the disk that waiting tasks of Celery need, and the time to purge them."""
    from benchmarks.celery_backlog import measure_backlog
    from quorate.base.runtime import run

    run(measure_backlog(typer.echo, task_count=tasks))


@app.command()
def races(
    peers: Annotated[Path | None, typer.Option(help="A Python with Django, frontrun, sqlglot and psycopg2.")] = None,
) -> None:
    """Compare the race finder with frontrun on PostgreSQL: bugs found, false alarms and orders per second."""
    from benchmarks.races import compare_races
    from quorate.base.runtime import run

    run(compare_races(peers and peers.absolute(), typer.echo))


@app.command()
def queues(
    rounds: int = 5,
    celery: Annotated[Path | None, typer.Option(help="A Python with celery[redis], to compare with Celery.")] = None,
    delayed: Annotated[int, typer.Option(help="Instead measure memory and restart with this many delayed jobs.")] = 0,
    *,
    ranges: Annotated[
        bool, typer.Option(help="Instead compare commits in ranges and in the default keyspace.")
    ] = False,
) -> None:
    """Benchmark durable jobs, compared with PostgreSQL's SKIP LOCKED and Celery on Redis."""
    from benchmarks.joint_commits import compare_keyspaces
    from benchmarks.queues import compare_queues, measure_delayed
    from quorate.base.runtime import run

    if ranges:
        work = compare_keyspaces(rounds)
    else:
        work = measure_delayed(delayed) if delayed else compare_queues(rounds, celery)
    typer.echo("\n".join(run(work) or []))


@app.command()
def cache(rounds: int = 5, seconds: float = 0.3) -> None:
    """Compare Django's cache, with and without copies in the process, with Django's RedisCache."""
    from benchmarks.cache import compare_caches
    from quorate.base.runtime import run

    run(compare_caches(typer.echo, round_count=rounds, span_s=seconds))


@app.command()
def locks(rounds: int = 5, seconds: float = 1.0) -> None:
    """Benchmark uncontended locks with 64 clients, compared with plain writes, Redlock and etcd."""
    from benchmarks.locks import compare_locks
    from quorate.base.runtime import run

    typer.echo("\n".join(run(compare_locks(rounds, seconds)) or []))


@app.command()
def workflows(rounds: int = 5, seconds: float = 2.0) -> None:
    """Benchmark workflows of ten steps with 64 clients, compared with one plain write per step."""
    from benchmarks.workflows import compare_workflows
    from quorate.base.runtime import run

    typer.echo(run(compare_workflows(rounds, seconds)))


@app.command()
def targets(
    names: Annotated[list[str] | None, typer.Argument(help="Such as sync, jobs or etcd-port; none: all.")] = None,
    rounds: Annotated[int, typer.Option(min=1)] = 7,
    dbos: Annotated[Path | None, typer.Option(help="A Python with dbos, to compare workflows with DBOS.")] = None,
    *,
    bare: Annotated[bool, typer.Option(help="Measure the least replicated store in Python, as a bound.")] = False,
) -> None:
    """Compare Quorate with every installed peer, and print one table with the targets."""
    from benchmarks.targets import comparisons, measure_targets, port_comparisons
    from quorate.base.runtime import run

    known = port_comparisons(rounds, is_bare=True) if bare else comparisons(rounds, dbos)
    if unknown := [name for name in names or () if name not in known]:
        raise typer.BadParameter(f"unknown comparison {unknown[0]!r} (known: {', '.join(known)})")

    async def print_table() -> None:
        async for line in measure_targets({name: known[name] for name in names or known}):
            typer.echo(line)

    run(print_table())


@app.command()
def long_runs(steps: int = 100_000, children: int = 10_000) -> None:
    """Measure how the cost of a run, its replay and its deletion grows with its steps and children."""
    from benchmarks.workflows import compare_long_runs
    from quorate.base.runtime import run

    run(compare_long_runs(steps, children, typer.echo))


@app.command()
def agent(rounds: int = 3) -> None:
    """Measure how the cost of a step grows with the conversation that an agent passes to it."""
    from benchmarks.workflows import compare_turns
    from quorate.base.runtime import run

    run(compare_turns(rounds, typer.echo))


@app.command()
def contention(rounds: int = 5, runs: Annotated[int, typer.Option(min=10)] = 1000) -> None:
    """Measure how the time of runs that all change one key grows with their number, on three nodes."""
    from benchmarks.workflows import compare_contention
    from quorate.base.runtime import run

    typer.echo(run(compare_contention(rounds, runs)))


@app.command()
def protocols(
    designs: Annotated[list[str] | None, typer.Argument(help="Such as primary-backup:mode=async; none: all.")] = None,
    clients: int = 256,
    rounds: int = 3,
    seconds: float = 1.0,
) -> None:
    """Benchmark durable writes of ordered protocols against Raft, and reads of CRAQ against a plain chain."""
    from benchmarks.protocols import compare_protocols
    from quorate.base.runtime import run
    from quorate.protocols.ordering import DESIGNS

    typer.echo("\n".join(run(compare_protocols(designs or list(DESIGNS), clients, rounds, seconds)) or []))


@app.command()
def dns(rounds: int = 5, seconds: float = 1.0) -> None:
    """Benchmark the DNS port of one node with dnsperf, compared with one thread of Unbound."""
    from benchmarks.dns import compare_dns

    typer.echo("\n".join(compare_dns(rounds, seconds)))


@app.command()
def etcd(rounds: int = 5, seconds: float = 0.8) -> None:
    """Benchmark the etcd port of three nodes over gRPC, compared with three members of etcd."""
    from benchmarks.etcd import compare_etcd
    from quorate.base.runtime import run

    typer.echo("\n".join(run(compare_etcd(rounds, seconds)) or []))


@app.command()
def transfers(
    rounds: int = 5, seconds: float = 1.0, against: Literal["postgres", "galera", "etcd", "default"] = "postgres"
) -> None:
    """Benchmark transactions in ranges, or single keys against the default keyspace. Galera needs asyncmy."""
    from benchmarks.transfers import compare_transfers
    from quorate.base.runtime import run

    typer.echo("\n".join(run(compare_transfers(rounds, seconds, against)) or []))


@app.command()
def ranges(topic: Literal["reshaping", "sql", "compression"], rounds: int = 5, rows: int = 10_000) -> None:
    """Benchmark writes during splits and moves, SQL against plain SQLite, or compression between nodes."""
    from benchmarks.ranges import compare_compression, compare_sql, measure_reshaping
    from quorate.base.runtime import run

    if topic == "sql":
        typer.echo("\n".join(compare_sql(rounds, rows)))
    else:
        typer.echo("\n".join(run(measure_reshaping() if topic == "reshaping" else compare_compression(rounds)) or []))


@app.command()
def scaling(
    nodes: Annotated[list[int] | None, typer.Argument(min=3, max=64, help="Cluster sizes; none: 3 6 12.")] = None,
    share: Annotated[float, typer.Option(min=0.01, max=1, help="Share of one processor for each node.")] = 0.1,
    seconds: Annotated[float, typer.Option(min=1, help="Measured time for each size and workload.")] = 10,
    *,
    cgroups: Annotated[bool, typer.Option(help="Use control groups if possible; otherwise signals.")] = True,
) -> None:
    """Measure transfers in ranges on real nodes with equal processor shares, beside the simulated curve. Linux."""
    import os

    from benchmarks.scaling import measure_cluster, scaling_table
    from quorate.base.runtime import run
    from quorate.lab.compare.scaling import WORKLOADS, measure_packet_ns, measure_scaling

    sizes, real = sorted(set(nodes or (3, 6, 12))), []
    if sizes[-1] * share > 0.7 * (core_count := len(os.sched_getaffinity(0))):
        raise typer.BadParameter(
            f"{sizes[-1]} nodes with {share:g} each leave the clients too little of {core_count} cores"
        )
    simulated = list(measure_scaling(sizes, measure_packet_ns()))
    for size in sizes:
        real += run(measure_cluster(size, share, seconds, may_use_cgroups=cgroups, log=typer.echo)) or []
    Console().print(*(scaling_table(real, simulated, workload) for workload in WORKLOADS))
    typer.echo(f"Each node has {share:.0%} of a core. If the nodes are not busy, something else sets the pace.")


@app.command()
def sql(
    rounds: int = 5,
    seconds: float = 0.4,
    megabytes: Annotated[int, typer.Option(min=0, help="Also write this much in one transaction, such as 1024.")] = 0,
) -> None:
    """Benchmark SQL databases on three nodes, compared with single keys, PostgreSQL and sqlite3."""
    from benchmarks.sql import compare_sql
    from quorate.base.runtime import run

    run(compare_sql(rounds, seconds, megabytes, typer.echo))


@app.command()
def writers(
    cases: Annotated[
        list[str] | None, typer.Argument(help=f"WORKLOAD:WRITERS[:PAUSE_MS]; none: {' '.join(WRITER_CASES)}.")
    ] = None,
    *,
    nodes: Annotated[int, typer.Option(min=1, help="With 3, PostgreSQL waits for one of two standbys.")] = 1,
    rows: Annotated[int, typer.Option(min=1)] = 100_000,
    rounds: Annotated[int, typer.Option(min=1)] = 3,
    seconds: Annotated[float, typer.Option(min=0.01)] = 2.0,
    exclusive: Annotated[bool, typer.Option(help="Open without isolation=, and use BEGIN IMMEDIATE.")] = False,
    django: Annotated[bool, typer.Option(help="Run accounts through the ORM, with decimals and search.")] = False,
    cache: Annotated[int | None, typer.Option(min=1, help="Use typed tables, and an identity with this CACHE.")] = None,
) -> None:
    """Benchmark processes that write one SQL database, compared with PostgreSQL."""
    from benchmarks.writers import WORKLOADS, Case, compare_writers
    from quorate.base.runtime import run

    parsed = []
    for text in cases or WRITER_CASES:
        if not (match := re.fullmatch(rf"({'|'.join(WORKLOADS)}):([1-9]\d?)(?::(\d+))?", text)):
            raise typer.BadParameter(f"a case must be like accounts:8:20 or pgbench:64, got {text!r}")
        parsed.append(Case(match[1], int(match[2]), int(match[3] or 0)))
    if django and (exclusive or (cases and any(one.workload != "accounts" for one in parsed))):
        raise typer.BadParameter("--django has only the workload accounts, without --exclusive")
    if cache and (django or exclusive):
        raise typer.BadParameter("--cache cannot be combined with --django or --exclusive")
    parsed = [one for one in parsed if not django or one.workload == "accounts"]
    sizes = {"node_count": nodes, "row_count": rows, "round_count": rounds}
    run(
        compare_writers(
            parsed, typer.echo, is_exclusive=exclusive, is_django=django, cache_count=cache, span_s=seconds, **sizes
        )
    )


@app.command()
def second_year(
    *,
    lines: Annotated[int, typer.Option(min=7_500, help="Order lines; a third as many orders.")] = 300_000,
    only: Annotated[str, typer.Option(help="A regular expression for the group and name of operations.")] = "",
    beside: Annotated[
        Literal["nothing", "writer", "site"],
        typer.Option(help="writer: ten commits a second. site: print how long requests wait for large writes."),
    ] = "nothing",
    keep: Annotated[Path | None, typer.Option(help="A folder that keeps the loaded data for later runs.")] = None,
    port: Annotated[int, typer.Option(help="Quorate's port on 127.0.0.1. PostgreSQL's is 20 higher.")] = 22000,
    url_options: Annotated[str, typer.Option(help="Such as ?cache_bytes=16000000.")] = "",
    patience: Annotated[float, typer.Option(min=1, help="Seconds after which an operation fails.")] = 600,
) -> None:
    """Compare the cost and the answers of 41 operations of a Django shop with PostgreSQL's. Linux."""
    from benchmarks.second_year.web import set_up_django

    set_up_django({}, lines)
    from benchmarks.second_year.comparison import Options, chosen, compare

    if not chosen(only):
        raise typer.BadParameter(f"no operation matches {only!r} (known: {', '.join(chosen(''))})")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    if not compare(Options(only, beside, keep, port, url_options, patience), typer.echo):
        raise typer.Exit(1)


@app.command()
def shop_soak(
    output: Annotated[Path, typer.Argument(help="A new directory for the samples, the books and the logs.")],
    minutes: Annotated[float, typer.Option(min=1)] = 120,
    rate: Annotated[float, typer.Option(min=0.5, help="Orders per second, at most.")] = 2,
) -> None:
    """Run the demo's shop with Celery on three machines with faults; judge its books, requests, growth and restore."""
    if sys.platform != "linux" or os.geteuid() != 0:
        raise typer.BadParameter("the soak needs Linux and root, for network namespaces and loop devices")
    if not Path(__file__).parents[1].joinpath("tests", "contract").is_dir():
        raise typer.BadParameter("the soak uses the machines of the tests, so run it in a checkout of Quorate")
    from benchmarks.shop_soak.run import soak

    if output.exists():
        raise typer.BadParameter(f"{output} exists; choose a new directory")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    if not soak(output.resolve(), typer.echo, length_s=60 * minutes, orders_per_s=rate):
        raise typer.Exit(1)


@app.command()
def growth(
    keys: Annotated[list[int] | None, typer.Argument(min=1, help="Numbers of keys; none: 100000 1000000.")] = None,
    elements: Annotated[int, typer.Option(min=0, help="Size of the large collections; 0: none.")] = 1_000_000,
) -> None:
    """Measure how time, memory and disk space grow with the data, and how long other clients wait meanwhile."""
    from benchmarks.growth import measure_growth
    from quorate.base.runtime import run

    run(measure_growth(keys or [100_000, 1_000_000], elements, typer.echo))
    if elements:
        collections(size=[max(1, elements // 100), elements])


@app.command()
def long_commands(
    cases: Annotated[list[str] | None, typer.Argument(help="Such as script, multi or unlink; none: all.")] = None,
    nodes: Annotated[int, typer.Option(min=1)] = 1,
) -> None:
    """Measure how long other clients wait beside a long command whose keys are not cached."""
    from benchmarks.long_commands import CASES, measure_long_commands
    from quorate.base.runtime import run

    if unknown := [name for name in cases or () if name not in CASES]:
        raise typer.BadParameter(f"unknown case {unknown[0]!r} (known: {', '.join(CASES)})")
    run(measure_long_commands(cases or list(CASES), nodes, typer.echo))


@app.command("import")
def import_(
    size: Annotated[
        int, typer.Option(min=1, help="Keys or elements in the small case; the large has ten times as many.")
    ] = 50_000,
    shape: Annotated[list[str] | None, typer.Option(help="keys, list, hash, zset or stream; none: all.")] = None,
    rounds: Annotated[int, typer.Option(min=1)] = 3,
    *,
    ranges: Annotated[bool, typer.Option(help="Import into a keyspace in ranges.")] = False,
) -> None:
    """Measure how the time and memory of `quorate import` grow with the data."""
    from benchmarks.imports import SHAPES, measure_imports

    if unknown := [one for one in shape or () if one not in SHAPES]:
        raise typer.BadParameter(f"unknown shape {unknown[0]!r} (known: {', '.join(SHAPES)})")
    for line in measure_imports(shape or list(SHAPES), size, in_ranges=ranges, round_count=rounds):
        typer.echo(line)


@app.command()
def parts(names: Annotated[list[str] | None, typer.Argument(help=f"{', '.join(PARTS)}; none: all.")] = None) -> None:
    """Benchmark clocks, replicated types, sketches, placements and replicas, compared with installed alternatives."""
    for name in names or PARTS:
        if name not in PARTS:
            raise typer.BadParameter(f"unknown part {name!r} (known: {', '.join(PARTS)})")
    for name in names or PARTS:
        typer.echo(f"{name}\n{to_text(importlib.import_module(f'benchmarks.{name}').run())}\n")


if __name__ == "__main__":
    try:
        app()
    except QuorateError as cause:
        sys.exit(f"{cause.code.lower()}: {cause}")

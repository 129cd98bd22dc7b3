"""Commands that check histories and explore state machines."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any, Literal

import typer

from quorate.cli.arguments import check_paths
from quorate.cli.console import Console
from quorate.cli.output import echo

placement = typer.Typer(help="Ways to place keys on nodes.", add_completion=False, no_args_is_help=True)

Keys = Literal["sequential", "linearizable"]
On = Annotated[
    str | None, typer.Option("--on", help="With --walks: run them on local:N, dask://HOST:PORT, ray://HOST:PORT …")
]
ResultsFile = Annotated[
    Path | None, typer.Option("--results", help="With --on: save results here, and resume from them.")
]
History = Annotated[Path | None, typer.Argument(help="A recorded history; see docs/lab/checking-histories.md.")]


def check(
    history: History = None,
    model: Annotated[
        str | None, typer.Option(help="kv, list-append, …; all: every consistency model; default: detected.")
    ] = None,
    budget: Annotated[int | None, typer.Option(help="Search steps before giving up.", min=1)] = None,
    notation: Annotated[
        str | None,
        typer.Option("--format", help="jsonl, edn, edn-keyed, etcd-log, maelstrom; default: detected."),
    ] = None,
    level: Annotated[str | None, typer.Option(help="Isolation level (strict-serializable).")] = None,
    anomalies: Annotated[str, typer.Option(help="Search for these instead of a level: G1,lost-update.")] = "",
    keys: Annotated[Keys | None, typer.Option(help="Assume sequential or linearizable keys.", metavar="ORDER")] = None,
    html: Annotated[Path | None, typer.Option(help="Write a page with the witness here.")] = None,
    show: Annotated[bool, typer.Option("--open", help="Open that page in a browser.")] = False,
    initial: Annotated[str | None, typer.Option(help="Initial value, as JSON.")] = None,
    total: Annotated[int | None, typer.Option(help="bank: sum of all accounts.")] = None,
    versions: Annotated[int | None, typer.Option(help="bounded-staleness: maximum versions behind.", min=0)] = None,
    age_ms: Annotated[float | None, typer.Option(help="bounded-staleness: maximum age in ms.", min=0)] = None,
    across_keys: Annotated[
        bool, typer.Option("--across-keys", help="Session guarantees: check across all keys, not each key alone.")
    ] = False,
    by_time: Annotated[
        bool, typer.Option("--by-time", help="Session guarantees: assume that versions are ordered by time.")
    ] = False,
    order: Annotated[
        Path | None,
        typer.Option(help="…-stated models: file with lines of \\[index, position] or \\[index, start, commit]."),
    ] = None,
    to: Annotated[str | None, typer.Option(help="Convert to jsonl, edn, edn-keyed or shiviz.")] = None,
    output: Annotated[Path | None, typer.Option(help="With --to: output file; default: standard output.")] = None,
    stream: Annotated[
        bool, typer.Option("--stream", help="Check linearizability of JSON lines in one pass with bounded memory.")
    ] = False,
    models: Annotated[bool, typer.Option("--models", help="List the models and exit.")] = False,
) -> None:
    """Check a recorded history. Exit status 0: valid, 1: invalid, 2: unknown, 3: error."""
    from quorate.kernel.errors import UsageError
    from quorate.lab import histories

    if models:
        return _list_models()
    if history is None:
        raise UsageError("no history given: pass a file, or --models to list the models")
    if (level or anomalies or keys) and stream:
        raise UsageError("--stream checks linearizability: omit --level, --anomalies and --keys")
    if to is not None:
        with _naming(history):
            return _convert(history, notation, to, output)
    page = html or (Path(f"{history.name}.html") if show else None)
    check_paths(page)
    with _naming(order):
        stated = None if order is None else histories.read_order(order)
    options = histories.JudgeOptions(
        initial=histories.read_value(initial), level=level or histories.LEVEL_DEFAULT, keys=keys, total=total,
        anomalies=tuple(filter(None, anomalies.split(","))), across_keys=across_keys, versions_by_time=by_time,
        version_count_max=versions, age_ns_max=None if age_ms is None else round(age_ms * 1e6),
        order=stated,
    )  # fmt: skip
    shown: dict[str, Any] = {"page": page, "console": Console()}
    with _naming(history):
        if stream:
            status = histories.judge_stream(history, model or "kv", budget, initial=options.initial, **shown)
        else:
            status = histories.judge_file(history, model, budget, notation=notation, options=options, **shown)
    if page is not None:
        echo(f"page: {page}")
        if show:
            typer.launch(page.absolute().as_uri())
    raise typer.Exit(status)


@contextmanager
def _naming(path: Path | None) -> Iterator[None]:
    """Add the file to errors that do not name it."""
    from quorate.check import BadHistory

    try:
        yield
    except BadHistory as cause:
        if path is not None and str(path) not in str(cause).partition(": ")[0]:
            cause.args = (f"{path}: {cause}",)
        raise


def _list_models() -> None:
    from rich.table import Table

    from quorate.lab.histories import JUDGES

    table = Table("model", "checks", box=None, pad_edge=False)
    for name, judge in JUDGES.items():
        table.add_row(name, judge.asks)
    table.add_row("all", "every consistency model that applies to the history")
    Console().print(table)


def _convert(history: Path, notation: str | None, to: str, output: Path | None) -> None:
    from quorate.lab.histories import read_history, write_history

    lines = write_history(read_history(history, notation), to)
    if output is None:
        for line in lines:
            echo(line)
        return
    with output.open("w", encoding="utf-8") as file:
        file.writelines(f"{line}\n" for line in lines)


def explore(
    name: Annotated[str | None, typer.Argument(help="The system to explore; omit to list them.")] = None,
    nodes: Annotated[int | None, typer.Option(help="Nodes, or resource managers.", min=1, max=9)] = None,
    campaigns: Annotated[int | None, typer.Option(help="Timeouts per node.", min=0)] = None,
    proposals: Annotated[int | None, typer.Option(help="raft: commands proposed.", min=0)] = None,
    quiet: Annotated[str | None, typer.Option(help="Nodes without timeouts: 1,2.")] = None,
    losses: Annotated[int | None, typer.Option(help="Maximum lost messages.", min=0)] = None,
    duplications: Annotated[int | None, typer.Option(help="Maximum duplicates.", min=0)] = None,
    crashes: Annotated[int | None, typer.Option(help="Maximum crashes.", min=0)] = None,
    liars: Annotated[int | None, typer.Option(help="Byzantine nodes.", min=0)] = None,
    lies: Annotated[str | None, typer.Option(help="Any of equivocation,silence,replay,forgery,garbage.")] = None,
    unordered: Annotated[bool, typer.Option("--unordered", help="Links may reorder messages.")] = False,
    slow_disk: Annotated[bool, typer.Option("--slow-disk", help="Delay when writes become durable.")] = False,
    bug: Annotated[str, typer.Option(help="raft: plant this known bug.")] = "",
    order: Annotated[
        Literal["breadth", "depth"], typer.Option(help="breadth finds the shortest counterexamples.")
    ] = "breadth",
    sleep_sets: Annotated[bool, typer.Option("--sleep-sets", help="depth only: skip equivalent orders.")] = False,
    symmetry: Annotated[bool, typer.Option("--symmetry", help="Ignore which node is which.")] = False,
    depth: Annotated[int | None, typer.Option(help="Maximum steps from the initial state.", min=1)] = None,
    states: Annotated[int, typer.Option(help="Stop after this many states; 0: no limit.", min=0)] = 0,
    workers: Annotated[int, typer.Option("--workers", "-j", help="Worker processes; 0: one per core.", min=0)] = 1,
    walks: Annotated[int, typer.Option(help="Random walks instead of a full search.", min=0)] = 0,
    pct: Annotated[
        int, typer.Option(help="With --walks: schedule by priority (PCT), for bugs of this depth.", min=0)
    ] = 0,
    guided: Annotated[bool, typer.Option("--guided", help="With --walks: guide by coverage.")] = False,
    steps: Annotated[int, typer.Option(help="With --walks: maximum steps per walk.", min=1)] = 200,
    seed: Annotated[int, typer.Option(help="With --walks: random seed.")] = 1,
    on: On = None,
    results: ResultsFile = None,
    checkpoint: Annotated[
        Path | None,
        typer.Option(
            "--checkpoint", "--resume", help="Save progress here and resume from it. Load only files you trust."
        ),
    ] = None,
    checkpoint_seconds: Annotated[float, typer.Option(help="Save interval.", min=0)] = 20.0,
    html: Annotated[Path | None, typer.Option(help="Write a diagram of the counterexample here.")] = None,
    transcript: Annotated[Path | None, typer.Option(help="Write the counterexample here.")] = None,
    replay: Annotated[Path | None, typer.Option(help="Replay a transcript.")] = None,
    simulate: Annotated[bool, typer.Option("--simulate", help="Run the counterexample in the simulator.")] = False,
) -> None:
    """Explore every state of a bounded system. Exit status 0: properties hold, 1: violated, 2: unknown, 3: error."""
    from quorate.kernel.errors import UsageError
    from quorate.lab.explore import ExploreOptions, list_systems, replay_transcript, run_exploration

    check_paths(html, transcript)
    console = Console()
    if replay is not None:
        raise typer.Exit(replay_transcript(replay, console, is_simulated=simulate))
    if name is None:
        list_systems(console)
        return
    try:
        quiet_nodes = None if quiet is None else tuple(int(node) for node in quiet.split(",") if node)
    except ValueError as cause:
        raise UsageError(f"--quiet must be node numbers separated by commas, got {quiet!r}") from cause
    options = ExploreOptions(
        name=name, node_count=nodes, campaign_count=campaigns, proposal_count=proposals, quiet=quiet_nodes,
        lose_count=losses, repeat_count=duplications, crash_count=crashes, is_unordered=unordered,
        liar_count=liars, lies=lies,
        is_disk_slow=slow_disk, bug=bug, order=order, sleep_sets=sleep_sets, is_symmetric=symmetry, depth_max=depth,
        state_count_max=states, worker_count=workers or os.cpu_count() or 1, walk_count=walks, pct_depth=pct,
        is_guided=guided, step_count_max=steps, seed=seed, checkpoint=checkpoint,
        checkpoint_seconds=checkpoint_seconds, html=html, transcript=transcript, is_simulated=simulate,
    )  # fmt: skip
    raise typer.Exit(run_exploration(options, console, on=on, results=results))


@placement.callback()
def _placement() -> None:
    """Ways to place keys on nodes."""


@placement.command()
def compare(
    nodes: Annotated[int, typer.Option(help="Number of nodes.", min=2)] = 100,
    replicas: Annotated[int, typer.Option(help="Copies of each key.", min=1)] = 3,
    keys: Annotated[int, typer.Option(help="Number of keys.", min=1000)] = 100_000,
    seed: Annotated[int, typer.Option(help="Random seed.")] = 1,
    svg: Annotated[Path | None, typer.Option(help="Write a chart of the comparison here.")] = None,
) -> None:
    """Compare placement algorithms: balance, moved keys, memory, loss, repair, speed. Needs NumPy."""
    from quorate.lab.compare import compare_placements, placement_svg, placement_table

    check_paths(svg)
    rows = compare_placements(node_count=nodes, replica_count=replicas, key_count=keys, seed=seed)
    echo(placement_table(rows))
    if svg is not None:
        svg.write_text(placement_svg(rows), "utf-8")

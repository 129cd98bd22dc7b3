"""Commands that use Maelstrom's protocol."""

from pathlib import Path
from typing import Annotated, Literal

import typer

from quorate.cli.console import Console


def node(
    workload: Annotated[str, typer.Option(help="lin-kv, echo, unique-ids, broadcast, g-set, …")],
    design: Annotated[str, typer.Option(help="raft, or crdt (always available, eventually consistent).")] = "raft",
    data: Annotated[
        Path | None,
        typer.Option(envvar="NODE_DATA", help="Data directory; without it, data is lost at exit."),
    ] = None,
    election_timeout_ms: Annotated[float, typer.Option(help="See RaftConfig.")] = 500,
    heartbeat_ms: Annotated[float, typer.Option(help="See RaftConfig.")] = 100,
) -> None:
    """Run a Maelstrom node: JSON lines on standard input and output."""
    from quorate.lab.maelstrom import serve

    serve(workload, design=design, data=data, election_timeout_ms=election_timeout_ms, heartbeat_ms=heartbeat_ms)


def run(
    command: Annotated[
        list[str], typer.Argument(metavar="BINARY...", help="The node's command; put its options after --.")
    ],
    workload: Annotated[str, typer.Option(help="lin-kv, echo, txn-list-append, kafka, …")],
    nodes: Annotated[int, typer.Option(help="Number of nodes.", min=1, max=99)] = 3,
    clients: Annotated[int, typer.Option(help="Clients for each node.", min=1)] = 2,
    rate: Annotated[float, typer.Option(help="Maximum requests per second of all clients.", min=0.1)] = 100,
    seconds: Annotated[float, typer.Option(help="Length of the load in seconds.", min=0.1)] = 10,
    faults: Annotated[str, typer.Option(help="partition, kill, pause, with commas.")] = "",
    fault_interval: Annotated[float, typer.Option(help="Seconds between faults.", min=0.1)] = 2,
    timeout_ms: Annotated[float, typer.Option(help="Client timeout in ms.", min=1)] = 1_000,
    recovery: Annotated[float, typer.Option(help="Seconds without faults before the final reads.", min=0)] = 3,
    latency_ms: Annotated[float, typer.Option(help="Mean latency between nodes in ms.", min=0)] = 0,
    latency_kind: Annotated[
        Literal["constant", "uniform", "exponential"],
        typer.Option(help="Distribution of the latency."),
    ] = "exponential",
    loss: Annotated[float, typer.Option(help="Probability that a message is lost.", min=0, max=0.99)] = 0,
    repeat: Annotated[float, typer.Option(help="Probability that a message between nodes is repeated.", min=0)] = 0,
    level: Annotated[str, typer.Option(help="Transactions: isolation level.")] = "strict-serializable",
    seed: Annotated[int, typer.Option(help="Random seed for requests, faults and the network.")] = 1,
    output: Annotated[Path, typer.Option(help="Directory for the history and the messages.")] = Path("maelstrom"),
) -> None:
    """Run Maelstrom nodes with faults and check the history. Exit status 0: valid, 1: invalid, 2: unknown."""
    from quorate.lab.histories import JudgeOptions
    from quorate.lab.maelstrom import Conditions, RunOptions, run_maelstrom

    options = RunOptions(
        command=tuple(command),
        workload=workload,
        node_count=nodes,
        client_count=clients,
        rate_per_second=rate,
        seconds=seconds,
        faults=tuple(fault for fault in faults.split(",") if fault),
        fault_interval_s=fault_interval,
        timeout_ms=timeout_ms,
        recovery_s=recovery,
        conditions=Conditions(latency_ms=latency_ms, latency_kind=latency_kind, lose_chance=loss, repeat_chance=repeat),
        judging=JudgeOptions(level=level),
        seed=seed,
        output=output,
    )
    raise typer.Exit(run_maelstrom(options, Console()).exit_status)

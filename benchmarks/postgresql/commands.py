"""The commands of `python -m benchmarks` for the PostgreSQL that the nodes run."""

import signal
from typing import Annotated, Literal

import typer

from quorate.cli.output import echo

app = typer.Typer()


@app.command()
def postgresql(
    only: Annotated[Literal["pauses", "rates"] | None, typer.Argument(help="One of the two tables.")] = None,
    failovers: Annotated[int, typer.Option(min=1, help="How often each fault happens.")] = 3,
    rounds: Annotated[int, typer.Option(min=1, help="How often each rate is measured.")] = 5,
    seconds: Annotated[int, typer.Option(min=1, help="Length of one measurement of a rate.")] = 3,
    scale: Annotated[int, typer.Option(min=1, help="That of pgbench: 100,000 accounts each.")] = 4,
) -> None:
    """Measure the PostgreSQL that three nodes run: its pauses at a failover, and its rates through the port."""
    import uvloop

    from benchmarks.postgresql.pauses import measure_pauses
    from benchmarks.postgresql.rates import measure_rates

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    if only != "rates":
        uvloop.run(measure_pauses(failovers, echo))
    if only != "pauses":
        measure_rates(echo, round_count=rounds, span_s=seconds, scale=scale)


@app.command()
def port(
    only: Annotated[str, typer.Argument(help="Only the kinds of work whose names have this text.")] = "",
    relays: Annotated[int, typer.Option(min=1, help="The relays of each port.")] = 4,
    rounds: Annotated[int, typer.Option(min=1, help="How often each time is measured.")] = 3,
    size: Annotated[float, typer.Option(min=0.1, help="A factor for the number of transactions.")] = 1.0,
) -> None:
    """Measure the processor time of the port of the nodes' PostgreSQL, and its processes' shares, beside PgBouncer."""
    from benchmarks.postgresql.port_cost import measure_port_cost

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    measure_port_cost(echo, only=only, relay_count=relays, round_count=rounds, size=size)


@app.command()
def backups(
    size_mb: Annotated[int, typer.Option(min=1, help="The size of the database.")] = 2_000,
    delay_ms: Annotated[int, typer.Option(min=0, help="The round trip to the bucket.")] = 50,
    *,
    peer: Annotated[bool, typer.Option(help="Also measure pgBackRest.")] = True,
) -> None:
    """Compare backups and restores of the nodes' PostgreSQL with those of pgBackRest, under writes, in MinIO."""
    from benchmarks.postgresql.backups import measure_backups

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    measure_backups(size_mb, echo, delay_ms=delay_ms, has_peer=peer)


@app.command()
def repairs(
    size_mb: Annotated[int, typer.Option(min=1, help="The size of the database.")] = 5_000,
    wal_mb_per_s: Annotated[float, typer.Option(min=0, help="The WAL that the application adds.")] = 5,
    slot_mb: Annotated[int, typer.Option(min=64, help="The WAL that the primary keeps for a standby.")] = 512,
) -> None:
    """Clone and rewind a copy of the nodes' PostgreSQL under writes, and check that each needs one attempt."""
    from benchmarks.postgresql.repairs import drill_repairs

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    if not drill_repairs(echo, size_mb=size_mb, wal_mb_per_s=wal_mb_per_s, slot_mb=slot_mb):
        raise typer.Exit(1)


@app.command()
def moves(
    size_mb: Annotated[int, typer.Option(min=1, help="The size of the database.")] = 2_000,
    tables: Annotated[int, typer.Option(min=1, help="The number of its tables, each with a sequence.")] = 200,
    rounds: Annotated[int, typer.Option(min=1, help="How often it is switched in and back.")] = 5,
) -> None:
    """Move a database into the nodes' PostgreSQL and back under writes, and measure the pauses."""
    from benchmarks.postgresql.moves import measure_moves

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    if not measure_moves(echo, size_mb=size_mb, table_count=tables, round_count=rounds):
        raise typer.Exit(1)


@app.command()
def move_costs(topic: Literal["wal", "lag"]) -> None:
    """Measure the WAL of a live import against that of a plain one, or the lag of the way back."""
    from benchmarks.postgresql.moves import measure_lag, measure_wal

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    (measure_wal if topic == "wal" else measure_lag)(echo)

"""Commands that move data as an application grows: a store into a cluster, and keys into ranges."""

import asyncio
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from quorate.cli.access import KNOCK_TIMEOUT_S, Access, for_admin
from quorate.cli.output import echo
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.client import MoveStatus

app = typer.Typer(help="Move an embedded store into a cluster, or keys into ranges.", no_args_is_help=True)

_REPORT_INTERVAL_S: Final = 2.0


@app.command()
def store(
    source: Annotated[Path, typer.Argument(help="The directory of an embedded store. It is not changed.")],
    directory: Annotated[Path, typer.Option("--dir", help="Write all nodes to this new directory.")],
    nodes: Annotated[int | None, typer.Option(help="The number of nodes; default: 3.", min=1, max=9)] = None,
    keyspaces: Annotated[
        Path | None, typer.Option(help="TOML file with the keyspaces of the cluster; default: those of the store.")
    ] = None,
    config: Annotated[
        list[Path] | None, typer.Option(help="TOML file of a new node; repeat for each. Default: write files to --dir.")
    ] = None,
    port: Annotated[int, typer.Option(help="Without --config: the first Redis port.", min=1, max=65_000)] = 6380,
) -> None:
    """Create a cluster with all data of an embedded store: keyspaces, SQL databases, jobs and waiting runs."""
    from quorate.node.backups.moving import move_store, read_keyspaces
    from quorate.node.process.config_file import load_config

    if config and (nodes or keyspaces):
        raise UsageError("the files in --config decide the nodes and keyspaces; remove --nodes and --keyspaces")
    configs, count = [load_config(path) for path in config or ()], nodes or 3
    declared = read_keyspaces(keyspaces) if keyspaces else None
    asyncio.run(
        move_store(source, directory, echo, node_count=count, first_port=port, keyspaces=declared, configs=configs)
    )
    for one in configs:
        echo(f"copy {directory / f'node-{one.node}'} to {one.data} on the machine of node {one.node}")
    if not configs:
        echo("warning: these files are for loopback and set no client password; for production, use --config")
        echo(f"start the cluster: quorate up --nodes {count} --dir {directory}")
    echo(f"{source} is unchanged; from now on, writes to it do not reach the cluster")


@app.command()
@for_admin
def keys(
    access: Access,
    keyspace: Annotated[str, typer.Argument(help="The name of a keyspace in ranges with move_in = true.")],
    cancel: Annotated[bool, typer.Option("--cancel", help="Stop the move, and delete the copy.")] = False,
    force: Annotated[bool, typer.Option("--force", help="Ignore past uses of commands that ranges refuse.")] = False,
) -> None:
    """Move a prefix or SQL database into ranges while clients use it (exit status 1: some keys cannot move)."""
    from quorate.client import move_keys

    last_state, last_s = "", 0.0

    def report(status: "MoveStatus") -> None:
        nonlocal last_state, last_s
        if status.state != last_state or time.monotonic() > last_s + _REPORT_INTERVAL_S:
            last_state, last_s = status.state, time.monotonic()
            echo(str(status))

    access.ask(b"STATUS", timeout=KNOCK_TIMEOUT_S)
    status = access.run(lambda db: move_keys(db, keyspace, cancel=cancel, force=force, report=report))
    for key, reason in status.problems:
        echo(f"cannot move {repr(key)[1:]}: {reason}", err=True)
    if status.state == "done":
        if status.compared_count:
            echo(f"{status}; writers waited for at most {status.paused_ms:,} ms")
        echo(f"keyspace {keyspace} has the keys now; they were equal to their source at the switch")
    elif status.state == "failed":
        echo("no key has moved. Remove these causes, and run the command again", err=True)
    else:
        echo("the move is cancelled, and all keys are in the default keyspace")
    raise typer.Exit(0 if status.state == ("cancelled" if cancel else "done") else 1)

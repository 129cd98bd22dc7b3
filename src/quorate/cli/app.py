"""The command tree, and the conversion of errors to exit statuses."""

import sys
from collections.abc import Callable
from typing import Annotated

import typer
from rich.console import Console
from rich.markup import escape

from quorate import __version__
from quorate.cli import (
    audit,
    backup,
    check,
    cluster,
    compare,
    data,
    discovery,
    incident,
    keyspaces,
    laboratory,
    maelstrom,
    prove,
    queues,
    simulation,
    sql,
    tour,
    trust,
    workflows,
)
from quorate.kernel.errors import QuorateError

app = typer.Typer(
    name="quorate",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
)

_COMMANDS: dict[str, Callable[..., None]] = {
    "tour": tour.tour,
    "up": cluster.up,
    "serve": cluster.serve,
    "status": cluster.status,
    "incident": incident.incident,
    "transfer-leader": cluster.transfer_leader,
    "queues": queues.queues,
    "repair": keyspaces.repair,
    "services": discovery.services,
    "register": discovery.register,
    "gateway": discovery.gateway,
    "sidecar": discovery.sidecar,
    "ranges": keyspaces.ranges,
    "sql": sql.sql,
    "trial": laboratory.trial,
    "league": laboratory.league,
    "show": laboratory.show,
    "bench": laboratory.bench,
    "check": check.check,
    "explore": check.explore,
    "maelstrom-node": maelstrom.node,
    "maelstrom-run": maelstrom.run,
    "doctor": data.doctor,
    "certs": data.certs,
    "prove": prove.prove,
    "sim": simulation.sim,
}
_GROUPS = {
    "members": cluster.members,
    "keyspaces": keyspaces.keyspaces,
    "workflows": workflows.app,
    "placement": check.placement,
    "snapshot": data.snapshot,
    "audit": audit.app,
    "keys": audit.keys,
    "backup": backup.app,
    "museum": simulation.museum,
    "trust": trust.app,
    "compare": compare.app,
}
for name, command in _COMMANDS.items():
    app.command(name, cls=check.Judging if command in (check.check, check.explore, prove.prove) else None)(command)
for name, group in _GROUPS.items():
    app.add_typer(group, name=name)


def _print_version(is_wanted: bool) -> None:
    if is_wanted:
        typer.echo(f"quorate {__version__}")
        raise typer.Exit


@app.callback()
def options(
    version: Annotated[
        bool, typer.Option("--version", help="Print the version and exit.", is_eager=True, callback=_print_version)
    ] = False,
) -> None:
    """Run, test and verify distributed systems."""


def main() -> None:
    """Run the command line. On an error, print one sentence and exit with status 1 (2: may have happened)."""
    console = Console(stderr=True)
    try:
        app()
    except QuorateError as cause:
        console.print(f"[bold red]{cause.code.lower()}[/]: {escape(str(cause))}", highlight=False, soft_wrap=True)
        sys.exit(cause.exit_status)
    except OSError as cause:
        console.print(f"[bold red]error[/]: {escape(str(cause))}", highlight=False, soft_wrap=True)
        sys.exit(1)

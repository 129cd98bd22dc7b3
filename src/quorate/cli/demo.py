"""The command that shows the product."""

import shlex
import shutil
import sys
from pathlib import Path
from typing import Annotated

import typer

from quorate.cli.console import Console
from quorate.cli.output import echo


def demo(
    bug: Annotated[bool, typer.Option("--bug", help="Plant a bug: the shop reads its stock without a lock.")] = False,
    serve: Annotated[bool, typer.Option("--serve", help="Only run the shop of the last demo, until Ctrl-C.")] = False,
    output: Annotated[Path, typer.Option(help="Directory for the report, the data and the logs.")] = Path("demo"),
    postgresql: Annotated[
        bool, typer.Option("--postgresql", help="Keep the rows in a private PostgreSQL, and kill that too.")
    ] = False,
    run_postgresql: Annotated[
        bool,
        typer.Option("--run-postgresql", help="Keep the rows in a PostgreSQL that the nodes run, and fail it over."),
    ] = False,
) -> None:
    """Run a Django shop through faults, and check its books.

    Exit status 0: valid; 1: invalid; 2: unknown.
    """
    from quorate.kernel.errors import Unreachable, UsageError
    from quorate.lab.demo.rows import Rows
    from quorate.lab.demo.run import run_demo, serve_demo

    if postgresql and run_postgresql:
        raise UsageError("--postgresql and --run-postgresql name different places for the rows; give one of them")
    rows = Rows.EMBEDDED
    if postgresql:
        rows = Rows.PRIVATE_POSTGRESQL
    elif run_postgresql:
        rows = Rows.CLUSTER_POSTGRESQL
    if serve:
        serve_demo(output, Console(), has_bug=bug, rows=rows)
        return
    try:
        status = run_demo(output, Console(), has_bug=bug, rows=rows)
    except Unreachable as cause:
        echo(f"unknown: {cause}", err=True)
        raise typer.Exit(2) from cause
    program = [sys.executable, "-m", "quorate"] if sys.argv[0].endswith(".py") else sys.argv[:1]
    program = ["quorate"] if program == [shutil.which("quorate")] else program
    again = shlex.join([*program, "demo", *(() if output == Path("demo") else ("--output", str(output)))])
    if rows is not Rows.EMBEDDED:
        again += f" {rows.value}"
    echo(f"\nTo keep this shop running, and open it and the console:\n  {again} --serve")
    if bug:
        echo("The planted bug is a missing select_for_update() in quorate/lab/demo/shop/views.py.")
    else:
        echo(f"To plant a bug in the shop, and see the verdict change:\n  {again} --bug")
    raise typer.Exit(status)

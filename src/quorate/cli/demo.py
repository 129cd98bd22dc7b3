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
) -> None:
    """Run a Django shop through five faults, and check its books.

    Exit status 0: valid; 1: invalid; 2: unknown.
    """
    from quorate.kernel.errors import Unreachable
    from quorate.lab.demo.run import run_demo, serve_demo

    if serve:
        serve_demo(output, Console(), has_bug=bug, on_postgresql=postgresql)
        return
    try:
        status = run_demo(output, Console(), has_bug=bug, on_postgresql=postgresql)
    except Unreachable as cause:
        echo(f"unknown: {cause}", err=True)
        raise typer.Exit(2) from cause
    program = [sys.executable, "-m", "quorate"] if sys.argv[0].endswith(".py") else sys.argv[:1]
    program = ["quorate"] if program == [shutil.which("quorate")] else program
    again = shlex.join([*program, "demo", *(() if output == Path("demo") else ("--output", str(output)))])
    if postgresql:
        again += " --postgresql"
    echo(f"\nTo keep this shop running, and open it and the console:\n  {again} --serve")
    if bug:
        echo("The planted bug is a missing select_for_update() in quorate/lab/demo/shop/views.py.")
    else:
        echo(f"To plant a bug in the shop, and see the verdict change:\n  {again} --bug")
    raise typer.Exit(status)

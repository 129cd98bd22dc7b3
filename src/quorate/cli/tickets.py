"""The command that shows or adopts the tickets of an application that uses SQLAlchemy."""

from typing import Annotated

import typer

from quorate.cli.output import echo


def tickets(
    target: Annotated[str, typer.Argument(metavar="MODULE", help="The module that calls use_tickets.")],
    adopt: Annotated[
        bool, typer.Option("--adopt", help="Bind the databases to this cluster. Their open tickets run.")
    ] = False,
    run_refused: Annotated[
        bool, typer.Option("--run-refused", help="Run the tickets that other deployments have written.")
    ] = False,
    discard: Annotated[bool, typer.Option("--discard", help="End the starts and signals that have failed.")] = False,
) -> None:
    """Show the tickets in the PostgreSQL of an application. With Django, use `manage.py quorate_tickets`."""
    import importlib
    import os
    import sys

    from quorate.kernel.errors import UsageError
    from quorate.services import tickets as core

    sys.path.insert(0, os.getcwd())
    try:
        importlib.import_module(target.partition(":")[0])
    except Exception as cause:
        advice = "; with Django, use `manage.py quorate_tickets`" if "django" in sys.modules else ""
        raise UsageError(f"{target!r} cannot be imported: {type(cause).__name__}: {cause}{advice}") from cause
    if not core.registry.sources:
        raise UsageError(f"{target!r} does not call use_tickets() when it is imported")
    for source in core.registry.sources:
        core.summarize(source, echo, adopts=adopt, runs_refused=run_refused, discards=discard)

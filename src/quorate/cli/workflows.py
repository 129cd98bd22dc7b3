"""Commands that inspect and control the runs of workflows. They do not need the workflows' code."""

import json
from typing import TYPE_CHECKING, Annotated, Any, cast

import typer
from rich.console import Console
from rich.table import Table

from quorate.cli.access import Access, for_clients
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.api import SyncDatabase

app = typer.Typer(help="List, inspect, signal, resume and cancel runs of workflows.", no_args_is_help=True)

Name = Annotated[str, typer.Argument(help="The name of the workflow.")]
RunId = Annotated[str, typer.Argument(help="The id of the run.")]
Status = Annotated[str | None, typer.Option(help="Only running, paused, succeeded, failed or cancelled runs.")]
_RESULT_LENGTH_MAX = 200


def _connect(access: Access) -> "SyncDatabase":
    from quorate.api import connect_sync

    return connect_sync(f"quorate://{access.at}", **access.login)


@app.command("list")
@for_clients
def list_runs(
    access: Access,
    workflow: Annotated[str | None, typer.Argument(help="Only runs of this workflow.")] = None,
    status: Status = None,
) -> None:
    """Print workflow, id, status and error of each run, separated by tabs."""
    with _connect(access) as db:
        for info in db.workflow_runs(workflow, status=cast("Any", status)):
            error = " ".join(str(info.error or "").split())
            typer.echo(f"{info.address.workflow}\t{info.address.id}\t{info.status}\t{error}".rstrip())


@app.command()
@for_clients
def show(workflow: Name, run_id: RunId, access: Access) -> None:
    """Print the status and the steps of a run."""
    with _connect(access) as db:
        run = db.workflow_run(workflow, run_id)
        info, steps = run.info(), run.steps()
    detail = bytes(info.result).decode() if info.status == "succeeded" else info.error
    typer.echo(f"{info.status}: {detail}" if detail else info.status)
    table = Table("path", "kind", "name", "status", "attempt", "result or error", box=None, pad_edge=False)
    for step in steps:
        result = "" if step.result is None else json.dumps(step.result)[:_RESULT_LENGTH_MAX]
        table.add_row(step.path, step.kind, step.name, step.status, str(step.attempt), str(step.error or result))
    Console(markup=False, emoji=False).print(table)


@app.command()
@for_clients
def export(workflow: Name, access: Access, status: Status = None) -> None:
    """Print the history of each run as one line of JSON, to replay it against new code."""
    with _connect(access) as db:
        for info in db.workflow_runs(workflow, status=cast("Any", status)):
            typer.echo(db.workflow_run(workflow, info.address.id).export())


@app.command()
@for_clients
def signal(
    workflow: Name,
    run_id: RunId,
    name: Annotated[str, typer.Argument(help="The name of the signal.")],
    access: Access,
    value: Annotated[str, typer.Argument(help="Its value as JSON.")] = "true",
) -> None:
    """Send a signal to a run."""
    try:
        parsed = json.loads(value)
    except ValueError:
        raise UsageError(f"""the value must be JSON, such as 7 or '"text"', got {value!r}""") from None
    with _connect(access) as db:
        db.workflow_run(workflow, run_id).signal(name, parsed)


@app.command()
@for_clients
def resume(
    workflow: Name,
    run_id: RunId,
    access: Access,
    skip: Annotated[bool, typer.Option("--skip", help="Do not repeat the undo step that failed.")] = False,
) -> None:
    """Continue a paused run."""
    with _connect(access) as db:
        db.workflow_run(workflow, run_id).resume(skip=skip)


@app.command()
@for_clients
def cancel(
    workflow: Name,
    run_id: RunId,
    access: Access,
    undo: Annotated[bool, typer.Option(help="--no-undo ends a paused run without running any code.")] = True,
) -> None:
    """Stop a run and undo its steps."""
    with _connect(access) as db:
        db.workflow_run(workflow, run_id).cancel(undo=undo)

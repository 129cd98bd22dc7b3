"""Commands that inspect and control the runs of workflows. They do not need the workflows' code."""

import json
from collections import Counter
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Any, cast

import typer
from rich.table import Table

from quorate.cli.access import Access, for_clients, listing
from quorate.cli.console import Console
from quorate.cli.output import echo
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.api import SyncDatabase

app = typer.Typer(help="List, inspect, signal, resume, restart and cancel runs of workflows.", no_args_is_help=True)

Name = Annotated[str, typer.Argument(help="The name of the workflow.")]
RunId = Annotated[str, typer.Argument(help="The id of the run.")]
Status = Annotated[str | None, typer.Option(help="Only running, paused, succeeded, failed or cancelled runs.")]
Moment = Annotated[str | None, typer.Option(help="By start: a time such as 2026-05-01T12:00, or a span ago, as in 2h.")]
_RESULT_LENGTH_MAX = 200


def _to_moment(text: str | None) -> datetime | str | None:
    try:
        return None if text is None else datetime.fromisoformat(text).astimezone()
    except ValueError:
        return text


def _time(seconds: float | None) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}Z" if seconds else ""


def _span(started_at: float | None, ended_at: float | None) -> str:
    return f"{ended_at - started_at:.3f}" if started_at and ended_at else ""


def _waits(db: "SyncDatabase", workflow: str, run_id: str) -> str:
    """Return the open operations of a run with their last errors, and the workers that it lacks."""
    run, counts = db.workflow_run(workflow, run_id), Counter[str]()
    for step in run.steps():
        if step.status in {"started", "delayed", "retried"} and step.kind != "branch":  # it waits for the others
            errors = [attempt.error for attempt in step.attempts if attempt.error]
            counts[f"retrying {step.name}: {errors[-1]}" if errors else f"{step.kind} {step.name}".strip()] += 1
    waits = [text if count == 1 else f"{text} ({count:,} times)" for text, count in counts.items()]
    return "; ".join(filter(None, [*waits, run.info().reason]))


@app.command("list")
@for_clients
def list_runs(
    access: Access,
    workflow: Annotated[str | None, typer.Argument(help="Only runs of this workflow.")] = None,
    status: Status = None,
    *,
    since: Moment = None,
    until: Moment = None,
    limit: Annotated[int | None, typer.Option(help="Print one page of at most this many runs.")] = None,
    after: Annotated[str | None, typer.Option(help="Print the page that follows an earlier one.")] = None,
    attribute: Annotated[list[str] | None, typer.Option(help="Only runs with NAME=VALUE; may be repeated.")] = None,
    why: Annotated[bool, typer.Option("--why", help="In place of an error, print what a run waits for.")] = False,
) -> None:
    """Print workflow, id, status, error and start of each run, newest first and separated by tabs."""
    chosen: dict[str, Any] = {"status": status, "since": _to_moment(since), "until": _to_moment(until)}
    chosen["attributes"] = dict(one.partition("=")[::2] for one in attribute or ())
    with access.connect_sync() as db, listing("workflow", workflow):
        page = None
        if limit is not None or after is not None:
            page = db.workflow_page(workflow, **chosen, limit=100 if limit is None else limit, after=after)
        for info in page.runs if page else db.workflow_runs(workflow, **chosen):
            waits = _waits(db, info.address.workflow, info.address.id) if why and info.status == "running" else ""
            error = " ".join(str(info.error or waits).split())
            echo(f"{info.address.workflow}\t{info.address.id}\t{info.status}\t{error}\t{_time(info.started_at)}")
    if page and page.next:
        echo(f"next page: --after {page.next}", err=True)


@app.command()
@for_clients
def counts(
    access: Access,
    workflow: Annotated[str | None, typer.Argument(help="Only this workflow.")] = None,
    reindex: Annotated[bool, typer.Option("--reindex", help="First find all runs written by early 0.2.0.")] = False,
) -> None:
    """Print workflow, status and number of runs, separated by tabs."""
    with access.connect_sync() as db, listing("workflow", workflow):
        for name, by_status in db.workflow_counts(workflow, reindex=reindex).items():
            for status, count in by_status.items():
                echo(f"{name}\t{status}\t{count}")


@app.command()
@for_clients
def versions(
    access: Access, workflow: Annotated[str | None, typer.Argument(help="Only this workflow.")] = None
) -> None:
    """Print workflow, version, open runs and workers, separated by tabs."""
    with access.connect_sync() as db, listing("workflow", workflow):
        for version in db.workflow_versions(workflow):
            echo("\t".join(map(str, version)))


@app.command()
@for_clients
def follow(workflow: Name, run_id: RunId, access: Access) -> None:
    """Print what the steps of a run emit, as lines of JSON, until the run has ended."""
    with access.connect_sync() as db:
        for item in db.workflow_run(workflow, run_id).follow():
            echo(item.to_json())


@app.command()
@for_clients
def show(
    workflow: Name,
    run_id: RunId,
    access: Access,
    times: Annotated[bool, typer.Option("--times", help="Print the time line, with every attempt.")] = False,
) -> None:
    """Print the status and the steps of a run."""
    with access.connect_sync() as db:
        run = db.workflow_run(workflow, run_id)
        info, steps = run.info(), run.steps()
        signals = Counter(one.name for one in run.history() if one.type == "signalled" and one.kind != "update")
    detail = _plain_json(bytes(info.result)) if info.status == "succeeded" else info.error or info.reason
    echo(f"{info.status}: {detail}" if detail else info.status)
    heads = ("started", "seconds", "attempt", "error") if times else ("status", "attempt", "result or error")
    table = Table("path", "kind", "name", *heads, box=None, pad_edge=False)
    for step in steps:
        result = "" if step.result is None else json.dumps(step.result, ensure_ascii=False)
        result = result[:_RESULT_LENGTH_MAX] + "…" * (len(result) > _RESULT_LENGTH_MAX)
        if not times:
            table.add_row(step.path, step.kind, step.name, step.status, str(step.attempt), str(step.error or result))
            continue
        attempts: Any = step.attempts or (step,)
        for number, each in enumerate(attempts, 1):
            when = _time(each.started_at), _span(each.started_at, each.ended_at)
            table.add_row(step.path, step.kind, step.name, *when, str(number), str(each.error or ""))
    Console().print(table)
    for step in steps:
        if step.status != "succeeded" and step.attempts and step.attempts[-1].traceback:
            echo(f"{step.kind} {step.path} {step.name}:\n{step.attempts[-1].traceback}")
    if signals:  # one with a wrong name appears nowhere else
        echo("signals received: " + ", ".join(f"{name} ({count})" for name, count in signals.items()))


@app.command()
@for_clients
def export(workflow: Name, access: Access, status: Status = None) -> None:
    """Print the history of each run as one line of JSON, to replay it against new code."""
    with access.connect_sync() as db:
        for info in db.workflow_runs(workflow, status=cast("Any", status)):
            echo(db.workflow_run(workflow, info.address.id).export())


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
    with access.connect_sync() as db:
        db.workflow_run(workflow, run_id).signal(name, parsed)


@app.command()
@for_clients
def resume(
    workflow: Name,
    run_id: RunId,
    access: Access,
    skip: Annotated[
        bool, typer.Option("--skip", help="Skip the undo step that failed, or accept other arguments.")
    ] = False,
) -> None:
    """Continue a paused run."""
    with access.connect_sync() as db:
        db.workflow_run(workflow, run_id).resume(skip=skip)


@app.command()
@for_clients
def restart(
    workflow: Name,
    run_id: RunId,
    access: Access,
    step: Annotated[str | None, typer.Argument(help="Its path or name; by default where the run failed.")] = None,
    signals: Annotated[bool, typer.Option(help="--no-signals drops the signals that arrived after the step.")] = True,
) -> None:
    """Run an ended or paused run again: what has not succeeded, or all from a step on."""
    with access.connect_sync() as db:
        path = db.workflow_run(workflow, run_id).restart(step, keep_signals=signals)
    echo(f"restarted from step {path}" if path else "restarted after its last step")


@app.command()
@for_clients
def cancel(
    workflow: Name,
    run_id: RunId,
    access: Access,
    undo: Annotated[bool, typer.Option(help="--no-undo ends a paused run without running any code.")] = True,
) -> None:
    """Stop a run and undo its steps."""
    with access.connect_sync() as db:
        db.workflow_run(workflow, run_id).cancel(undo=undo)


def _plain_json(result: bytes) -> str:
    from quorate.base.payloads import decode_for_display

    return json.dumps(decode_for_display(result, "the result"), ensure_ascii=False, separators=(",", ":"))

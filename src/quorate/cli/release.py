"""The commands for canary and blue-green releases of registered services."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import typer

from quorate.cli.access import Access, for_clients
from quorate.cli.output import echo
from quorate.kernel.errors import UsageError

if TYPE_CHECKING:
    from quorate.services import Release

T = TypeVar("T")
Service = Annotated[str, typer.Argument(help="The name of the service.")]

app = typer.Typer(help="Move the calls of a service to a new version.", no_args_is_help=True)


@app.command()
@for_clients
def start(
    access: Access,
    service: Service,
    old: Annotated[str, typer.Option(help="The version that gets the calls now.")],
    new: Annotated[str, typer.Option(help="The version to release.")],
    steps: Annotated[str, typer.Option(help="Its shares in percent; 100 alone is blue-green.")] = "1,5,25,100",
    every: Annotated[str, typer.Option(help="The shortest time for a step.")] = "1m",
    patience: Annotated[str, typer.Option(help="Roll back if a step needs this much longer.")] = "10m",
    calls: Annotated[int, typer.Option(help="Successful calls that each version needs in each step.")] = 100,
    tolerance: Annotated[float, typer.Option(help="How far the new error rate may exceed the old one.")] = 0.01,
    instances: Annotated[int, typer.Option(help="Healthy instances that the new version needs.")] = 1,
    retry: Annotated[bool, typer.Option("--retry", help="Begin again after a rollback.")] = False,
) -> None:
    """Store the plan of a release. The new version gets no calls until `run` moves them."""
    if not all(step.strip().isdecimal() for step in steps.split(",")):
        raise UsageError(f"--steps must be whole numbers such as 5,25,100, got {steps!r}")
    plan: dict[str, Any] = {"steps": list(map(int, steps.split(","))), "every": every, "patience": patience}
    plan |= {"calls": calls, "tolerance": tolerance, "instances": instances, "retry": retry}
    state = _call(access, service, lambda release: release.start(old=old, new=new, **plan))
    echo(state)
    raise typer.Exit(int(state.status == "rolled back"))


@app.command()
@for_clients
def run(access: Access, service: Service) -> None:
    """Control or resume the release until it ends. The exit status is 1 after a rollback."""

    async def control(release: "Release") -> int:
        async for state in release.steps():
            echo(state)
        return int(state.status != "done")

    raise typer.Exit(_call(access, service, control))


@app.command()
@for_clients
def status(access: Access, service: Service) -> None:
    """Show the release, and the calls of its current step."""

    async def show(release: "Release") -> None:
        state = await release.state()
        echo(state or f"{service} has no release")
        if state and state.status == "running":
            for version, tally in zip((state.old, state.new), await release.counts(), strict=True):
                echo(f"version {version} in this step: {tally.errors} of {tally.calls} calls failed")

    _call(access, service, show)


@app.command()
@for_clients
def rollback(access: Access, service: Service) -> None:
    """Send all calls to the old version."""
    echo(_call(access, service, lambda release: release.rollback()))


@app.command()
@for_clients
def clear(access: Access, service: Service) -> None:
    """Remove the release, so that instances of all versions get calls."""
    _call(access, service, lambda release: release.clear())


def _call(access: Access, service: str, action: "Callable[[Release], Awaitable[T]]") -> T:
    return access.run(lambda db: action(db.release(service)))

"""Commands that change a running cluster: reload its settings, restart its nodes, finalize an upgrade."""

import asyncio
import shlex
import subprocess
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Annotated, TypeVar, cast

import typer

from quorate.cli.access import Access, for_admin, is_wrong_login
from quorate.cli.arguments import AbandonIfBusy, AllowSlotLoss, WaitForWork
from quorate.cli.output import echo
from quorate.client.long_work import WAIT_S
from quorate.kernel import seconds
from quorate.kernel.errors import QuorateError, Refused, Unreachable, UsageError

if TYPE_CHECKING:
    from quorate.base.env import Address
    from quorate.client import Rollout

T = TypeVar("T")

app = typer.Typer(help="Restart or upgrade the nodes of a cluster without downtime.", no_args_is_help=True)


@for_admin
def reload(access: Access) -> None:
    """Make each given node read its configuration file and its certificates again, as SIGHUP does."""
    is_complete = True
    refusal: QuorateError | None = None
    for address in access.at.split(","):
        try:
            echo(f"{address}: {access._replace(at=address).ask(b'RELOAD', timeout=5.0).decode()}")
        except Unreachable as cause:  # unlike a refused file, this says nothing about the other nodes
            echo(f"{address}: not reloaded: {cause}", err=True)
            is_complete = False
        except QuorateError as cause:
            if not is_wrong_login(cause):
                echo(f"{address}: failed; later nodes were not asked", err=True)
                raise
            echo(f"{address}: not reloaded: it has another admin password", err=True)
            refusal = cause
    if refusal is not None:
        raise refusal
    if not is_complete:
        raise Unreachable("some nodes were not reached; a stopped node reads its files when it starts")


@app.command()
@for_admin
def restart(
    access: Access,
    command: Annotated[
        str,
        typer.Option(
            help="Restarts one node, such as 'ssh {host} systemctl restart quorate'. {node} is its id, {index} the id "
            "minus 1. Default: each node executes itself again."
        ),
    ] = "",
    node: Annotated[list[int] | None, typer.Option(help="Only this node; may be repeated.")] = None,
    timeout: Annotated[float, typer.Option(help="Seconds that a step may stall.", min=1, max=86_400)] = 120,
    allow_downtime: Annotated[
        bool, typer.Option("--allow-downtime", help="Also restart nodes without which there is no quorum.")
    ] = False,
    force: Annotated[bool, typer.Option("--force", help="The same as --allow-downtime.")] = False,
    abandons: AbandonIfBusy = False,
    wait: WaitForWork = WAIT_S,
    allow_slot_loss: AllowSlotLoss = False,
) -> None:
    """Restart one node at a time, while all others are healthy. Stop at the first problem."""
    try:
        words = shlex.split(command)
    except ValueError as cause:
        raise UsageError(f"--command is not valid: {cause}, got {command!r}") from cause
    if command and len(node or ()) != 1 and not any(field in command for field in ("{node}", "{index}", "{host}")):
        raise UsageError(f"--command must name the node with {{node}}, {{index}} or {{host}}, got {command!r}")

    def work(rollout: "Rollout") -> Awaitable[None]:
        run = partial(_execute, words, timeout, rollout) if words else None
        return rollout.restart(
            run,
            only=node or (),
            allows_downtime=allow_downtime or force,
            allows_slot_loss=allow_slot_loss,
            may_end_sessions=not abandons,
            wait_s=wait,
        )

    _run(access, timeout, work)


@app.command()
@for_admin
def finalize(access: Access) -> None:
    """Enable the features of the version that all nodes run. After this, no node can be downgraded."""
    echo(f"the cluster has format {_run(access, 0, lambda rollout: rollout.finalize())}")


def _run(access: Access, timeout_s: float, work: "Callable[[Rollout], Awaitable[T]]") -> T:
    from quorate.client import RemoteExecutor, Rollout

    return access.run(lambda db: work(Rollout(cast("RemoteExecutor", db.executor), echo, seconds(timeout_s))))


async def _execute(words: list[str], timeout_s: float, rollout: "Rollout", node: int, address: "Address") -> None:
    for field, value in {"{node}": node, "{index}": node - 1, "{host}": address.host}.items():
        words = [word.replace(field, str(value)) for word in words]
    try:
        with await asyncio.to_thread(subprocess.Popen, words) as process:
            try:
                while process.returncode is None:
                    try:
                        await asyncio.to_thread(process.wait, timeout_s)
                    except subprocess.TimeoutExpired:
                        if not await rollout.is_postgresql_working(node):
                            raise
            finally:
                process.kill()
        if process.returncode:
            raise subprocess.CalledProcessError(process.returncode, words)
    except (OSError, subprocess.SubprocessError) as cause:
        raise Refused(f"cannot restart node {node}: {str(cause).rstrip('.')}") from cause

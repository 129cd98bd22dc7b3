"""Commands for keyspaces: check the declared ones, and repair the copies of a leaderless one."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from rich.table import Table

from quorate.cli.access import KNOCK_TIMEOUT_S, Access, for_admin, for_clients
from quorate.cli.console import Console
from quorate.kernel import BadText
from quorate.kernel.errors import ConfigError, QuorateError, UsageError

if TYPE_CHECKING:
    from quorate.node.server import Keyspace

_MARGIN_S = 10.0
"""The answer may arrive this much later than the timeout of the repair."""

keyspaces = typer.Typer(help="Check the declared keyspaces.", no_args_is_help=True)


@keyspaces.command("check")
def check_keyspaces(
    file: Annotated[Path, typer.Argument(help="A node's TOML file (see docs/reference/configuration.md).")],
    show: Annotated[
        bool, typer.Option("--show", help="For each refusal, show a minimal simulated history with the anomaly.")
    ] = False,
) -> None:
    """Show the keyspaces of a configuration, and every reason why one is refused (exit status 1)."""
    from quorate.node.process.config_file import parse_config
    from quorate.node.server import design_of, keyspace_problems

    try:
        console, config = Console(), parse_config(file)
    except ConfigError as error:
        if isinstance(error.__cause__, BadText) and error.__cause__.line is None:
            raise UsageError(str(error)) from error  # nothing was checked
        raise
    table = Table("keyspace", "chosen by", "design", "conflicts", "promises", box=None, pad_edge=False)
    for name, keyspace in sorted(config.keyspaces.items()):
        conflicts = keyspace.rule if keyspace.is_leaderless else "none: one log"
        table.add_row(name, _chosen_by(keyspace), design_of(keyspace, config), conflicts, _promises(keyspace))
    console.print(table)
    refusals = sorted(keyspace_problems(config), key=lambda problem: problem[0])
    shown: dict[tuple[str, str], None] = {}
    for name, refusal in refusals:
        console.print(f"refused keyspaces.{name}.{refusal.key}: ", style="bold red", end="", soft_wrap=True)
        console.print(refusal.sentence, highlight=False, markup=False, soft_wrap=True)
        if show and refusal.anomaly and (name, refusal.anomaly) not in shown:
            shown[name, refusal.anomaly] = None
            _show(console, config.keyspaces[name], refusal.anomaly)
    if not config.keyspaces:
        console.print("no keyspaces are declared: databases 0 to 15 are on Raft")
    raise typer.Exit(1 if refusals else 0)


def _chosen_by(keyspace: "Keyspace") -> str:
    if not keyspace.is_selectable:
        return "name (Python)"
    prefix = f", keys {keyspace.prefix}…" if keyspace.prefix else ""
    return f"database {keyspace.database or 0}{prefix}"


def _promises(keyspace: "Keyspace") -> str:
    if keyspace.is_leaderless:
        return keyspace.consistency or "eventual"
    return f"{keyspace.consistency or 'linearizable'}, {keyspace.isolation or 'serializable'}"


def _show(console: Console, keyspace: "Keyspace", anomaly: str) -> None:
    """Print the shortest history with this anomaly that the simulation finds."""
    from quorate.lab.compare import show_anomaly

    found = show_anomaly(keyspace, anomaly)
    if found is None:
        lines = [f"  {anomaly}: not found in a short simulation"]
    else:
        lines = [f"  {anomaly}, as simulated (seed {found.seed}):", *(f"    {line}" for line in found.lines)]
        lines.append(f"    {found.finding.explanation}")
    if anomaly == "resurrection":
        lines = ["  resurrection: clocks would have to run for longer than a short simulation does"]
    for line in lines:
        console.print(line, highlight=False, markup=False, soft_wrap=True)


@keyspaces.callback()
def _root() -> None:
    """Check the declared keyspaces."""


@for_admin
def repair(
    keyspace: Annotated[str, typer.Argument(help="Name of a leaderless keyspace.")],
    access: Access,
    only: Annotated[bool, typer.Option("--only", help="Repair only from the nodes given by --at.")] = False,
    timeout: Annotated[float, typer.Option(help="Seconds for each node.", min=0.1, max=86_400)] = 300.0,
) -> None:
    """Compare all copies of a keyspace, node by node, and repair differences (exit status 1: not all agreed)."""
    console, errors = Console(), Console(stderr=True)
    table = Table("node", "ranges", "agreed", "differed", "repaired", "unreachable", box=None, pad_edge=False)
    is_done = True
    for address in access.at.split(",") if only else _addresses(access):
        try:
            args = (b"REPAIR", keyspace.encode(), str(round(timeout * 1000)).encode())
            report = access._replace(at=address).ask(*args, timeout=timeout + _MARGIN_S)
        except QuorateError as cause:
            is_done = False
            errors.print(f"{address}: {cause}", highlight=False, markup=False, soft_wrap=True)
            continue
        is_done = is_done and bool(report[b"is_done"])
        table.add_row(*_row(report))
    if not table.row_count:
        raise typer.Exit(3)  # nothing was compared
    console.print(table)
    console.print("all agreed" if is_done else "not all agreed")
    raise typer.Exit(0 if is_done else 1)


def _addresses(access: Access) -> list[str]:
    """Return the Redis addresses of all members."""
    from quorate.node.backups.joining import member_addresses

    return list(member_addresses(access.ask(b"MEMBERS", timeout=KNOCK_TIMEOUT_S)).values())


def _row(report: dict[bytes, Any]) -> list[str]:
    counts = [f"{report[name]:,}" for name in (b"ranges", b"agreed", b"differed", b"repaired")]
    return [str(report[b"node"]), *counts, " ".join(map(str, report[b"unreachable"])) or "-"]


@for_clients
def ranges(access: Access, keyspace: Annotated[str, typer.Argument(help="The name of a keyspace in ranges.")]) -> None:
    """Show the ranges of a keyspace: their nodes, size and load, hot keys and moves in progress."""
    table = Table("first key", "nodes", "leader", "bytes", "requests/s", "", box=None, pad_edge=False)
    for one in access.run(lambda db: db.ranges(keyspace).ranges()):
        notes = [f"moving to node {node}" for node in one.moving_to]
        notes += [f"cannot split at the hot key {repr(one.hot_key)[1:]}"] * (one.hot_key is not None)
        place = (repr(one.start)[1:], " ".join(map(str, one.nodes)), str(one.leader or "?"))
        table.add_row(*place, f"{one.size_bytes:,}", f"{one.requests_per_s:,}", "; ".join(notes))
    Console().print(table)

"""Commands that run nodes and administer a cluster."""

import contextlib
import json
import time
from pathlib import Path
from typing import Annotated, Any

import typer
from rich.table import Column, Table

from quorate.base.common.backend import Problem
from quorate.base.common.releases import STOP_ADVICE
from quorate.cli import status_json
from quorate.cli.access import Access, for_admin, for_clients, is_wrong_login
from quorate.cli.arguments import AllowSlotLoss
from quorate.cli.console import Console
from quorate.cli.output import echo
from quorate.cli.problems import cluster_ids, find_problems, line_of
from quorate.kernel.errors import IndefiniteError, QuorateError, Refused, Unreachable

ASK_TIMEOUT_S = 10.0
_KILL_TIMEOUT_S = 5.0
# How often a member is asked, 200 ms apart, whether a new node has told it about its logins.
_NOTICE_ATTEMPT_COUNT = 15

members = typer.Typer(
    help="Show the members of a cluster, and add, replace or remove one.", invoke_without_command=True
)


def up(
    nodes: Annotated[int, typer.Option(help="Number of nodes.", min=1, max=9)] = 3,
    directory: Annotated[Path, typer.Option("--dir", help="Directory for the data of the nodes.")] = Path("data"),
    port: Annotated[
        int | None,
        typer.Option(help="Redis port of the first node; the others use the next ones. Default: as before, or 6380."),
    ] = None,
    keyspaces: Annotated[
        Path | None, typer.Option(help="TOML file of \\[keyspaces.NAME] tables, for a new cluster.")
    ] = None,
    etcd_port: Annotated[int, typer.Option(help="etcd port of the first node, such as 2379; 0: no such port.")] = 0,
    postgresql_port: Annotated[
        int | None,
        typer.Option(help="PostgreSQL port of the first node; 0: none. Default: as before, 5432, or a free one."),
    ] = None,
    run_postgresql: Annotated[
        bool, typer.Option("--run-postgresql", help="Run a real PostgreSQL on those ports, with failover.")
    ] = False,
    postgresql_read_port: Annotated[
        int | None,
        typer.Option(help="First port for reports on standbys; 0: none. Default: as before.", min=0, max=65_526),
    ] = None,
    detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Return when it serves, and let it run until `quorate down`.")
    ] = False,
) -> None:
    """Run a local cluster until Ctrl-C and print how to reach it."""
    from quorate.node.process.running import run_local_cluster

    exit_status = run_local_cluster(
        nodes,
        directory,
        port,
        Console(),
        keyspaces=keyspaces,
        etcd_port=etcd_port,
        postgresql_port=postgresql_port,
        runs_postgresql=run_postgresql,
        read_port=postgresql_read_port,
        is_detached=detach,
    )
    raise typer.Exit(exit_status)


def down(
    directory: Annotated[Path, typer.Option("--dir", help="The directory of `quorate up`.")] = Path("data"),
) -> None:
    """Stop the nodes of a local cluster, and wait for their end. The data stays."""
    from quorate.node.process.local_stop import stop_local_cluster

    if stop_local_cluster(directory, lambda line: echo(line, err=True)):
        echo(f"The cluster has stopped; its data stays in {directory}/")
    else:
        echo(f"No node of {directory}/ is running")


@for_clients
def status(
    access: Access,
    check: Annotated[bool, typer.Option("--check", help="Exit with status 1 for any problem.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object, for scripts.")] = False,
) -> None:
    """Show role, leader, peers, version and problems of each given node (exit status 1: one does not answer)."""
    infos, silent = _ask_each(access)
    problems = find_problems(infos, silent_count=len(silent))
    if as_json:
        echo(status_json.of_cluster(infos, silent, problems))
    else:
        _show_status(infos, problems)
    for address, reason in silent.items():
        Console(stderr=True).print(f"{address}: {reason}", highlight=False, soft_wrap=True)
    is_split = any(info["counters"].get("history_is_split") for info in infos)
    is_split = is_split or len(set(cluster_ids(infos).values())) > 1
    fails_check = check and any(not problem.is_note for problem in problems)
    raise typer.Exit(1 if silent or is_split or fails_check else 0)


def _show_status(infos: list[dict[str, Any]], problems: list[Problem]) -> None:
    console = Console()
    table = Table("node", "role", "term", "leader", "commit", "applied", "keys", "peers", box=None, pad_edge=False)
    for info in infos:
        peers = " ".join(f"{peer['node']}{'' if peer['reachable'] else '(away)'}" for peer in info["peers"])
        table.add_row(
            str(info["node"]),
            info.get("standing") or info["role"],
            str(info["term"]),
            f"{info['leader'] or '?'} {info['leader_address'] or ''}" if info.get("has_leader", True) else "-",
            str(info["commit_index"]),
            str(info["applied_index"]),
            str(info["counters"].get("keys", "")),
            peers,
        )
    if table.row_count:
        console.print(table)
        console.print(_versions(infos), highlight=False, soft_wrap=True)
        if failed_count := max(info["counters"].get("failed_runs", 0) for info in infos):
            line = f"failed runs of workflows: {failed_count:,}; see `quorate workflows list --status failed`"
            console.print(line, highlight=False, soft_wrap=True)
        newest = status_json.archiver_among(infos)
        if newest.get("backups"):
            console.print(f"backups: {newest['backups']}", highlight=False, soft_wrap=True)
        for line in newest.get("backup_spans", ()):
            console.print(f"  {line}", highlight=False, soft_wrap=True)
    if running := {info["node"]: info["postgresql"] for info in infos if info.get("postgresql")}:
        from quorate.cli.postgresql_status import summary_of

        console.print(summary_of(running), highlight=False, soft_wrap=True)
    for info in infos:
        if port := info.get("postgresql_address"):
            line = f"PostgreSQL port {port}, sessions: {info['counters']['postgresql_sessions']}"
            console.print(f"node {info['node']}: {line}", highlight=False, soft_wrap=True)
    for problem in problems:
        console.print(line_of(problem), highlight=False, soft_wrap=True)
    _show_keyspaces(console, infos)


def _ask_each(access: Access) -> tuple[list[dict[str, Any]], dict[str, str]]:
    """Return the status of the nodes that answer, and why others do not. Raise if none accepts the login."""
    infos: list[dict[str, Any]] = []
    silent: dict[str, str] = {}
    refusal: Refused | None = None
    for address in access.at.split(","):
        try:
            infos.append(json.loads(access._replace(at=address).ask(b"STATUS", b"PROBLEMS", timeout=2.0)))
        except (Unreachable, IndefiniteError) as cause:
            silent[address] = str(cause)
        except Refused as cause:
            if is_wrong_login(cause):
                silent[address] = "refuses the login that other nodes accept; compare their files, and reload"
                refusal = cause
            elif "wrong number of arguments" in str(cause):
                silent[address] = f"runs a version that is too old for this command. {STOP_ADVICE}"
            else:
                raise
    if refusal is not None and not infos:
        raise refusal
    return infos, silent


def _versions(infos: list[dict[str, Any]]) -> str:
    """Return a line for each pair of release and format, with its nodes."""
    nodes: dict[tuple[str, str], list[str]] = {}
    for info in infos:
        version, current, newest = info["version"], info["format"], info["format_max"]
        state = f"format {current}{', the upgrade is not finalized' if newest > current else ''}"
        if info["role"] in ("witness", "edge"):  # they apply no entries, so their own format never rises
            state = f"supports format {newest}"
        if any(other["format"] > newest for other in infos):
            state += ", too old for this cluster: it takes no part until you upgrade it"
        nodes.setdefault((version, state), []).append(str(info["node"]))
    lines = (f"version {version} (node {' '.join(ids)}); {state}" for (version, state), ids in sorted(nodes.items()))
    return "\n".join(lines)


_KEYSPACE_COUNTERS = ("keys", "reads", "writes", "failed", "hints", "topology_version")
_RANGE_COUNTERS = ("ranges", "ranges_held", "ranges_led", "ranges_degraded", "commits", "aborts")


def _show_keyspaces(console: Console, infos: list[dict[str, Any]]) -> None:
    """Print a line for each declared keyspace, and its counters on each node."""
    declared = {one["name"]: one for info in infos for one in info["keyspaces"]}
    if not declared:
        return
    console.print()
    for name, one in sorted(declared.items()):
        conflicts = f", conflicts: {one['conflicts']}" if one["conflicts"] else ""
        console.print(f"{name}: {one['design']}{conflicts}, {one['consistency']}", highlight=False, soft_wrap=True)
    for columns in (_KEYSPACE_COUNTERS, _RANGE_COUNTERS):
        titles = (column.removesuffix("_version").removeprefix("ranges_") for column in columns)
        table = Table("keyspace", "node", *titles, box=None, pad_edge=False)
        for name in sorted(declared):
            for info in infos:
                counters: dict[str, int] = next(
                    (one["counters"] for one in info["keyspaces"] if one["name"] == name), {}
                )
                if counters.keys() & columns:
                    table.add_row(name, str(info["node"]), *(str(counters.get(column, "")) for column in columns))
        if table.row_count:
            console.print(table)


@members.callback()
@for_clients
def show_members(context: typer.Context, access: Access) -> None:
    """Show the members: id, role, peer address, Redis address."""
    # Options are accepted before and after the subcommand.
    context.default_map = dict.fromkeys(("add", "remove", "replace"), context.params)
    if context.invoked_subcommand is None:
        addresses = (Column(title, overflow="fold") for title in ("peer", "redis"))
        table = Table("node", "part", *addresses, "reachable", box=None, pad_edge=False)
        for member in access.ask(b"MEMBERS", timeout=ASK_TIMEOUT_S):
            table.add_row(*(_shown(member[column]) for column in (b"node", b"part", b"peer", b"redis", b"reachable")))
        Console().print(table)


def _shown(value: bytes | int) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)


@members.command("add")
@for_admin
def add_member(
    node: Annotated[int, typer.Argument(help="Id of the new node, never used before.")],
    peer: Annotated[str, typer.Argument(help="Its peer address, host:port.")],
    redis: Annotated[str, typer.Argument(help="Its Redis address, host:port.")],
    access: Access,
    spare: Annotated[bool, typer.Option("--spare", help="It votes only after it has replaced a lost member.")] = False,
) -> None:
    """Add a running node (started with join = true) as a learner; it becomes a voter when it has caught up."""
    access.ask(b"MEMBERS", b"SPARE" if spare else b"ADD", str(node).encode(), peer.encode(), redis.encode())
    echo(f"node {node} is now a {'spare' if spare else 'voter'}")
    _warn_of_missing_logins(access, node, redis)


def _warn_of_missing_logins(access: Access, node: int, redis: str = "") -> None:
    """Print which settings of the logins a new node lacks. The node is added by now, so this never fails."""
    with contextlib.suppress(QuorateError):
        for _ in range(_NOTICE_ATTEMPT_COUNT):
            status = json.loads(access.ask(b"STATUS", timeout=2.0))
            by_node = status.get("missing_login_keys")
            if by_node is None or str(node) in by_node:
                break
            time.sleep(0.2)
        if keys := (by_node or {}).get(str(node)):
            advice = f"copy these from the file of node {status['node']}, and restart node {node}"
            echo(f"warning: the file of node {node} lacks {', '.join(keys)}; {advice}", err=True)
        elif by_node is None and redis:  # the member is open, so only the new node may know
            status = json.loads(access._replace(at=redis).ask(b"STATUS", timeout=2.0))
            for problem in status.get("login_problems", ()):
                echo(f"warning: node {status['node']}: {problem}", err=True)


@members.command("replace")
@for_admin
def replace_member(
    old: Annotated[int, typer.Argument(help="Id of the node to replace, running or not.")],
    access: Access,
    new: Annotated[int | None, typer.Argument(help="Id of a running node with join = true. Default: a spare.")] = None,
    peer: Annotated[str, typer.Argument(help="Its peer address, host:port.")] = "",
    redis: Annotated[str, typer.Argument(help="Its Redis address, host:port.")] = "",
    force: Annotated[bool, typer.Option("--force", help="Replace it even if leaderless keys may be lost.")] = False,
    allow_slot_loss: AllowSlotLoss = False,
) -> None:
    """Give the vote and the data of a node to another one, and remove it."""
    if new is not None and not redis:
        raise typer.BadParameter("give the id, the peer address and the Redis address of the new node, or none of them")
    if {old, new} & {member[b"node"] for member in access.ask(b"MEMBERS")} == {new}:
        echo(f"node {new} is a member already, and node {old} is not")
        return
    if not allow_slot_loss:
        _require_slots_without(access, old)
    words = [str(word).encode() for word in ((old,) if new is None else (old, new, peer, redis))]
    successor, is_removed = access.ask(b"MEMBERS", b"REPLACE", *words, *[b"FORCE"] * force)
    rest = (
        ""
        if is_removed
        else f"; the cluster removes node {old} when its data has moved (see `quorate cluster members`)"
    )
    echo(f"node {successor} has replaced node {old}{rest}")
    _warn_of_missing_logins(access, successor, redis)


@members.command("add-edge")
@for_admin
def add_edge(
    node: Annotated[int, typer.Argument(help="Id of the new node, never used before.")],
    peer: Annotated[str, typer.Argument(help="Its peer address, host:port.")],
    access: Access,
) -> None:
    """Add a node (with join = true) that shares only multi-leader keyspaces. It never votes, and may be offline."""
    access.ask(b"MEMBERS", b"EDGE", str(node).encode(), peer.encode())
    echo(f"node {node} is now an edge node")
    _warn_of_missing_logins(access, node)


@members.command("remove")
@for_admin
def remove_member(
    node: Annotated[int, typer.Argument(help="Id of the node.")],
    access: Access,
    force: Annotated[bool, typer.Option("--force", help="Remove it even if writes stop or keys are lost.")] = False,
    allow_slot_loss: AllowSlotLoss = False,
) -> None:
    """Remove a node permanently, unless the others could not continue without it. Its id cannot be used again."""
    if not allow_slot_loss:
        _require_slots_without(access, node)
    access.ask(b"MEMBERS", b"REMOVE", str(node).encode(), *[b"FORCE"] * force)
    echo(f"node {node} is no longer a member")


def _require_slots_without(access: Access, node: int) -> None:
    from quorate.cli.postgresql_access import require_slots_without

    require_slots_without(access, [node])


@for_admin
def transfer_leader(node: Annotated[int, typer.Argument(help="Id of the new leader.")], access: Access) -> None:
    """Transfer leadership to a node, for example before maintenance."""
    access.ask(b"TRANSFER", str(node).encode(), timeout=ASK_TIMEOUT_S)
    echo(f"node {node} is now the leader")


@for_admin
def kill_command(access: Access) -> None:
    """End the long commands and scripts that `quorate status` shows, and undo their changes."""
    has_killed = False
    # A long read runs only on the node of its client, so every member is asked.
    for member in access.ask(b"MEMBERS", timeout=ASK_TIMEOUT_S):
        try:
            if member[b"reachable"] and member[b"redis"] != b"?":
                has_killed |= _kill_at(access._replace(at=member[b"redis"].decode()))
        except Unreachable as cause:
            echo(f"node {member[b'node']} was not asked: {cause}", err=True)
    # The members may announce no addresses, or ones that this machine cannot reach.
    if has_killed or _kill_at(access):
        echo("the long command was ended and undone")
    else:
        echo("no long command is running")


def _kill_at(access: Access) -> bool:
    return bool(access.run(lambda db: db.executor.admin([b"KILL"]), timeout=_KILL_TIMEOUT_S))

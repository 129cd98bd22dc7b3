"""`quorate postgresql status`, and the lines on PostgreSQL in `quorate status`."""

import time
from collections.abc import Collection, Iterator, Mapping
from typing import Annotated, Any, Final

import typer
from msgspec.structs import replace
from rich.table import Column, Table

from quorate.base.common.backend import PostgresqlInfo, Problem
from quorate.base.common.problems import MEANINGS
from quorate.cli import status_json
from quorate.cli.access import Access, for_clients
from quorate.cli.console import Console
from quorate.cli.output import echo
from quorate.cli.postgresql_access import ask_all, parsed_info
from quorate.cli.problems import line_of
from quorate.client.standby_check import newest_info

# A new primary is measured and reported within this time.
_MEASURING_S: Final = 2.0
_SESSION_TITLES: Final = {"oldest_transaction": "the oldest transaction", "blocker": "the longest wait is behind"}


def summary_of(found: Mapping[int, dict[str, Any]]) -> str:
    """Return a few lines, given what some nodes report."""
    infos = {node: parsed_info(fields) for node, fields in found.items()}
    newest = newest_info(infos.values())
    lags = [f"node {node}: {_lag(newest, node) or 'unknown'}" for node in newest.members if node != newest.primary]
    disks = [f"node {node}: {_size(info.free_bytes)}" for node, info in sorted(infos.items()) if info.free_bytes]
    lines = [_roles(newest, infos)]
    if newest.is_serving and lags:
        lines.append(f"  lag of {'; '.join(lags)}")
    if disks:
        lines.append(f"  free disk space of {'; '.join(disks)}")
    if load := _load(newest):
        lines.append(f"  {load}")
    return "\n".join([*lines, *(f"  {line}" for line in slot_lines(newest))])


def slot_lines(info: PostgresqlInfo) -> Iterator[str]:
    """Yield a line for each replication slot, given the answer of the primary."""
    for slot in info.slots:
        parts = [f"LOST, because {slot.loss}"] if slot.loss else []
        if slot.exists:
            use = "in use" if slot.is_active else "not in use"
            parts.append(f"{'created again and ' if slot.loss else ''}{use}; keeps {_size(slot.held_bytes)} of WAL")
            parts.append(f"might not survive a failover, because {slot.risk}" if slot.risk else "survives a failover")
        yield f"slot {slot.name} ({slot.database or 'physical'}): {'; '.join(parts)}"


@for_clients
def status(
    access: Access, as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object, for scripts.")] = False
) -> None:
    """Show the primary, the standbys, the load and the problems (exit status 1: PostgreSQL takes no writes)."""
    statuses = _measured_statuses(access)
    infos = {node: parsed_info(fields["postgresql"]) for node, fields in statuses.items()}
    newest = newest_info(infos.values())
    archiver = status_json.archiver_among(statuses.values())
    problems = [
        Problem(f"backups: {text}", effect=MEANINGS["BackupStale"].effect) for text in archiver["backup_problems"]
    ]
    problems += [problem for problem in newest.problems if problem.is_of_cluster]
    for node, info in sorted(infos.items()):
        own = [problem for problem in info.problems if not problem.is_of_cluster]
        problems += [replace(problem, text=f"node {node}: {problem.text}") for problem in own]
    if as_json:
        echo(status_json.of_postgresql(newest, infos, archiver, problems))
    else:
        _show_nodes(newest, infos)
        echo(f"backups: {archiver['backups'] or 'none are configured'}")
        for line in archiver.get("backup_spans", ()):
            echo(f"  {line.removeprefix('PostgreSQL: ')}")
        for problem in problems:
            echo(line_of(problem).replace("PostgreSQL: ", "", 1))
    # Standbys that are connected, but receive nothing, show only at the primary's port.
    is_refusing = newest.primary in infos and infos[newest.primary].port_refusal
    raise typer.Exit(0 if newest.can_commit and not (is_refusing or newest.is_read_only) else 1)


def _show_nodes(newest: PostgresqlInfo, infos: Mapping[int, PostgresqlInfo]) -> None:
    titles = ("node", "state", "member", "version", "lag", "sessions", "free disk", "port")
    table = Table(*(Column(title, overflow="fold") for title in titles), box=None, pad_edge=False)
    for node, port in newest.ports.items():
        info = infos.get(node, PostgresqlInfo(activity="no answer"))
        table.add_row(
            str(node),
            info.activity or "not running",
            "yes" if node in newest.members else "no",
            info.release,
            _lag(newest, node),
            str(info.session_count) if node in infos else "",
            _size(info.free_bytes) if info.free_bytes else "",
            port,
        )
    echo(_roles(newest, infos))
    Console().print(table)
    if load := _load(newest):
        echo(load)
    for node, info in sorted(infos.items()):
        if info.read_port:
            echo(f"read port of node {node}: {_readers(newest, node, info)}")
    for line in slot_lines(newest):
        echo(line)
    for what, (pid, host) in status_json.notable_sessions(newest, infos).items():
        echo(f"{_SESSION_TITLES[what]}: process {pid}, from {host or 'an unknown machine'}")


def _measured_statuses(access: Access) -> dict[int, dict[str, Any]]:
    statuses = ask_all(access)
    newest = newest_info(parsed_info(fields["postgresql"]) for fields in statuses.values())
    if newest.is_serving and newest.activity == "primary" and newest.load is None:
        time.sleep(_MEASURING_S)
        return ask_all(access)
    return statuses


def _roles(info: PostgresqlInfo, answering_nodes: Collection[int]) -> str:
    if not info.is_serving:
        return "PostgreSQL does not serve"
    standbys = " ".join(str(node) for node in info.members if node != info.primary)
    copies = f"the standbys are on nodes {standbys}" if standbys else "there is no standby, and so no failover"
    primary = f"the primary is on node {info.primary}"
    if info.load is None and any(node in answering_nodes for node in info.members):  # only members measure
        primary += ", but does not answer"
    elif info.is_read_only:
        primary += ", but is read-only for lack of disk space"
    return f"PostgreSQL {info.version}: {primary}; {copies}"


def _readers(newest: PostgresqlInfo, node: int, info: PostgresqlInfo) -> str:
    route = {"own standby": "its own standby", "primary": "the primary, read-only", "": "no server now"}
    parts = [f"{info.read_port} leads to {route.get(info.read_route, info.read_route)}"]
    if info.activity == "standby":
        parts.append(f"readers: {info.read_session_count:,}; oldest report: {info.oldest_report_s:,.0f} s")
    if newest.load is not None and (age := newest.load.standby_xmin_age.get(node)) is not None:
        parts.append(f"the primary keeps the dead rows of {age:,} transactions for them")
    return "; ".join(parts)


def _lag(info: PostgresqlInfo, node: int) -> str:
    if info.load is None or node not in info.load.replay_lag_bytes:
        return ""
    return f"{_size(info.load.replay_lag_bytes[node])}, {info.load.replay_lag_s[node]:,.1f} s"


def _load(info: PostgresqlInfo) -> str:
    if (load := info.load) is None:
        return ""
    blocked = f"{load.blocked_count:,}, for up to {load.longest_block_s:,.0f} s" if load.blocked_count else "0"
    return (
        f"connections: {load.connection_count:,} of {info.session_count_max:,}; "
        f"oldest transaction: {load.oldest_transaction_s:,.0f} s; blocked queries: {blocked}; "
        f"age of transaction ids: {load.transaction_id_age:,}"
    )


def _size(size_bytes: int) -> str:
    for unit, bit_count in (("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size_bytes >> bit_count:
            return f"{size_bytes / (1 << bit_count):,.1f} {unit}"
    return f"{size_bytes} B"

"""The steps of `quorate deploy`: check, say, install, start, and wait."""

import asyncio
import contextlib
import json
import shlex
import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final, cast

import msgspec
import typer

from quorate.base.common.backend import NodeInfo
from quorate.base.env import Address
from quorate.base.runtime import shared_files
from quorate.cli.access import KNOCK_TIMEOUT_S, Access, access_of_directory
from quorate.cli.arguments import AllowSlotLoss
from quorate.cli.deploy import plan, wheel
from quorate.cli.deploy.hosts import Found, Host
from quorate.cli.deploy.nodes import Wanted, read_nodes
from quorate.cli.deployment import LOGIN_STEP
from quorate.cli.output import echo
from quorate.cli.postgresql_access import (
    current_info,
    require_slots_without,
    wait_for,
    wait_for_standbys,
    wait_for_tested_backup,
)
from quorate.client import RemoteExecutor, Rollout
from quorate.kernel import seconds
from quorate.kernel.errors import QuorateError, Refused, Unreachable, UsageError
from quorate.node.process.provisioning import predecessors_of
from quorate.postgresql.record import MEMBER_COUNT_MAX
from quorate.postgresql.versions import SUPPORTED_VERSIONS

# Nodes that have started form a cluster within seconds, unless a firewall is in the way.
_FORMING_S_MAX: Final = 120.0


def deploy(
    directory: Annotated[Path, typer.Argument(help="The directory that `quorate init --hosts` has written.")],
    ssh: Annotated[str, typer.Option(help="The command that logs in, such as 'ssh -l admin'.")] = "ssh",
    postgresql_version: Annotated[
        int | None,
        typer.Option(
            help="A major version to install. Default: that of the data, or else the newest that all hosts can get.",
            min=SUPPORTED_VERSIONS[0],
            max=SUPPORTED_VERSIONS[-1],
        ),
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only check the hosts, and say what would happen.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask, also in a terminal.")] = False,
    allow_downtime: Annotated[
        bool, typer.Option("--allow-downtime", help="Restart changed nodes all at once, also if the cluster is down.")
    ] = False,
    allow_slot_loss: AllowSlotLoss = False,
    overwrite: Annotated[
        bool, typer.Option("--overwrite", help="Also replace files that were installed or edited on a host by hand.")
    ] = False,
    timeout: Annotated[float, typer.Option(help="Seconds that each wait may take.", min=1, max=86_400)] = 900,
) -> None:
    """Install and start the nodes on their hosts through ssh, and wait for a tested backup. It can be repeated."""
    wheel_files = wheel.wheel_files()
    nodes = read_nodes(directory, build=wheel.record_of(wheel_files))
    hosts = [Host(wanted, _words_of(ssh)) for wanted in nodes]
    found = _examine(hosts, postgresql_version)
    changes = dict(zip(hosts, _plan(nodes, found, postgresql_version, may_overwrite=overwrite), strict=True))
    for host, own in changes.items():
        echo(
            f"{host.wanted.host}:" + "".join(f"\n  {line}" for line in own.lines(host.wanted) or ["nothing to change"])
        )
    access = access_of_directory(directory)
    restarted = [host.wanted for host, own in changes.items() if own.action is plan.Action.RESTART]
    if not allow_downtime:
        _check_releases(restarted, access)
    if restarted and not allow_slot_loss:
        require_slots_without(access, [wanted.node for wanted in restarted])
    if dry_run:
        return
    changed = [host for host, own in changes.items() if own.lines(host.wanted)]
    if changed and not yes and sys.stdin and sys.stdin.isatty() and sys.stdout.isatty():
        typer.confirm("Go on?", default=True, abort=True)
    try:
        _install({host: changes[host] for host in changed}, wheel_files)
        if nodes[0].config.backups.repository and not any(own.has("data") for own in found):
            _require_no_backups(hosts[0], directory)
        _start(changes, access, timeout, allows_downtime=allow_downtime, allows_slot_loss=allow_slot_loss)
        _replace_members(directory, nodes, access, timeout, allows_slot_loss=allow_slot_loss)
        _wait(nodes, access, timeout)
    except QuorateError as cause:
        raise Refused(f"{cause}\nNo data was changed. Repair that, and run this command again") from cause
    shown = shlex.quote(str(directory))
    echo(f"The cluster is ready. Keep a copy of {shown} elsewhere, because it has the keys. Next:")
    echo(f"  . {shown}/env\n  quorate status\n  {LOGIN_STEP}")
    if nodes[0].config.postgresql.listen:
        echo("  quorate postgresql create NAME    # or: quorate postgresql import URL")


def _words_of(ssh: str) -> list[str]:
    try:
        return shlex.split(ssh) or ["ssh"]
    except ValueError as cause:
        raise UsageError(f"--ssh is not valid: {cause}, got {ssh!r}") from cause


def _examine(hosts: list[Host], given_version: int | None) -> list[Found]:
    """The hosts are asked in turn, because ssh may ask the user about each."""
    names, found, problems = [host.wanted.host for host in hosts], [], []
    for host in hosts:
        echo(f"checking {host.wanted.host}")
        try:
            found.append(
                host.examine(names, str(given_version or "any") if host.wanted.config.postgresql.listen else "")
            )
        except (Refused, Unreachable) as cause:
            problems.append(str(cause))
    _refuse_for(problems)
    return found


def _refuse_for(problems: list[str]) -> None:
    if problems:
        raise Refused("\n  ".join(["nothing was changed, because:", *problems]))


def _plan(
    nodes: list[Wanted], found: list[Found], given_version: int | None, *, may_overwrite: bool
) -> list[plan.Changes]:
    """Return the changes of each host."""
    versions = plan.postgresql_versions(found, given_version)
    _refuse_for(list(plan.objections(nodes, found, versions, may_overwrite=may_overwrite)))
    if len(systems := sorted({own.text("system") for own in found})) > 1:
        echo(f"note: the hosts run {' and '.join(systems)}; an index with a collation of ICU works on only one of them")
    return [plan.changes_of(wanted, own, versions) for wanted, own in zip(nodes, found, strict=True)]


def _check_releases(running: list[Wanted], access: Access) -> None:
    """Raise Refused if these nodes cannot be upgraded one at a time."""
    infos = []
    for wanted in running:
        with contextlib.suppress(QuorateError):  # the rollout waits for that node, and checks it then
            infos.append(msgspec.convert(_status(wanted, access), NodeInfo, str_keys=True))
    try:
        Rollout.require_rolling_upgrade(infos)
    except Refused as cause:
        remedy = "With --allow-downtime, this command restarts all nodes at once"
        raise Refused(f"nothing was changed, because {cause}. {remedy}") from cause


def _on_all(hosts: Sequence[Host], work: Callable[[Host], None], result: str) -> None:
    """Work on the hosts at the same time. After a failure the others go on, and all errors are raised together."""

    def attempt(host: Host) -> str:
        try:
            work(host)
        except QuorateError as cause:
            return str(cause)
        echo(f"{host.wanted.host}: {result}")
        return ""

    with ThreadPoolExecutor(len(hosts) or 1) as pool:
        if errors := [error for error in pool.map(attempt, hosts) if error]:
            raise Refused("\n".join(errors))


def _install(changes: dict[Host, plan.Changes], wheel_files: dict[str, bytes]) -> None:
    installer = {}
    if any(own.installs_program or own.packages for own in changes.values()):
        echo("installing, which may take some minutes")
        installer = {name: (shared_files() / name).read_bytes() for name in ("deploy/install.sh", "requirements.lock")}
        installer[wheel.WHEEL_NAME] = wheel.packed(wheel_files)

    def prepare(host: Host) -> None:
        own = changes[host]
        host.prepare(own.packages, [*own.new_paths, *own.replaced_paths], installer if own.installs_program else {})

    _on_all(list(changes), prepare, "installed")


def _require_no_backups(host: Host, directory: Path) -> None:
    """Hosts without data would found an empty cluster, and applications would use it."""
    if count := host.count_backups():
        raise Refused(
            f"no host has data, but {host.wanted.config.backups.repository} has {count:,} backups, so no node was "
            f"started. To restore them, run `quorate init {shlex.quote(str(directory))} --for-restore`, and the steps "
            "that it prints. For a new cluster, give the nodes another repository"
        )


def _start(
    changes: dict[Host, plan.Changes],
    access: Access,
    timeout_s: float,
    *,
    allows_downtime: bool,
    allows_slot_loss: bool,
) -> None:
    at_once = {plan.Action.START, plan.Action.RESTART} if allows_downtime else {plan.Action.START}
    _on_all([host for host, own in changes.items() if own.action in at_once], Host.start, "started")
    running = {host.wanted.node: host for host, own in changes.items() if own.action is plan.Action.RESTART}
    if allows_downtime or not running:
        return
    members = wait_for(lambda: _members(access), min(timeout_s, _FORMING_S_MAX))
    _on_all([host for node, host in running.items() if node not in members], Host.start, "restarted")

    async def restart(node: int, _address: Address) -> None:
        await asyncio.to_thread(running[node].start)

    if only := [node for node in running if node in members]:
        access.run(
            lambda db: Rollout(cast("RemoteExecutor", db.executor), echo, seconds(timeout_s)).restart(
                restart, only=only, allows_slot_loss=allows_slot_loss
            )
        )


def _members(access: Access) -> list[int]:
    return [member[b"node"] for member in access.ask(b"MEMBERS", timeout=KNOCK_TIMEOUT_S)]


def _replace_members(
    directory: Path, nodes: list[Wanted], access: Access, timeout_s: float, *, allows_slot_loss: bool
) -> None:
    """Do what `init --add --replace` has prepared. The former node may be dead, so nothing can wait for it first."""
    for wanted in nodes:
        if wanted.config.design.name != "raft" or not (former := predecessors_of(directory, wanted.node)):
            continue
        members = wait_for(lambda: _members(access), min(timeout_s, _FORMING_S_MAX))
        for old in [old for old in former if old in members]:
            if not allows_slot_loss:
                require_slots_without(access, [old])
            addresses = (wanted.config.peers[wanted.node], wanted.config.redis[wanted.node])
            words = [str(word).encode() for word in (old, wanted.node, *addresses)]
            wait_for(partial(access.ask, b"MEMBERS", b"REPLACE", *words), min(timeout_s, _FORMING_S_MAX))
            echo(
                f"node {wanted.node} has replaced node {old}; give your applications {wanted.host} in place of its host"
            )


def _wait(nodes: list[Wanted], access: Access, timeout_s: float) -> None:
    def check_nodes() -> list[Wanted]:
        statuses = {wanted.node: _status(wanted, access) for wanted in nodes}
        members = _members(access) if any(status["leader"] for status in statuses.values()) else list(statuses)
        for node, status in statuses.items():
            obstacles = [
                peer["obstacle"] or f"node {peer['node']} is not reachable"
                for peer in status["peers"]
                if not peer["reachable"]
            ]
            if node in members and (obstacles or status["leader"] is None):
                reason = "; ".join(obstacles) or status["why_no_leader"] or "it knows no leader"
                raise Refused(f"node {node}: {reason}. The hosts must reach each other on the ports {nodes[0].ports}")
        return [wanted for wanted in nodes if wanted.node in members]

    members = wait_for(check_nodes, min(timeout_s, _FORMING_S_MAX))
    echo(f"the nodes {' '.join(str(wanted.node) for wanted in members)} form the cluster")
    for wanted in nodes:
        if wanted not in members:
            echo(f"node {wanted.node} runs, but is not a member; run the command that `quorate init --add` has printed")
    if copy_count := min(len([wanted for wanted in members if wanted.config.postgresql.listen]), MEMBER_COUNT_MAX):

        def check_copies() -> None:
            if len((info := current_info(access)).members) < copy_count or not info.is_serving:
                raise Refused(next((problem.text for problem in info.problems), "PostgreSQL is making its copies"))

        wait_for(check_copies, timeout_s)
        info = wait_for_standbys(access, timeout_s)
        echo(f"PostgreSQL {info.version} serves, with its primary on node {info.primary}")
    backups = nodes[0].config.backups
    if backups.repository and backups.test_every:
        echo(f"backups: {wait_for_tested_backup(access, timeout_s)}")


def _status(wanted: Wanted, access: Access) -> Any:
    address = wanted.config.redis[wanted.node]
    try:
        return json.loads(access._replace(at=address).ask(b"STATUS", timeout=KNOCK_TIMEOUT_S))
    except Unreachable as cause:
        raise Unreachable(f"this machine does not reach node {wanted.node} at {address}: {cause}") from cause

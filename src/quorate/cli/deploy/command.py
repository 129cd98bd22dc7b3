"""The steps of `quorate deploy`: check, say, install, start, and wait."""

import asyncio
import contextlib
import shlex
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Annotated, Final, cast

import msgspec
import typer

from quorate.base.common.backend import NodeInfo
from quorate.base.env import Address
from quorate.base.runtime import shared_files
from quorate.cli.access import Access, access_of_directory
from quorate.cli.arguments import AllowSlotLoss
from quorate.cli.backup_options import TIME
from quorate.cli.deploy import checksums, draft, members, naming, plan, restoring, wheel
from quorate.cli.deploy.hosts import Found, Host, together
from quorate.cli.deploy.nodes import Wanted, read_nodes
from quorate.cli.deploy.restoring import Restore
from quorate.cli.deployment import LOGIN_STEP
from quorate.cli.output import echo
from quorate.cli.postgresql_access import require_slots_without, wait_for_tested_backup
from quorate.client import RemoteExecutor, Rollout
from quorate.kernel import seconds
from quorate.kernel.errors import QuorateError, Refused, Unreachable, UsageError
from quorate.postgresql.versions import SUPPORTED_VERSIONS

_HOSTS: Final = "All hosts from now on, separated by commas. A new one replaces the one that is left out."
_RESTORE: Final = "Replace the lost cluster by its latest backup, which the hosts fetch themselves. Its old nodes stop."


@dataclass(frozen=True, kw_only=True)
class _Options:
    directory: Path
    ssh: list[str]
    wheel_files: dict[str, bytes]
    postgresql_version: int | None
    may_overwrite: bool
    allows_downtime: bool
    allows_slot_loss: bool
    timeout_s: float
    known: frozenset[str] = frozenset()


def deploy(
    directory: Annotated[Path, typer.Argument(help="The directory that `quorate init --hosts` has written.")],
    ssh: Annotated[str, typer.Option(help="The command that logs in, such as 'ssh -l admin'.")] = "ssh",
    hosts: Annotated[str, typer.Option(help=_HOSTS)] = "",
    restore: Annotated[bool, typer.Option("--restore", help=_RESTORE)] = False,
    before: Annotated[str | None, typer.Option(help=f"With --restore: the state before {TIME}.")] = None,
    skip_ids: Annotated[int, typer.Option(help="With --restore: move the ids of SQL this far ahead.", min=0)] = 0,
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
        bool, typer.Option("--overwrite", help="Also replace files of a host that are not from this directory.")
    ] = False,
    timeout: Annotated[float, typer.Option(help="Seconds that each wait may take.", min=1, max=86_400)] = 900,
) -> None:
    """Install, replace or restore the nodes through ssh, and wait for a tested backup. It can be repeated."""
    if not restore and (before is not None or skip_ids):
        raise UsageError("--before and --skip-ids need --restore")
    options = _Options(
        directory=directory,
        ssh=_words_of(ssh),
        wheel_files=wheel.wheel_files(),
        postgresql_version=postgresql_version,
        may_overwrite=overwrite,
        allows_downtime=allow_downtime,
        allows_slot_loss=allow_slot_loss,
        timeout_s=timeout,
    )
    names, build = [host.strip() for host in hosts.split(",")] if hosts else [], wheel.record_of(options.wheel_files)
    nodes = read_nodes(directory, build=build)
    with draft.drafted(directory) as changed:
        begun = restoring.begin(changed, nodes, names, before, skip_ids) if restore else _continued(directory)
        lines = [] if restore else draft.replace_host(changed, names)
        machines = [Host(wanted, options.ssh) for wanted in read_nodes(changed, build=build)]
        known = checksums.known_in(directory, [*nodes, *(host.wanted for host in machines)])
        options, found = replace(options, known=known), _examine(machines, postgresql_version)
        changes = _plan(machines, found, options, begun)
        has_work = _announce(changes, begun, lines)
        _check_restarts(changes, options)
        if dry_run:
            return
        if has_work and not yes and sys.stdin and sys.stdin.isatty() and sys.stdout.isatty():
            typer.confirm("Go on?", default=True, abort=True)
        checksums.record(changed, known, found)
        draft.adopt(changed, directory)
    _carry_out(changes, found, options, begun)


def _continued(directory: Path) -> Restore | None:
    """Return a restore whose nodes only need to start. Raise Refused for one that has not come as far."""
    if (begun := restoring.pending(directory)) is not None and not begun.is_copied:
        raise Refused(
            f"a restore has begun; continue it with --restore. To give it up, delete {directory / restoring.NOTE}"
        )
    return begun


def _announce(changes: dict[Host, plan.Changes], begun: Restore | None, lines: list[str]) -> bool:
    """Print what will happen, and return whether that is anything."""
    if begun is not None and not begun.is_copied:
        state = "the latest state" if begun.before is None else f"the state before {begun.before}"
        lines = [*lines, f"restore {state} from {begun.source}, and stop the nodes of the old cluster"]
    for line in lines:
        echo(line)
    of_hosts = {host.wanted.host: own.lines(host.wanted) for host, own in changes.items()}
    for name, own in of_hosts.items():
        echo("\n  ".join([f"{name}:", *(own or ["nothing to change"])]))
    dns_name = next(iter(changes)).wanted.config.dns_name
    if lines and dns_name and (problem := naming.record_problem(dns_name, list(of_hosts))):
        echo(f"meanwhile, change your DNS: {problem}")
    return bool(lines) or any(of_hosts.values())


def _check_restarts(changes: dict[Host, plan.Changes], options: _Options) -> None:
    access = access_of_directory(options.directory)
    restarted = [host.wanted for host, own in changes.items() if own.action is plan.Action.RESTART]
    if not options.allows_downtime:
        _check_releases(restarted, access)
    if restarted and not options.allows_slot_loss:
        require_slots_without(access, [wanted.node for wanted in restarted])


def _carry_out(changes: dict[Host, plan.Changes], found: list[Found], options: _Options, begun: Restore | None) -> None:
    directory, hosts, nodes = options.directory, list(changes), [host.wanted for host in changes]
    access, backups = access_of_directory(directory), nodes[0].config.backups
    try:
        _install(changes, options.wheel_files)
        if begun is not None and not begun.is_copied:
            version = restoring.survey(begun, hosts, found)
            changes = _plan(hosts, _examine(hosts, version), replace(options, postgresql_version=version), begun)
            _install({host: own for host, own in changes.items() if own.packages}, options.wheel_files)
        elif backups.repository and not any(own.has("data") for own in found):
            restoring.forget(directory)
            _require_no_backups(hosts[0], directory)
        if begun is not None:
            restoring.fill(begun, hosts, directory)
        _start(changes, access, options)
        _check_name(members.wait_for_cluster(nodes, access, options.timeout_s), access, is_restored=begun is not None)
        restoring.forget(directory)
        if backups.repository:
            members.wait_for_archive(access, options.timeout_s)
            echo(f"backups: {wait_for_tested_backup(access, options.timeout_s)}")
        problems = members.problem_lines(access)
    except QuorateError as cause:
        outcome = "No data was changed" if begun is None else "What has been restored stays"
        raise Refused(f"{cause}\n{outcome}. Repair that, and run this command again") from cause
    shown = shlex.quote(str(directory))
    echo("\n  ".join([f"The cluster is ready{', apart from these problems:' if problems else '.'}", *problems]))
    echo(f"Keep a copy of {shown} elsewhere, because it has the keys. Next:")
    echo(f"  . {shown}/env\n  quorate status")
    if begun is None and not any(own.has("data") for own in found):
        echo(f"  {LOGIN_STEP}")
        if nodes[0].config.postgresql.listen:
            echo("  quorate postgresql create NAME    # or: quorate postgresql import URL")


def _check_name(nodes: list[Wanted], access: Access, *, is_restored: bool) -> None:
    """Raise Refused unless the cluster's name leads to exactly its members. A restored copy has no name."""
    if name := members.status_of(nodes[0], access).get("dns_name"):
        if problem := naming.record_problem(name, [wanted.host for wanted in nodes]):
            raise Refused(f"the cluster serves, but {problem}")
        echo(f"{name} leads to all members, and to no other machine")
    elif is_restored:
        echo(naming.new_settings(nodes))
    if is_restored:
        echo("your applications can start now, with the logins that they had at the restored time")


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


def _plan(hosts: list[Host], found: list[Found], options: _Options, begun: Restore | None) -> dict[Host, plan.Changes]:
    """Return the changes of each host."""
    versions, nodes = plan.postgresql_versions(found, options.postgresql_version), [host.wanted for host in hosts]
    formers = begun.former_clusters if begun else []
    objections = plan.objections(
        nodes, found, versions, may_overwrite=options.may_overwrite, former_clusters=formers, known=options.known
    )
    _refuse_for([*objections])
    if len(systems := sorted({own.text("system") for own in found})) > 1:
        echo(f"note: the hosts run {' and '.join(systems)}; an index with a collation of ICU works on only one of them")
    if begun is not None and not begun.is_copied and not all(own.has("program") for own in found):
        versions = set()  # the backup names its version, and the program must be there to read it
    return {host: plan.changes_of(host.wanted, own, versions) for host, own in zip(hosts, found, strict=True)}


def _check_releases(running: list[Wanted], access: Access) -> None:
    """Raise Refused if these nodes cannot be upgraded one at a time."""
    infos = []
    for wanted in running:
        with contextlib.suppress(QuorateError):  # the rollout waits for that node, and checks it then
            infos.append(msgspec.convert(members.status_of(wanted, access), NodeInfo, str_keys=True))
    try:
        Rollout.require_rolling_upgrade(infos)
    except Refused as cause:
        remedy = "With --allow-downtime, this command restarts all nodes at once"
        raise Refused(f"nothing was changed, because {cause}. {remedy}") from cause


def _on_all(hosts: Sequence[Host], work: Callable[[Host], None], result: str) -> None:
    def work_and_tell(host: Host) -> None:
        work(host)
        echo(f"{host.wanted.host}: {result}")

    together([partial(work_and_tell, host) for host in hosts])


def _install(changes: dict[Host, plan.Changes], wheel_files: dict[str, bytes]) -> None:
    installer = {}
    if any(own.installs_program or own.packages for own in changes.values()):
        echo("installing, which may take some minutes")
        installer = {name: (shared_files() / name).read_bytes() for name in ("deploy/install.sh", "requirements.lock")}
        installer[wheel.WHEEL_NAME] = wheel.packed(wheel_files)

    def prepare(host: Host) -> None:
        own = changes[host]
        host.prepare(own.packages, [*own.new_paths, *own.replaced_paths], installer if own.installs_program else {})

    _on_all([host for host, own in changes.items() if own.lines(host.wanted)], prepare, "installed")


def _require_no_backups(host: Host, directory: Path) -> None:
    """Hosts without data would found an empty cluster, and applications would use it."""
    if count := int(host.ask("count_backups").text("backups") or 0):
        raise Refused(
            f"no host has data, but {host.wanted.config.backups.repository} has {count:,} backups, so no node was "
            f"started. To restore them, run `quorate deploy {shlex.quote(str(directory))} --restore`. For a new "
            "cluster, give the nodes another repository"
        )


def _start(changes: dict[Host, plan.Changes], access: Access, options: _Options) -> None:
    """Start the new nodes, replace members, and only then restart the others. A rollout needs all members."""
    at_once = {plan.Action.START, plan.Action.RESTART} if options.allows_downtime else {plan.Action.START}
    _on_all([host for host, own in changes.items() if own.action in at_once], Host.start, "started")
    running = {host.wanted.node: host for host, own in changes.items() if own.action in {plan.Action.RESTART} - at_once}
    present = members.present_members(access, options.timeout_s) if running else []
    _on_all([host for node, host in running.items() if node not in present], Host.start, "restarted")
    members.replace_members(
        options.directory,
        [host.wanted for host in changes],
        access,
        options.timeout_s,
        allows_slot_loss=options.allows_slot_loss,
    )

    async def restart(node: int, _address: Address) -> None:
        await asyncio.to_thread(running[node].start)

    if only := [node for node in running if node in present]:
        access.run(
            lambda db: Rollout(cast("RemoteExecutor", db.executor), echo, seconds(options.timeout_s)).restart(
                restart, only=only, allows_slot_loss=options.allows_slot_loss
            )
        )

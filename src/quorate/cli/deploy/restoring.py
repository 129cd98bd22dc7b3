"""`quorate deploy --restore`: one host fetches the backup, and sends the others their directories.

No data passes through the operator's machine, and each host needs room for one PostgreSQL. The nodes start only when
all have their copies, so the first commit is as safe as any other.

The file `restore.json` in the directory of `init` has a `Restore` until the cluster serves. Without it, a repeated
command could not tell the cluster that it has begun from one that was lost.
"""

import itertools
import json
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.runtime import replace_file
from quorate.cli.access import KNOCK_TIMEOUT_S, Access, access_of_directory
from quorate.cli.backup_old_nodes import steps_against_old_nodes
from quorate.cli.backup_options import parse_time
from quorate.cli.deploy import draft
from quorate.cli.deploy.hosts import Found, Host, Job, together
from quorate.cli.deploy.nodes import Wanted
from quorate.cli.output import echo
from quorate.kernel.errors import IndefiniteError, Refused, Unreachable, UsageError
from quorate.node.backups.allowance import size_text

NOTE: Final = "restore.json"


class Restore(msgspec.Struct, frozen=True):
    """One that has begun."""

    # The repository of the lost cluster.
    source: str
    before: str | None
    skipped_count: int
    # The names that the cluster has had since then. A host may still have its file with one of them.
    former_clusters: list[str]
    # The Redis addresses of its last members. Those in the backup may have been replaced since.
    former_members: dict[int, str]
    # Whether all hosts have their data. From then on a node may have run, so nothing is fetched again.
    is_copied: bool = False


def pending(directory: Path) -> Restore | None:
    """Return the restore that an earlier run has left."""
    try:
        return msgspec.json.decode((directory / NOTE).read_bytes(), type=Restore)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as cause:
        raise UsageError(f"{directory / NOTE} is damaged ({cause}); delete it, and begin the restore again") from cause


def forget(directory: Path) -> None:
    """End the restore."""
    (directory / NOTE).unlink(missing_ok=True)


def _note(directory: Path, restore: Restore) -> Restore:
    replace_file(directory / NOTE, msgspec.json.encode(restore))
    return restore


def begin(
    directory: Path, nodes: list[Wanted], hosts: Sequence[str], before: str | None, skipped_count: int
) -> Restore:
    """Rewrite a draft for a new restore, or continue the one that it has. `nodes` are those of its present files."""
    config, restore = nodes[0].config, pending(directory)
    parse_time(before)
    has_other_hosts = any(draft.differences(directory, hosts))
    if restore is not None and restore.is_copied:
        if (restore.before, restore.skipped_count, has_other_hosts) == (before, skipped_count, False):
            return restore
        restore = None
    if restore is None:
        if not config.backups.repository:
            raise UsageError("--restore needs `repository` under [backups] in the files of the nodes")
        if not config.tls.certificate or config.design.machine.SIGNS:
            raise UsageError("--restore needs [tls], and no [signing]; use `quorate backup restore` instead")
        restore = Restore(config.backups.repository, before, skipped_count, [], _addresses_of(nodes))
    _require_no_service([*restore.former_members.values()], access_of_directory(directory))
    if has_other_hosts or config.backups.repository == restore.source:
        draft.found_again(directory, hosts)
        restore = replace(restore, former_clusters=[*restore.former_clusters, config.cluster])
    return _note(directory, replace(restore, before=before, skipped_count=skipped_count))


def _require_no_service(addresses: list[str], access: Access) -> None:
    """A restore stops the old nodes, and lacks their last commits. So it never replaces a cluster that works."""

    def has_leader(address: str) -> bool:
        try:
            answer = access._replace(at=address).ask(b"STATUS", timeout=KNOCK_TIMEOUT_S)
        except Unreachable, IndefiniteError:
            return False
        return json.loads(answer)["leader"] is not None

    with ThreadPoolExecutor(len(addresses)) as pool:
        serving = list(itertools.compress(addresses, pool.map(has_leader, addresses)))
    if serving:
        raise Refused(
            f"nothing was changed, because the cluster still serves at {', '.join(serving)}. To replace one machine, "
            "leave out --restore. To go back in time, stop all nodes first"
        )


def _job_of(restore: Restore, hosts: Sequence[Host]) -> tuple[Host, Job]:
    """Return the host that fetches, which must be the first one with PostgreSQL."""
    with_postgresql = [host for host in hosts if host.wanted.config.postgresql.listen]
    fetcher = min(with_postgresql or hosts, key=lambda host: host.wanted.node)
    return fetcher, Job(
        source=restore.source,
        before=restore.before,
        skipped_count=restore.skipped_count,
        nodes=[host.wanted.node for host in hosts],
        postgresql_nodes=[host.wanted.node for host in with_postgresql],
        fetcher=fetcher.wanted.node,
        command=sys.argv[1:],
    )


def survey(restore: Restore, hosts: Sequence[Host], found: Sequence[Found]) -> int | None:
    """Print what will be restored, and return the major version of its PostgreSQL. The hosts must have Quorate."""
    together([partial(Host.disable, host) for host in hosts])  # after a reboot, they would found an empty cluster
    fetcher, job = _job_of(restore, hosts)
    facts = fetcher.ask("survey", job)
    echo(facts.text("heading"))
    needed_bytes = int(facts.text("bytes") or 0)
    for host, own in zip(hosts, found, strict=True):
        free_bytes = int(own.text("free-kib") or 0) << 10
        if host.wanted.node in job.postgresql_nodes and not own.has("data") and free_bytes < needed_bytes:
            sizes = f"{size_text(needed_bytes)}, but only {size_text(free_bytes)} are free"
            echo(f"{host.wanted.host}: warning: PostgreSQL needs at least {sizes}")  # its file system may compress
    return max(facts.versions("version"), default=None)


def fill(restore: Restore, hosts: Sequence[Host], directory: Path) -> None:
    """Give each host its data directory."""
    fetcher, job = _job_of(restore, hosts)
    if not restore.is_copied:
        fetcher.work("fetch", job)
        others = [host for host in hosts if host is not fetcher]
        sends = [partial(fetcher.work, "send", replace(job, receiver=host.wanted.node)) for host in others]
        together([*(partial(host.work, "receive", job) for host in others), *sends])
        _note(directory, replace(restore, is_copied=True))
    together([partial(host.work, "finish", job) for host in hosts])
    echo("all hosts have the restored data")
    members = _addresses_of([host.wanted for host in hosts])
    for line in steps_against_old_nodes(restore.former_members, members, is_declared=True):
        echo(line)


def _addresses_of(nodes: Sequence[Wanted]) -> dict[int, str]:
    return {wanted.node: wanted.config.redis[wanted.node] for wanted in nodes}

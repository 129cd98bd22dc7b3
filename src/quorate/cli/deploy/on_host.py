"""`python -m quorate.cli.deploy.on_host TASK FILE` works on a host, as the user of the node that the file describes.

The host may be the only machine that reaches the repository. Each task of a restore reads its `Job` from standard
input, and can be interrupted and run again. Until `finish`, the data directory has the identity of an unfinished
restore, so no node starts from it, and all else is in its folder `restored`:

    node-N/     the data directory of node N. On the fetching host, only its own has PostgreSQL
    fetched     on that host, once all are complete: the wish that they fulfil, and a random token
"""

import os
import secrets
import shutil
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, redirect_stderr, suppress
from math import inf
from pathlib import Path
from typing import Final

import msgspec

from quorate.base.runtime import has_identity, lock_directory, raise_file_limit, replace_file, sync_directory
from quorate.cli.backup import restore_into
from quorate.cli.backup_old_nodes import check_stop_old_nodes, leave_notices
from quorate.cli.backup_options import (
    location_for,
    open_replacements,
    open_repository,
    open_timeline,
    parse_time,
    replacement_of,
)
from quorate.cli.backup_reach import command_with, heading, point_before, with_postgresql
from quorate.cli.deploy import transfer
from quorate.cli.deploy.hosts import Job
from quorate.cli.deploy.restoring import NOTE
from quorate.cli.output import echo
from quorate.kernel.errors import Corrupt, QuorateError, Refused, UsageError
from quorate.node import backups
from quorate.node.backups.founding import is_unfinished, require_empty
from quorate.node.backups.reach import time_of
from quorate.node.process.config_file import load_config
from quorate.node.process.lineage import ancestor_of
from quorate.node.process.local_configs import UNFINISHED_RESTORE, is_being_restored
from quorate.node.server import Config
from quorate.postgresql.record import MEMBER_COUNT_MAX

_STAGED: Final = "restored"
_FETCHED: Final = "fetched"
_IDENTITY: Final = "identity.json"
# As in the unit of systemd.
_FILE_COUNT: Final = 65_536


def count_backups(config: Config) -> None:
    """Print how many backups a restore could use."""
    try:
        echo(f"backups {len(backups.open_objects(_last_with_backups(config.backups.repository)).names('backups'))}")
    except (QuorateError, OSError) as cause:
        raise Refused(f"the repository of the backups cannot be read: {cause}") from cause


def _last_with_backups(location: str) -> str:
    """A restored cluster claims its repository long before its first backup ends."""
    while not backups.open_objects(location).names("backups") and (ancestor := ancestor_of(location)):
        location = ancestor.location
    return location


def _require_right_source(config: Config, job: Job) -> None:
    """Raise Refused if an earlier restore has left the wanted state in another repository."""
    advice = f"delete {NOTE}, and make that the `repository` in the files of the nodes"
    if (earlier := _last_with_backups(job.source)) != location_for(job.source):
        raise Refused(
            f"the cluster of {job.source} has no backup yet. It was restored from {earlier}. Make sure that its nodes "
            f"stay off, {advice}"
        )
    own, begun_us = config.backups.repository, 0
    while own != job.source and (ancestor := ancestor_of(own)):
        own, begun_us = ancestor
    if not job.before and (newer := replacement_of(job.source, begun_us)):
        raise Refused(
            f"a restore has already replaced the cluster of {job.source}, so use the directory of that restore. Or "
            f"check with `quorate backup list` that {newer} has production and not a drill, {advice}. For a state of "
            "the replaced cluster, give --before"
        )


def survey(config: Config, job: Job) -> None:
    """Print what the restore will reach, and what it needs."""
    _require_right_source(config, job)
    timeline, point = _point_of(config, job)
    echo(f"heading {heading(point.backup, parse_time(job.before) or inf, time_of(timeline, point))}")
    if point.moment is not None and point.backup.postgresql is not None:
        echo(f"version {point.moment.system.version}\nbytes {point.backup.postgresql.size_bytes}")


def _point_of(config: Config, job: Job) -> tuple[backups.Timeline, backups.Point]:
    source, before_us = location_for(job.source), parse_time(job.before)
    check_stop_old_nodes(source, before_us, has_configs=True)
    timeline = open_timeline(source, config.backups.key, before_us)
    wanted = timeline.latest() if before_us is None else point_before(timeline, before_us)
    return timeline, with_postgresql(timeline, wanted)


def _end_of_source(config: Config, job: Job) -> int:
    """Return the latest time of the old cluster; 0 if only an earlier one can be restored."""
    timeline = backups.Timeline(open_repository(location_for(job.source), config.backups.key))
    with suppress(Corrupt, UsageError):
        return timeline.end_of(timeline.latest().backup)
    return 0


@contextmanager
def _staging(config: Config) -> Iterator[Path]:
    """Lock a data directory that is empty or has an unfinished restore, and yield its folder for the work."""
    if not is_being_restored(data := Path(config.data)):
        require_empty(data)
    with closing(lock_directory(data, node=config.node_id, cluster=UNFINISHED_RESTORE)):
        (data / _STAGED).mkdir(exist_ok=True)
        yield data / _STAGED


def fetch(config: Config, job: Job) -> None:
    """Restore the directories of all nodes here, because those of different restores refuse each other."""
    wish = msgspec.json.encode([config.cluster, job.source, job.before, job.skipped_count])
    with _staging(config) as staged:
        if (staged / _FETCHED).exists() and (staged / _FETCHED).read_bytes().partition(b"\n")[0] == wish:
            echo("the backup has been fetched already")
            return
        former_end_us = _end_of_source(config, job)
        timeline, point = _point_of(config, job)
        nodes = [_config_of(node, config, job, staged) for node in sorted(job.nodes)]
        (staged / _FETCHED).unlink(missing_ok=True)
        sync_directory(staged)
        for path in staged.iterdir():
            if not path.is_dir():
                path.unlink()
            elif not is_unfinished(path) or str(path) not in [node.data for node in nodes]:
                shutil.rmtree(path)
        source, successor = location_for(job.source), backups.Successor(point.backup, is_declared=True)
        restore_into(
            timeline,
            point,
            nodes,
            skipped_count=job.skipped_count,
            programs=config.postgresql.programs,
            keeps_subscriptions=False,
            successor=successor,
            purpose=backups.Purpose(
                source,
                is_copy=False,
                holds_jobs=False,
                shares_postgresql=True,
                replacements=open_replacements(source, config.backups.key),
            ),
        )
        if _end_of_source(config, job) > former_end_us:
            raise Refused(
                f"the old cluster has archived to {source} during the fetch, so it serves again, and was not stopped. "
                f"To keep it, use the files of the nodes that it has, and delete {NOTE}. To replace it, stop its nodes"
            )
        for line in leave_notices(successor.succession, [source], config.backups.key):
            echo(line)
        replace_file(staged / _FETCHED, wish + b"\n" + secrets.token_hex(16).encode())


def _config_of(node: int, own: Config, job: Job, staged: Path) -> Config:
    """Return enough of another node's file for a restore. This host gets no secret of that node."""
    postgresql = own.postgresql if node in job.postgresql_nodes else type(own.postgresql)()
    return msgspec.structs.replace(own, node=node, data=str(staged / f"node-{node}"), postgresql=postgresql)


def send(config: Config, job: Job) -> None:
    """Send the directory of `job.receiver` to its host."""
    staged = Path(config.data, _STAGED)
    folders = {"": staged / f"node-{job.receiver}"}
    postgresql = staged / f"node-{config.node}" / "postgresql"
    if postgresql.exists() and job.receiver in sorted(job.postgresql_nodes)[:MEMBER_COUNT_MAX]:
        folders[postgresql.name] = postgresql
    transfer.send(config, job.receiver, folders, token=(staged / _FETCHED).read_text().partition("\n")[2])


def receive(config: Config, job: Job) -> None:
    """Take the directory of this node from the fetching host."""
    with _staging(config) as staged:
        transfer.receive(config, job.fetcher, staged, f"node-{config.node}", echo)


def finish(config: Config, _job: Job) -> None:
    """Move the directory of this node into its place. All hosts must have theirs."""
    data, staged = Path(config.data), Path(config.data, _STAGED)
    if is_being_restored(data):
        with _staging(config):
            if not has_identity(own := staged / f"node-{config.node}", config.node_id, config.cluster):
                raise Refused(f"{own} is not the restored data of this node; move {data} away, and repeat the command")
            for path in own.iterdir():
                if path.name not in ("lock", _IDENTITY):
                    path.replace(data / path.name)
            sync_directory(data)
            (own / _IDENTITY).replace(data / _IDENTITY)
            sync_directory(data)
    if has_identity(data, config.node_id, config.cluster) and staged.exists():
        shutil.rmtree(staged)


def _end_with_connection() -> None:
    """Without a terminal, only a failed write shows that ssh has ended. The next run needs the locks."""
    with suppress(OSError):
        while True:
            time.sleep(1)
            os.write(1, b"\n")
    os.kill(os.getpid(), signal.SIGTERM)


def main(task: str, file: str) -> None:
    """Run a task. Its progress goes to standard output, and only an error to standard error."""
    config = load_config(Path(file))
    os.environ.update(config.backups.environment)
    raise_file_limit(_FILE_COUNT)
    if task == "count_backups":
        count_backups(config)
        return
    job = msgspec.json.decode(sys.stdin.buffer.read(), type=Job)
    try:
        {one.__name__: one for one in (survey, fetch, send, receive, finish)}[task](config, job)
    except QuorateError as cause:  # it may repeat this command line for another time; the operator needs their own
        raise Refused(str(cause).replace(command_with("", [task, file]), command_with("", job.command))) from cause


if __name__ == "__main__":
    threading.Thread(target=_end_with_connection, daemon=True).start()
    try:
        with redirect_stderr(sys.stdout):
            main(*sys.argv[1:])
    except (QuorateError, OSError) as cause:
        sys.exit(str(cause))

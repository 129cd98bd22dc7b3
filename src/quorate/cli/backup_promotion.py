"""`quorate backup release-jobs` and `promote`, for a restored copy; see `node/server/restored_copy.py`."""

import time
from functools import partial
from typing import Annotated, Final

import msgspec
import typer

from quorate.base.common.restored_copies import CRON_SETTING, Origin
from quorate.cli.access import Access, for_admin
from quorate.cli.backup_old_nodes import check_stop_old_nodes, leave_notices
from quorate.cli.backup_options import BackupKey, open_replacements, open_timeline
from quorate.cli.output import echo
from quorate.kernel.errors import Refused

_OLD: Final = "The repository of the old cluster. Default: the one from which the copy was restored."
_SETTING_TIMEOUT_S: Final = 120
_DATABASES: Final = """SELECT datname, datallowconn FROM pg_database
WHERE datname <> 'template0' AND datconnlimit <> -2 ORDER BY datname"""


@for_admin
def release_jobs(access: Access) -> None:
    """Give the jobs of a restored copy to its workers, and start its pg_cron. It remains a copy."""
    _start_cron(access, _origin_of(access))
    access.ask(b"RESTORED", b"RELEASE")
    echo("the copy now runs its jobs, with their outside effects")


@for_admin
def promote(
    access: Access, old_repository: Annotated[str, typer.Option(help=_OLD)] = "", backup_key: BackupKey = ""
) -> None:
    """Make a restored copy production: move its sequences ahead, run its jobs, and stop the old nodes."""
    from quorate.node.replication import Succession

    origin = _origin_of(access)
    location = old_repository or origin.repository
    if origin.has_succession:
        check_stop_old_nodes(location, None, has_configs=True)
    if origin.system_id:
        _move_sequences(access, origin, location, backup_key)
    _start_cron(access, origin)
    if succession := access.ask(b"RESTORED", b"PROMOTE"):
        for line in leave_notices(msgspec.json.decode(succession, type=Succession), [location], backup_key):
            echo(line)
    else:
        echo("warning: this copy was restored without --config, so it stops no old node; stop them yourself")
    echo("this cluster is now production, and runs its jobs")


def _origin_of(access: Access) -> Origin:
    if not (data := access.ask(b"RESTORED", b"SHOW")):
        raise Refused("this cluster is not a restored copy, so it runs its jobs already")
    return msgspec.json.decode(data, type=Origin)


def _move_sequences(access: Access, origin: Origin, location: str, key_file: str) -> None:
    from quorate.cli.postgresql_access import current_info, superuser_session
    from quorate.node.backups.postgresql.sequences import move_sequences, read_used_values
    from quorate.postgresql.session import Session, quoted_name

    archive, replacements = open_timeline(location, key_file).archive, open_replacements(location, key_file)
    used = read_used_values(archive, origin, time.time_ns() // 1_000, echo, replacements)
    connect = partial(superuser_session, access, current_info(access))
    with connect("postgres") as session:
        is_open = {name: allows == "t" for name, allows in session.rows(_DATABASES)}

    def enter(database: str) -> Session:
        """A closed database is open only for the moment of the login."""
        if is_open[database]:
            return connect(database)
        with connect("postgres") as outside:
            outside.rows(f"ALTER DATABASE {quoted_name(database)} ALLOW_CONNECTIONS true")
            try:
                return connect(database)
            finally:
                outside.rows(f"ALTER DATABASE {quoted_name(database)} ALLOW_CONNECTIONS false")

    for line in move_sequences(enter, is_open, used):
        echo(line)


def _start_cron(access: Access, origin: Origin) -> None:
    from quorate.cli.postgresql_settings import reset_setting

    if origin.has_stopped_cron:
        reset_setting(access, CRON_SETTING, _SETTING_TIMEOUT_S)

"""`quorate postgresql upgrade`: rehearses a major upgrade, and performs it.

The nodes do the work, and the record has its stage. So this command only asks for a stage and watches it.
"""

import sys
import time
from collections.abc import Callable
from typing import Annotated, Final, NamedTuple

import msgspec
import typer

from quorate.cli.access import Access, for_admin
from quorate.cli.arguments import AllowSlotLoss
from quorate.cli.output import echo
from quorate.cli.postgresql_access import (
    ask_all,
    ask_info,
    current_info,
    parsed_info,
    superuser_session,
    wait_for,
    wait_for_standbys,
    wait_for_tested_backup,
)
from quorate.cli.postgresql_in_place import describe_loss, print_plan, wait_for_indexes
from quorate.client.standby_check import SLOT_REMEDY
from quorate.kernel.errors import Refused, UsageError
from quorate.postgresql import search_columns
from quorate.postgresql.channel import UpgradeState
from quorate.postgresql.record import InPlace, Stage, Upgrade
from quorate.postgresql.session import Session
from quorate.postgresql.supervisor.conversion import obstacle_of_streams
from quorate.postgresql.versions import SUPPORTED_VERSIONS, why_unsupported

_ASK_S: Final = 5.0
_POLL_S: Final = 0.5
# A primary looks for new programs every 30 s.
_NOTICE_S: Final = 40.0
# For the margins of the disk.
_SPARE_BYTES: Final = 1 << 30
# The copy of the rehearsal also holds the WAL that is written while it is taken, at this rate or faster.
_COPY_BYTES_PER_S: Final = 50 << 20
_SIZES: Final = """SELECT (SELECT sum(pg_database_size(oid)) FROM pg_database),
  wal_bytes / greatest(60, extract(epoch FROM now() - stats_reset)) FROM pg_stat_wal"""
_ON_SCHEMA: Final = "each member rehearses on its schema; PostgreSQL keeps serving"
_STAGES: Final = {
    Stage.REHEARSING: "rehearsing on a copy; PostgreSQL keeps serving",
    Stage.CONVERTING: "PostgreSQL has stopped serving; converting a copy with pg_upgrade",
    Stage.SPREADING: "the standbys clone the new copy",
    Stage.PREPARING: "the members write their changed pages; PostgreSQL keeps serving",
    Stage.DRAINING: "draining the sessions",
    Stage.CLOSING: "PostgreSQL has stopped serving; the backups take its last commits",
    Stage.STOPPING: "all members stop, and the primary converts the schema with pg_upgrade",
    Stage.LINKING: "each member links its own files",
    Stage.SWITCHED: "the new version is recorded, and starts",
    Stage.RETURNING: "the members stop the new version",
}


class _Options(NamedTuple):
    only_rehearses: bool
    asks: bool
    may_have_stale_search: bool
    may_lose_slots: bool
    is_in_place: bool
    keeps_old: bool

    @property
    def method(self) -> list[bytes]:
        """The last words of a request."""
        if not self.is_in_place:
            return []
        return [b"IN-PLACE", b"KEEP"] if self.keeps_old else [b"IN-PLACE"]


@for_admin
def upgrade(
    access: Access,
    version: Annotated[
        int | None,
        typer.Argument(help="The new major version.", min=SUPPORTED_VERSIONS[0]),
    ] = None,
    rehearse: Annotated[bool, typer.Option("--rehearse", help="Only try it on a copy, or on the schema.")] = False,
    in_place: Annotated[
        bool, typer.Option("--in-place", help="Link the files instead of copying them: seconds, and no second copy.")
    ] = False,
    keep_old: Annotated[
        bool, typer.Option("--keep-old", help="With --in-place: one member stays old and stopped until --delete-old.")
    ] = False,
    go_back: Annotated[
        bool, typer.Option("--go-back", help="Return to that member's old version, and lose all later commits.")
    ] = False,
    yes: Annotated[
        bool, typer.Option("--yes", help="Do not ask after the rehearsal. With --go-back, accept the loss.")
    ] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="End a running upgrade; the old version serves.")] = False,
    delete_old: Annotated[
        bool, typer.Option("--delete-old", help="Delete the copies that the nodes have kept of former versions.")
    ] = False,
    stale_search: Annotated[
        bool, typer.Option("--stale-search", help="Accept that you must compute columns of text search again.")
    ] = False,
    allow_slot_loss: AllowSlotLoss = False,
    timeout: Annotated[
        float, typer.Option(help="Seconds to wait for the nodes, and for a backup that fails.", min=1, max=86_400)
    ] = 3_600,
) -> None:
    """Upgrade to a newer major version, after a rehearsal. PostgreSQL does not serve during the upgrade."""
    if [version is not None, cancel, delete_old, go_back].count(True) != 1 or ((rehearse or in_place) and not version):
        raise UsageError("give one of a version, --cancel, --delete-old and --go-back")
    if version and version not in SUPPORTED_VERSIONS:
        raise UsageError(why_unsupported(version))
    if keep_old and not in_place:
        raise UsageError("--keep-old needs --in-place; an upgrade that copies keeps all old files anyway")
    options = _Options(rehearse, not yes, stale_search, allow_slot_loss or rehearse, in_place, keep_old)
    if cancel:
        echo(f"the upgrade is cancelled; PostgreSQL {_ask(access, b'CANCEL').version} goes on")
    elif go_back:
        _go_back(access, timeout, asks=not yes)
    elif version is None:
        _delete_old(access, timeout)
    elif _has_upgraded(access, version, timeout, options):
        _finish(access, timeout)


def _finish(access: Access, timeout_s: float) -> None:
    """Wait for what follows once the new version serves."""
    state = _ask(access)
    in_place = state.upgrade.in_place if state.upgrade else None
    kept = state.held if isinstance(in_place, InPlace) and in_place.is_kept else 0
    wait_for_standbys(access, timeout_s, ignored_node=kept)
    echo(f"all members{f' but node {kept}' if kept else ''} have PostgreSQL {state.version}")
    if isinstance(in_place, InPlace):
        wait_for_indexes(access, timeout_s)
    if any(status["backups"] for status in ask_all(access).values()):
        echo(f"backups: {wait_for_tested_backup(access, timeout_s, accepts_gaps=True)}")
    if kept:
        echo(f"Node {kept} keeps the old version until you run `quorate postgresql upgrade --delete-old` or --go-back.")
    elif _ask(access).has_former_copies:
        echo("The nodes keep the old files until you run `quorate postgresql upgrade --delete-old`.")


def _ask(access: Access, *args: bytes) -> UpgradeState:
    return msgspec.json.decode(access.ask(b"POSTGRESQL", b"UPGRADE", *args, timeout=_ASK_S), type=UpgradeState)


def _is_in_terminal() -> bool:
    return bool(sys.stdin and sys.stdin.isatty() and sys.stdout.isatty())


def _go_back(access: Access, timeout_s: float, *, asks: bool) -> None:
    state = _ask(access)
    if state.upgrade is None or not state.held:
        raise Refused("no member keeps the old version, so only a restore of a backup leads back")
    echo(describe_loss(state.upgrade, state.held))
    if asks and not _is_in_terminal():
        raise Refused("nothing was changed; to accept that loss, repeat the command with --yes")
    if asks:
        typer.confirm("Go back, and lose those commits?", abort=True)
    end = _follow(access, _ask(access, b"RETURN", state.upgrade.attempt.encode()).upgrade, timeout_s)
    if end.stage is not Stage.RETURNED:
        raise Refused(f"PostgreSQL {end.version} goes on: the way back was cancelled, or the old copy is lost")
    wait_for_standbys(access, timeout_s)
    echo(f"PostgreSQL {end.former_version} serves again; `quorate postgresql status` shows the clones of the others")


def _delete_old(access: Access, timeout_s: float) -> None:
    if (state := _ask(access)).held:
        _ask(access, b"DISCARD")
        wait_for_standbys(access, timeout_s, ignored_node=_absent_member(access))
        echo(f"node {state.held} now has PostgreSQL {state.version}, and no member keeps the old version")
        return
    if not state.has_former_copies:
        echo("the nodes keep no files of a former version")
        return
    wait_for_standbys(access, _NOTICE_S)
    if any(status["backups"] for status in ask_all(access).values()):
        wait_for_tested_backup(access, _ASK_S, accepts_gaps=True, is_patient=False)
    _ask(access, b"DISCARD")
    echo("the nodes now delete the files of the former versions")


def _absent_member(access: Access) -> int:
    """Return one whose node does not answer, or 0. Its loss may be the reason for ending a hold."""
    return min({*ask_info(access)[1].members} - {*ask_all(access)}, default=0)


def _has_upgraded(access: Access, version: int, timeout_s: float, options: _Options) -> bool:
    """Continue from the stage that the cluster has. Return False after a mere rehearsal."""
    state = _ask(access)
    running = state.upgrade if state.upgrade is not None and state.upgrade.is_unfinished else None
    if running is not None and running.version != version:
        raise Refused(f"an upgrade to PostgreSQL {running.version} is running; --cancel ends it")
    if running is not None and running.stage is Stage.RETURNING:
        raise Refused("the cluster is going back to its old version; --cancel ends that")
    if running is not None and isinstance(running.in_place, InPlace) != options.is_in_place:
        raise Refused(
            f"an upgrade {'without' if options.is_in_place else 'with'} --in-place is running; --cancel ends it"
        )
    if running is None:
        if state.version == version:
            return True
        if state.version > version:
            raise Refused(f"the cluster runs PostgreSQL {state.version}, and cannot go back to {version}")
        _check_members(access, version)
        if not options.is_in_place:
            _check_room(access)
        _check_streams(access, may_lose_slots=options.may_lose_slots)
        _note_unaccented_columns(access)
    if (
        running is None or running.stage is Stage.REHEARSING
    ) and state.version < search_columns.FIRST_VERSION <= version:
        _check_search_columns(access, is_accepted=options.may_have_stale_search or options.only_rehearses)
    if running is None:
        running = _ask(access, b"REHEARSE", b"%d" % version, *options.method).upgrade
    result = _follow(access, running, timeout_s)
    if result.stage is Stage.DONE:
        return True
    echo(f"The rehearsal passed in {result.duration_s:,.0f} s.")
    if options.is_in_place:
        print_plan(access, result, keeps_old=options.keeps_old)
    else:
        echo("The upgrade stops PostgreSQL for that and the clones.")
    if options.only_rehearses:
        return False
    if options.asks and _is_in_terminal():
        end = "the way back loses commits" if options.keeps_old else "there is no way back"
        typer.confirm(f"Upgrade now? Once PostgreSQL {version} serves, {end}.", abort=True)
    wait_for_standbys(access, _NOTICE_S)
    _check_streams(access, may_lose_slots=options.may_lose_slots)  # one may have begun during the rehearsal
    _follow(access, _ask(access, b"PERFORM", b"%d" % version, *options.method).upgrade, timeout_s)
    return True


def _check_members(access: Access, version: int) -> None:
    """Raise Refused unless each member has a working copy, and the new programs."""

    def check_programs() -> None:
        if lacking := [node for node, versions in _ask(access).versions.items() if version not in versions]:
            raise Refused(
                f"the nodes {lacking} lack PostgreSQL {version}; install it beside the present version, for example "
                f"with `quorate deploy DIRECTORY --postgresql-version {version}`. Nodes notice it within 30 s"
            )

    wait_for(check_programs, _NOTICE_S)
    wait_for_standbys(access, _NOTICE_S)


def _check_room(access: Access) -> None:
    """Raise Refused unless each member has room for a second copy."""
    info = current_info(access)
    with superuser_session(access, info, "postgres") as session:
        [[size_text, wal_bytes_per_s]] = session.rows(_SIZES)
    size_bytes = int(size_text)
    wal_bytes = round(float(wal_bytes_per_s) * size_bytes / _COPY_BYTES_PER_S)
    for node, status in ask_all(access).items():
        needed_bytes = size_bytes + _SPARE_BYTES + (wal_bytes if node == info.primary else 0)
        if node in info.members and (free_bytes := parsed_info(status["postgresql"]).free_bytes) < needed_bytes:
            raise Refused(
                f"node {node} has {free_bytes >> 20:,} MiB free, but needs {needed_bytes >> 20:,} MiB, because "
                "it keeps the old copy beside the new one and its WAL. With --in-place, it needs no second copy"
            )


def _check_streams(access: Access, *, may_lose_slots: bool) -> None:
    """Raise Refused for a move, a subscription or a slot. A conversion finds the first two only after its copy."""
    with superuser_session(access, ask_info(access)[1], "postgres") as session:
        if obstacle := obstacle_of_streams(session.value):
            raise Refused(obstacle)
    if not may_lose_slots and (names := [slot.name for slot in current_info(access).slots if slot.exists]):
        raise Refused(f"the upgrade loses the replication slots {', '.join(names)}. {SLOT_REMEDY}")


def _columns_of_all_databases(access: Access, find: Callable[[Session], list[str]]) -> list[str]:
    _status, info = ask_info(access)
    with superuser_session(access, info, "postgres") as session:
        databases = search_columns.affected_databases(session)
    names = []
    for database in databases:
        with superuser_session(access, info, database) as session:
            names += [f"{database}.{name}" for name in find(session)]
    return names


def _note_unaccented_columns(access: Access) -> None:
    if names := _columns_of_all_databases(access, search_columns.unaccented_columns):
        echo(
            f"note: the rules of unaccent change between versions. If the generated columns {', '.join(names)} use it, "
            "compute them again after the upgrade: UPDATE their tables, and set the column of the text to itself",
            err=True,
        )


def _check_search_columns(access: Access, *, is_accepted: bool) -> None:
    """Name the columns of text search that the upgrade leaves outdated. Raise Refused unless that is accepted."""
    names = _columns_of_all_databases(
        access, lambda session: [column.name for column in search_columns.affected_columns(session)]
    )
    if not names:
        return
    finding = search_columns.describe(names)
    if not is_accepted:
        raise Refused(f"{finding}. Nothing was changed. Repeat the command with --stale-search, and then do that")
    echo(f"note: {finding}", err=True)


def _follow(access: Access, begun: Upgrade | None, timeout_s: float) -> Upgrade:
    """Print the stages of an attempt, and return its end. Raise Refused if it has failed."""
    assert begun is not None, "the cluster has accepted it"
    now, printed = begun, None
    try:
        while now.is_unfinished:
            if now.stage is not printed:
                is_on_schema = now.stage is Stage.REHEARSING and isinstance(now.in_place, InPlace)
                echo(_ON_SCHEMA if is_on_schema else _STAGES[now.stage])
                printed = now.stage
            time.sleep(_POLL_S)
            found = wait_for(lambda: _ask(access), timeout_s).upgrade
            if found is None or found.attempt != begun.attempt:
                raise Refused("another command has begun an upgrade meanwhile; see `quorate postgresql status`")
            now = found
    except KeyboardInterrupt:
        echo("The nodes go on. Repeat this command to watch them, or run it with --cancel.", err=True)
        raise
    if now.stage is Stage.FAILED:
        what = "rehearsal" if begun.stage is Stage.REHEARSING else "upgrade"
        raise Refused(
            f"the {what} has failed, and PostgreSQL {now.former_version} goes on with all its rows: {now.failure}"
        )
    if now.stage is Stage.DONE:
        echo(f"PostgreSQL {now.version} serves")
    return now

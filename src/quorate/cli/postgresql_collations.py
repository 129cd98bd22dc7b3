"""`quorate postgresql repair-collations`: opens the databases again that an update of glibc or ICU has closed."""

from typing import Annotated, Final

import typer

from quorate.base.common.backend import PostgresqlInfo
from quorate.cli.access import Access, for_admin
from quorate.cli.arguments import AllowSlotLoss
from quorate.cli.output import echo
from quorate.cli.postgresql_access import (
    current_info,
    node_accesses,
    require_slots_without,
    superuser_session,
    wait_for,
)
from quorate.kernel.errors import QuorateError, Refused, UsageError
from quorate.postgresql.collations import OUTDATED, outdated_collations, repair_collations

_WAIT_S: Final = 120.0
_DATABASES: Final = """SELECT datname, datallowconn FROM pg_database
WHERE datname <> 'template0' AND datconnlimit <> -2 ORDER BY 1"""
_NOT_EXAMINED: Final = (
    "the database {0} cannot be examined, because it has ALLOW_CONNECTIONS false. After you allow them, run "
    "`quorate postgresql repair-collations {0}` before anything writes to it"
)


@for_admin
def repair(
    access: Access,
    databases: Annotated[list[str] | None, typer.Argument(help="Only these databases. Default: all.")] = None,
    jobs: Annotated[int, typer.Option(help="How many indexes are rebuilt at a time.", min=1, max=64)] = 4,
    allow_slot_loss: AllowSlotLoss = False,
) -> None:
    """Rebuild the indexes that an update of glibc or ICU has outdated, and record the new versions."""
    info = wait_for(lambda: _serving(access), _WAIT_S)
    with superuser_session(access, info, "postgres") as session:
        is_open = {name: allows == "t" for name, allows in session.rows(_DATABASES)}
    for name in databases or ():
        if name not in is_open:
            raise UsageError(f"the database {name!r} does not exist")
        if not is_open[name]:
            raise Refused(_NOT_EXAMINED.format(name))
    if not databases and _awaits_primary(info):
        if not allow_slot_loss:
            require_slots_without(access, [info.primary])
        echo(f"only node {info.primary}, the primary, still runs with the former libraries, so it is restarted")
        node_accesses(access)[info.primary].ask(b"RESTART")
        former_epoch = info.epoch
        info = wait_for(lambda: _serving(access, after_epoch=former_epoch), _WAIT_S)
    repaired_count, failures, others = 0, [], ""
    for database in databases or is_open:
        try:
            if not is_open[database]:
                echo(f"warning: {_NOT_EXAMINED.format(database)}")
                others = "in the other databases, "
            elif _has_repaired(access, info, database, jobs):
                repaired_count += 1
        except QuorateError as cause:
            failures.append(f"{database}: {cause}")
    if failures:
        raise Refused(f"{'; '.join(failures)}. Correct that with `quorate postgresql shell`, and repeat this command")
    if not repaired_count:
        echo(f"{others}no collation is outdated on the primary, node {info.primary}")
    elif not databases:
        wait_for(lambda: _require_open(access), _WAIT_S)
        echo(f"{others}no collation is outdated, and the databases are open")


def _serving(access: Access, after_epoch: int = 0) -> PostgresqlInfo:
    if not (info := current_info(access)).is_serving or info.epoch <= after_epoch:
        raise Refused("PostgreSQL has no primary yet; `quorate postgresql status` says why")
    return info


def _awaits_primary(info: PostgresqlInfo) -> bool:
    """A rollout stops there, because a switchover would close a database."""
    lacking = {node for node in info.members if OUTDATED in info.lacks.get(node, "")}
    return bool(lacking) and lacking == {*info.members} - {info.primary}


def _has_repaired(access: Access, info: PostgresqlInfo, database: str, job_count: int) -> bool:
    with superuser_session(access, info, database) as session:
        login, outdated = session.login, outdated_collations(session)
    if not outdated:
        return False
    echo(f"{database}: the outdated collations are {', '.join(outdated.values())}")
    failures = repair_collations(
        login, [*outdated], job_count=job_count, report=lambda text: echo(f"{database}: {text}")
    )
    if failures:
        raise Refused(f"it stays closed, because some indexes or partitions are not repaired ({'; '.join(failures)})")
    echo(f"{database}: repaired")
    return True


def _require_open(access: Access) -> None:
    info = _serving(access)
    if OUTDATED in info.lacks.get(info.primary, ""):
        raise Refused(f"node {info.primary} has not opened the databases yet")

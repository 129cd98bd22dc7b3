"""The state and the problems of the real PostgreSQL, in words, for `quorate status` and the console."""

from collections.abc import Iterator
from datetime import UTC, datetime

import msgspec

from quorate.base.common.backend import PostgresqlInfo, PostgresqlLoad, Problem, RelayLoad, SlotInfo
from quorate.kernel.errors import Corrupt
from quorate.node.server.config import Config
from quorate.node.server.postgresql.load_problems import load_problems, problem
from quorate.node.server.postgresql.slot_problems import slot_problems
from quorate.node.server.postgresql.stored_record import PostgresqlRecord
from quorate.postgresql.channel import Report
from quorate.postgresql.collations import OUTDATED
from quorate.postgresql.election import common_versions
from quorate.postgresql.record import Entry, Pause, Readiness, Record, Stage


def describe_postgresql(
    stored: PostgresqlRecord, config: Config, *, has_majority: bool = True
) -> PostgresqlInfo | None:
    """Return what one node knows; None if the cluster runs no PostgreSQL."""
    try:
        record = stored.last_known()
    except Corrupt as cause:
        return PostgresqlInfo(problems=[Problem(str(cause), "QuoratePostgresqlDegraded")])
    if record is None and not config.postgresql.listen:
        return None
    record, report = record or Record(secret=""), stored.report or Report(activity="")
    removed = stored.removed()
    entries = {node: entry for node, entry in sorted(record.nodes.items()) if node not in removed}
    own_entry = entries.get(config.node)
    load = msgspec.json.decode(report.load, type=PostgresqlLoad) if report.load else None
    named_pids = (load.oldest_transaction_pid, load.blocker_pid) if load and report.activity != "standby" else ()
    is_port_down = config.postgresql.listen and not report.is_listening
    info = PostgresqlInfo(
        version=record.version,
        epoch=record.epoch,
        primary=record.primary,
        is_serving=record.is_serving,
        is_paused=record.is_paused,
        successor=record.preferred,
        members=record.members,
        ports={node: entry.port for node, entry in entries.items()},
        servers={node: entry.server for node, entry in entries.items()},
        has_tls=any(entry.has_tls for entry in entries.values()),
        lacks={node: entry.lacks for node, entry in entries.items() if entry.lacks},
        activity=report.activity,
        is_listening=report.is_listening,
        session_count=report.session_count,
        lag_bytes=report.lag_bytes,
        release=report.release,
        session_count_max=report.session_count_max,
        free_bytes=report.free_bytes,
        work_count=report.work_count,
        is_short_of_space=own_entry is not None and own_entry.is_short_of_space,
        load=load,
        port_refusal="its process is not running, or its supervisor is silent" if is_port_down else report.port_refusal,
        client_hosts={pid: report.client_hosts[pid] for pid in named_pids if pid in report.client_hosts},
        relays=tuple(RelayLoad(relay.pid, relay.session_count, relay.processor_s) for relay in report.relays),
        port_processor_s=report.port_processor_s,
        watches_moves=True,
        is_read_only=_is_read_only(record),
        read_port=_read_port(config),
        read_route=report.read_route,
        read_session_count=report.read_session_count,
        oldest_report_s=report.oldest_report_s,
        slots=[SlotInfo(**msgspec.structs.asdict(slot)) for slot in report.slots],
    )
    return _with_problems(info, stored, record, config, has_majority=has_majority)


def _with_problems(
    info: PostgresqlInfo, stored: PostgresqlRecord, record: Record, config: Config, *, has_majority: bool
) -> PostgresqlInfo:
    report, removed = stored.report or Report(activity=""), stored.removed()
    first = [*(problem("Down", text) for text in _of_election(record)), *load_problems(info)]
    # Without a majority the record cannot change, so it goes on naming a primary.
    if record.is_serving and not has_majority and (info.port_refusal or not info.can_commit):
        info = msgspec.structs.replace(info, is_serving=False)
        first.append(problem("Down", "it does not serve, because no majority of the nodes is reachable"))
    own = [*report.problems, *_of_settings(report)]
    if stored.report is None and config.postgresql.listen:
        own.append("its supervisor is starting, or waits for a majority of the nodes")
    problems = [
        *first,
        *(found for node in info.ports for found in _of_entry(node, record.nodes[node])),
        *slot_problems(info),
        *(problem("Degraded", text) for text in _of_record(record, removed)),
        *(Problem(f"PostgreSQL: {text}", "QuoratePostgresqlDegraded") for text in own),
        *(Problem(f"PostgreSQL: {text}", is_note=True) for text in report.notes),
        *(problem("Degraded", text) for text in report.move_problems),
        *(
            Problem(f"PostgreSQL: {text}", is_of_cluster=True, is_note=True)
            for text in (*report.bypasses, *report.move_notes, *_of_upgrade(record))
        ),
    ]
    return msgspec.structs.replace(info, problems=problems)


def _is_read_only(record: Record) -> bool:
    """The primary also stops its writers if too few standbys have room; see `Health`."""
    short = {node for node, entry in record.nodes.items() if entry.is_short_of_space}
    return record.is_serving and (record.primary in short or not record.is_quorum({*record.all_members} - short))


def _read_port(config: Config) -> str:
    if not (listen := config.postgresql.read_listen):
        return ""
    return f"{config.peers[config.node].rpartition(':')[0]}:{listen.rpartition(':')[2]}"


def _of_election(record: Record) -> Iterator[str]:
    if record.is_serving:
        return
    missing = [node for node in record.all_members if node not in record.votes]
    if record.upgrade is not None and record.upgrade.is_unfinished:
        yield f"it does not serve during its upgrade to version {record.upgrade.version} ({record.upgrade.stage.value})"
        if record.stage is not Stage.SWITCHED:  # otherwise this is an ordinary election
            return
    if record.primary:
        yield f"node {record.primary} will serve when a majority of the members {list(record.members)} has its WAL"
    elif not record.has_served:
        if record.nodes and not common_versions(record, tuple(record.nodes)):
            yield "it cannot be created, because no major version is installed on all nodes"
        else:
            yield (
                "it is not created yet. That needs a majority of the nodes with [postgresql], and some seconds; "
                f"so far {sorted(record.nodes)} have that table"
            )
    elif not record.is_quorum(record.votes):
        yield (
            f"there is no primary, because the members {missing} have not voted. They are down, or have lost their "
            "data, and one of them may be the only one with the last commits"
        )
    elif missing and not record.is_quorum(record.votes.keys() - {*record.gone_back}):
        yield (
            f"there is no primary, because the nodes {list(record.gone_back)} have less WAL than they once had, "
            f"as after a reset to a snapshot. Start the members {missing}, which may have the last commits"
        )
    else:
        down = [node for node, vote in record.votes.items() if vote.readiness is Readiness.DOWN]
        yield "there is no primary yet" + (f", and the servers of the nodes {down} do not run" if down else "")


def _of_entry(node: int, entry: Entry) -> Iterator[Problem]:
    if entry.lacks:
        text = f"node {node} lacks {entry.lacks}"
        if OUTDATED in entry.lacks:
            text += (
                "; as the primary it closes such a database. When all machines have the same glibc and ICU, run "
                "`quorate postgresql repair-collations`"
            )
        yield problem("Degraded", text)
    if entry.is_short_of_space:
        yield problem("DiskShort", f"node {node} is short of disk space; as the primary it is read-only")
    if entry.has_damaged_pages:
        yield problem(
            "Degraded",
            f"node {node} has pages with wrong checksums; it is cloned again when a sound node has taken over, and the "
            "others can commit without it",
        )
    if entry.foreign_copy:
        yield problem(
            "Degraded",
            f"node {node} takes no part, because the cluster's record does not know its data. To serve that data, run "
            "`quorate postgresql adopt`. To give it up, stop the node, and move the folder `postgresql` out of its "
            "data directory",
        )


def _of_record(record: Record, removed: tuple[int, ...]) -> Iterator[str]:
    if isinstance(record.pause, Pause):
        end = "`quorate postgresql resume`"
        if record.pause.until_s is not None:
            end = f"{datetime.fromtimestamp(record.pause.until_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
        yield f"it is paused until {end}, so a server that fails is neither replaced nor started again"
    for node in record.leaving:
        if node not in (*record.all_members, *removed):
            yield (
                f"node {node} has no copy that counts, because its removal has begun; if "
                f"`quorate cluster members remove {node}` is not running, repeat it"
            )
    if record.upgrade is not None and record.held:
        yield _cost_of_hold(record, record.upgrade.former_version)
    if record.is_serving and len(record.members) == 2:
        yield f"only the nodes {list(record.members)} have copies, so the loss of either stops it"
    if record.is_serving and len(record.members) == 1 < len(record.nodes.keys() - {*removed}):
        yield f"only node {record.primary} has a copy that counts so far, so there is no failover"
    if record.settings_of_nodes:
        yield (
            f"a change of its settings has reached only the nodes {sorted(record.settings_of_nodes)}; if "
            "`quorate postgresql settings` is not running, repeat it"
        )


def _cost_of_hold(record: Record, version: int) -> str:
    spare_count = len(record.members) - 1 - (len(record.members) // 2 + 1)
    losses = f"{spare_count + 1} other members" if spare_count else "any other member"
    return (
        f"node {record.held} is stopped, and keeps version {version} as a way back. So the loss of {losses} stops "
        "commits. The others keep WAL for it up to max_slot_wal_keep_size, and after that it needs a clone. "
        "`quorate postgresql upgrade --delete-old` converts it, and `--go-back` returns to it without the later commits"
    )


def _of_upgrade(record: Record) -> Iterator[str]:
    if record.upgrade is not None and record.stage is Stage.REHEARSING:
        yield f"an upgrade to version {record.upgrade.version} is being rehearsed"
    elif record.former_system_ids and record.is_serving and not record.held:
        yield "the nodes keep the files of its former version until `quorate postgresql upgrade --delete-old`"


def _of_settings(report: Report) -> Iterator[str]:
    if report.tuned is not None and report.tuned.refusal:
        yield "its server does not work with its settings; the node's log says why"
    elif report.tuned is not None and report.tuned.awaiting_restart:
        yield f"a restart or a switchover is needed for {', '.join(report.tuned.awaiting_restart)}"

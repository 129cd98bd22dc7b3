"""The output of both `status` commands with `--json`. Scripts rely on these fields, so each is chosen by name."""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from quorate.base.common.backend import PostgresqlInfo, Problem, SlotInfo
from quorate.base.common.problems import meaning_of

# The reply of a node to QUORATE.STATUS.
_Status: TypeAlias = Mapping[str, Any]
_NODE_FIELDS: Final = ("node", "role", "term", "commit_index", "applied_index", "version", "format")


def archiver_among(statuses: Iterable[_Status]) -> _Status:
    """Return the status of the node that knows most about the backups."""
    return max(
        statuses, key=lambda status: (status.get("restorable_ms", 0), len(status.get("backups", ""))), default={}
    )


def of_cluster(statuses: Sequence[_Status], silent: Mapping[str, str], problems: Sequence[Problem]) -> str:
    """Return the text of `quorate status --json`."""
    nodes = [
        {
            **{name: status[name] for name in _NODE_FIELDS},
            "unreachable_peers": [peer["node"] for peer in status["peers"] if not peer["reachable"]],
        }
        for status in statuses
    ]
    _term, leader = max(((status["term"], status["leader"] or 0) for status in statuses), default=(0, 0))
    return _to_text({"leader": leader or None, "nodes": nodes, "silent": silent}, archiver_among(statuses), problems)


def notable_sessions(newest: PostgresqlInfo, infos: Mapping[int, PostgresqlInfo]) -> dict[str, tuple[int, str]]:
    """Return the process and the machine of the oldest transaction, and of the one that blocks others longest."""
    primary = infos.get(newest.primary, newest)
    if (load := primary.load) is None:
        return {}
    pids = {"oldest_transaction": load.oldest_transaction_pid, "blocker": load.blocker_pid}
    return {what: (pid, primary.client_hosts.get(pid, "")) for what, pid in pids.items() if pid}


def of_postgresql(
    newest: PostgresqlInfo, infos: Mapping[int, PostgresqlInfo], archiver: _Status, problems: Sequence[Problem]
) -> str:
    """Return the text of `quorate postgresql status --json`."""
    lags = newest.load.replay_lag_bytes if newest.load else {}
    nodes = []
    for node, port in newest.ports.items():
        info = infos.get(node, PostgresqlInfo(activity="no answer"))
        nodes.append(
            {
                "node": node,
                "state": info.activity or "not running",
                "is_member": node in newest.members,
                "release": info.release or None,
                "port": port,
                "port_refusal": info.port_refusal or None,
                "replay_lag_bytes": lags.get(node),
                "session_count": info.session_count if node in infos else None,
                "relays": [
                    {"pid": relay.pid, "session_count": relay.session_count, "processor_s": relay.processor_s}
                    for relay in info.relays
                ],
                "free_bytes": info.free_bytes or None,
                "read_port": _read_port(info, newest.load.standby_xmin_age.get(node) if newest.load else None),
            }
        )
    fields = {
        "primary": newest.primary if newest.is_serving else None,
        "version": newest.version or None,
        "can_commit": newest.can_commit,
        "nodes": nodes,
        "slots": [_slot(slot) for slot in newest.slots],
        "sessions": {
            what: {"pid": pid, "machine": host or None} for what, (pid, host) in notable_sessions(newest, infos).items()
        },
    }
    return _to_text(fields, archiver, problems)


def _slot(slot: SlotInfo) -> dict[str, object]:
    return {
        "name": slot.name,
        "database": slot.database or None,
        "exists": slot.exists,
        "is_active": slot.is_active,
        "held_bytes": slot.held_bytes,
        "is_forgotten": slot.is_forgotten,
        "would_survive": slot.would_survive,
        "copies": slot.copies,
        "risk": slot.risk or None,
        "loss": slot.loss or None,
    }


def _read_port(info: PostgresqlInfo, xmin_age: int | None) -> dict[str, object] | None:
    if not info.read_port:
        return None
    return {
        "address": info.read_port,
        "leads_to": info.read_route or None,
        "session_count": info.read_session_count,
        "oldest_report_s": info.oldest_report_s,
        "xmin_age": xmin_age,
    }


def _to_text(fields: Mapping[str, object], archiver: _Status, problems: Sequence[Problem]) -> str:
    backups = {"text": archiver.get("backups") or None, "restorable_ms": archiver.get("restorable_ms") or None}
    backups["spans"] = archiver.get("backup_spans") or []
    listed = [
        {"text": problem.text, "alert": problem.alert or None, "is_note": problem.is_note}
        | {"effect": meaning_of(problem).effect or None}
        for problem in problems
    ]
    return json.dumps({**fields, "backups": backups, "problems": listed}, indent=2)

"""Changes the members of a deployed cluster, and waits until it works."""

import contextlib
import json
from functools import partial
from pathlib import Path
from typing import Any, Final

from quorate.cli.access import KNOCK_TIMEOUT_S, Access
from quorate.cli.deploy import naming
from quorate.cli.deploy.nodes import Wanted
from quorate.cli.output import echo
from quorate.cli.postgresql_access import (
    ask_all,
    current_info,
    require_slots_without,
    require_sound_backups,
    wait_for,
    wait_for_standbys,
)
from quorate.cli.problems import find_problems, line_of
from quorate.kernel.errors import QuorateError, Refused, Unreachable
from quorate.node.process.provisioning import predecessors_of
from quorate.postgresql.record import MEMBER_COUNT_MAX

# Nodes that have started form a cluster within seconds, unless a firewall is in the way.
_FORMING_S_MAX: Final = 120.0
# A node that has written less during a whole wait is not making a copy.
_PROGRESS_BYTES_MIN: Final = 256 << 20


def status_of(wanted: Wanted, access: Access) -> Any:
    """Return the status of one node."""
    address = wanted.config.redis[wanted.node]
    try:
        return json.loads(access._replace(at=address).ask(b"STATUS", timeout=KNOCK_TIMEOUT_S))
    except Unreachable as cause:
        raise Unreachable(f"this machine does not reach node {wanted.node} at {address}: {cause}") from cause


def _ask_members(access: Access) -> list[int]:
    return [member[b"node"] for member in access.ask(b"MEMBERS", timeout=KNOCK_TIMEOUT_S)]


def present_members(access: Access, timeout_s: float) -> list[int]:
    """Return the ids, once the cluster answers."""
    return wait_for(partial(_ask_members, access), min(timeout_s, _FORMING_S_MAX))


def replace_members(
    directory: Path, nodes: list[Wanted], access: Access, timeout_s: float, *, allows_slot_loss: bool
) -> None:
    """Do what the files have prepared. The former node may be dead, so nothing can wait for it first."""
    for wanted in nodes:
        if wanted.config.design.name != "raft" or not (former := predecessors_of(directory, wanted.node)):
            continue
        members = present_members(access, timeout_s)
        for old in [old for old in former if old in members]:
            if not allows_slot_loss:
                require_slots_without(access, [old])
            addresses = (wanted.config.peers[wanted.node], wanted.config.redis[wanted.node])
            words = [str(word).encode() for word in (old, wanted.node, *addresses)]
            wait_for(partial(access.ask, b"MEMBERS", b"REPLACE", *words), min(timeout_s, _FORMING_S_MAX))
            echo(f"node {wanted.node} has replaced node {old}")
            if not wanted.config.dns_name:
                echo(naming.new_settings(nodes))


def wait_for_cluster(nodes: list[Wanted], access: Access, timeout_s: float) -> list[Wanted]:
    """Return the members, once they reach each other and have their copies of PostgreSQL."""

    def check_nodes() -> list[Wanted]:
        statuses = {wanted.node: status_of(wanted, access) for wanted in nodes}
        members = _ask_members(access) if any(status["leader"] for status in statuses.values()) else list(statuses)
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
    if with_postgresql := {wanted.node for wanted in members if wanted.config.postgresql.listen}:
        _wait_for_copies(with_postgresql, access, timeout_s)
    return members


def _wait_for_copies(nodes: set[int], access: Access, timeout_s: float) -> None:
    """A copy may take hours, so the wait begins again as long as the disk of a node without one fills."""

    def check() -> None:
        info = current_info(access)  # a node that is being replaced may still be a member
        if len(nodes & {*info.members}) < min(len(nodes), MEMBER_COUNT_MAX) or not info.is_serving:
            raise Refused(next((problem.text for problem in info.problems), "PostgreSQL is making its copies"))

    while True:
        before = _room_of_new_nodes(access)
        try:
            wait_for(check, timeout_s)
            info = wait_for_standbys(access, timeout_s)
            break
        except Refused:
            after = _room_of_new_nodes(access)
            if not any(0 < after[node] < before[node] - _PROGRESS_BYTES_MIN for node in after.keys() & before.keys()):
                raise
    echo(f"PostgreSQL {info.version} serves, with its primary on node {info.primary}")


def _room_of_new_nodes(access: Access) -> dict[int, int]:
    """Return the free bytes of the nodes that answer, and have no working server yet."""
    with contextlib.suppress(QuorateError):
        infos = {node: status["postgresql"] for node, status in ask_all(access).items()}
        return {
            node: info["free_bytes"] for node, info in infos.items() if info["activity"] not in ("primary", "standby")
        }
    return {}


def wait_for_archive(access: Access, timeout_s: float) -> None:
    """Return once the backups have advanced. Until then, the status may be that of the former repository or keys."""

    def ask() -> Any:
        return json.loads(access.ask(b"STATUS", timeout=KNOCK_TIMEOUT_S))

    def check() -> None:
        if (status := ask())["restorable_ms"] <= former_ms:
            require_sound_backups(status["backup_problems"])
            raise Refused("backups: nothing new has been archived yet")

    former_ms = wait_for(ask, timeout_s)["restorable_ms"]
    # An idle cluster archives rarely. That key never exists, but its deletion is an entry of the log.
    wait_for(lambda: access.run(lambda db: db.delete("quorate:deploy")), timeout_s)
    wait_for(check, timeout_s, is_patient=True)


def problem_lines(access: Access) -> list[str]:
    """Return what fails `quorate status --check`."""
    status = json.loads(access.ask(b"STATUS", b"PROBLEMS", timeout=KNOCK_TIMEOUT_S))
    return [line_of(problem) for problem in find_problems([status], silent_count=0) if not problem.is_note]

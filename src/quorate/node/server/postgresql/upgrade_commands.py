"""QUORATE.POSTGRESQL UPGRADE: begins and ends the stages of a major upgrade. The supervisors do the work.

UPGRADE                                     → `UpgradeState`
UPGRADE REHEARSE version [IN-PLACE]         converts a copy or the schema, and deletes the result
UPGRADE PERFORM version [IN-PLACE [KEEP]]   needs a rehearsal of that version and method that has passed
UPGRADE CANCEL
UPGRADE DISCARD                             has the nodes give up their copies of former versions
UPGRADE RETURN attempt                      goes back to the held member, and so loses the later commits
"""

import secrets
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.kernel.errors import Refused
from quorate.node.server.postgresql.stored_record import PostgresqlRecord
from quorate.node.store import Reply
from quorate.postgresql.channel import UpgradeState
from quorate.postgresql.in_place import FIRST_VERSION, member_to_hold, returning
from quorate.postgresql.record import BEST_FITNESS, InPlace, Record, Stage

# The nodes of earlier releases cannot read the stages.
_IN_PLACE_FORMAT: Final = 7


async def run_upgrade(stored: PostgresqlRecord, args: list[bytes]) -> Reply:
    """Run the subcommand with the arguments after its name. Each returns the state after it."""
    match args:
        case []:
            record = await stored.update(lambda record: record)
        case [b"REHEARSE" | b"PERFORM" as verb, version] if version.isdigit():
            stage = Stage.REHEARSING if verb == b"REHEARSE" else Stage.CONVERTING
            record = await stored.update(partial(_begun, version=int(version), stage=stage))
        case [b"REHEARSE" | b"PERFORM" as verb, version, b"IN-PLACE", *rest] if version.isdigit() and rest in (
            [],
            [b"KEEP"],
        ):
            if stored.members.first.state.format < _IN_PLACE_FORMAT:
                raise Refused(
                    "an upgrade in place needs a finalized upgrade of Quorate; see `quorate rollout finalize`"
                )
            stage = Stage.REHEARSING if verb == b"REHEARSE" else Stage.PREPARING
            record = await stored.update(
                partial(_begun_in_place, version=int(version), stage=stage, is_kept=bool(rest))
            )
        case [b"RETURN", attempt]:
            record = await stored.update(partial(_returning, attempt=attempt.decode(errors="replace")))
        case [b"CANCEL"]:
            record = await stored.update(_cancelled)
        case [b"DISCARD"]:
            record = await stored.update(_without_former_copies)
        case _:
            raise Refused(
                "QUORATE.POSTGRESQL UPGRADE takes REHEARSE version [IN-PLACE], PERFORM version [IN-PLACE [KEEP]], "
                "CANCEL, DISCARD and RETURN attempt"
            )
    versions = {node: record.nodes[node].versions for node in record.all_members}
    state = UpgradeState(record.version, record.upgrade, versions, bool(record.former_system_ids), record.held)
    return msgspec.json.encode(state)


def _begun(record: Record, *, version: int, stage: Stage, in_place: InPlace | None = None) -> Record:
    last = record.upgrade
    if last is not None and last.is_unfinished:
        raise Refused(f"an upgrade to PostgreSQL {last.version} is running")
    if record.held:
        raise Refused(f"node {record.held} still keeps the version before the last upgrade; --delete-old ends that")
    if version <= record.version:
        raise Refused(f"the cluster runs PostgreSQL {record.version}, so the version must be higher, got {version}")
    # An interrupted removal leaves its node in `leaving`, also when that node is gone.
    is_removing = any(node in record.members for node in record.leaving)
    if not record.is_serving or record.next_members or is_removing or record.preferred:
        raise Refused("PostgreSQL does not serve, or its primary or its members are changing")
    if lacking := [node for node in record.members if version not in record.nodes[node].versions]:
        raise Refused(f"the nodes {lacking} lack PostgreSQL {version}")
    is_rehearsed = last is not None and (last.version, last.stage) == (version, Stage.REHEARSED)
    if stage is not Stage.REHEARSING and not (is_rehearsed and bool(record.in_place) == bool(in_place)):
        raise Refused(f"the upgrade to PostgreSQL {version} has not passed its rehearsal")
    return record.upgrading(version, stage, attempt=secrets.token_hex(8), in_place=in_place)


def _begun_in_place(record: Record, *, version: int, stage: Stage, is_kept: bool) -> Record:
    if version < FIRST_VERSION:
        raise Refused(
            f"an upgrade in place leads only to PostgreSQL {FIRST_VERSION} or later, because earlier versions lose the "
            "statistics of the planner; leave out --in-place"
        )
    if unfit := [node for node in record.members if record.nodes[node].fitness < BEST_FITNESS]:
        raise Refused(f"each member converts its own files, and the nodes {unfit} have a problem; see `quorate status`")
    held = member_to_hold(record)
    if is_kept and not held:
        raise Refused("no member can keep the old version, because commits need all members; leave out --keep-old")
    begun = _begun(record, version=version, stage=stage, in_place=InPlace(held=held, is_kept=is_kept))
    if stage is Stage.PREPARING and record.in_place and (new := sorted({*record.members} - {*record.in_place.done})):
        raise Refused(f"the nodes {new} have become members after the rehearsal; repeat it")
    return begun


def _returning(record: Record, *, attempt: str) -> Record:
    """The administrator has agreed to lose the commits after one attempt, and not after any other."""
    if record.upgrade is None or record.upgrade.attempt != attempt or not record.held:
        raise Refused("no member keeps the old version, so only a restore of a backup leads back")
    if record.upgrade.former_version not in record.nodes[record.held].versions:
        raise Refused(f"node {record.held} lacks PostgreSQL {record.upgrade.former_version}; install it again first")
    return record if record.stage is Stage.RETURNING else returning(record)


def _cancelled(record: Record) -> Record:
    if record.stage is Stage.RETURNING:
        return record.at_stage(Stage.SWITCHED)
    if record.upgrade is None or not record.upgrade.is_running:
        raise Refused(f"no upgrade is running; the cluster has PostgreSQL {record.version}")
    return record.without_upgrade("it was cancelled")


def _without_former_copies(record: Record) -> Record:
    if record.held and record.stage is not Stage.RETURNING:  # also without a primary, which may need this member
        return record.with_in_place(held=0)
    if not record.is_serving or (record.upgrade is not None and record.upgrade.is_running):
        raise Refused("PostgreSQL does not serve, or is being upgraded, so all copies are kept")
    return replace(record.discarding(*record.former_system_ids), former_system_ids=())

"""QUORATE.RESTORED: a cluster that was restored without replacing production is a copy, and runs none of its jobs.

SHOW      → the `Origin` as JSON; nil if the cluster is not a copy
RELEASE   gives the jobs to workers
PROMOTE   makes it production. → the `Succession` that stops the old nodes, as JSON; nil if they are unknown

A restore writes both system keys to each group, because each group decides on its own queues.
"""

import msgspec

from quorate.base.common.caller import reply_to
from quorate.base.common.restored_copies import COPY_KEY, HELD_JOBS_KEY, HELD_TEXT, RELEASED_TEXT, Origin
from quorate.kernel.errors import Refused
from quorate.node.replication import SUCCESSIONS, SUCCESSIONS_KEY, Succession
from quorate.node.server.members import Members
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import OK, Command, NodeInfo, Reply


async def run_restored(members: Members, args: list[bytes]) -> Reply:
    """Run a subcommand. After an indefinite error, it may be repeated."""
    stored = await members.run([b"GET", COPY_KEY])
    if args == [b"SHOW"]:
        return stored
    if args not in ([b"RELEASE"], [b"PROMOTE"]):
        raise Refused("QUORATE.RESTORED takes SHOW, RELEASE or PROMOTE")
    if not isinstance(stored, bytes):
        raise Refused("this cluster is not a restored copy")
    if args == [b"RELEASE"]:
        await _delete(members, HELD_JOBS_KEY)
        return OK
    succession = await _declare(members) if msgspec.json.decode(stored, type=Origin).has_succession else None
    await _delete(members, HELD_JOBS_KEY, COPY_KEY)
    return None if succession is None else msgspec.json.encode(succession)


async def _declare(members: Members) -> Succession:
    """It gets a new time, because an old node that has met the copy ignores the former one."""
    data = await members.run([b"GET", SUCCESSIONS_KEY])
    assert isinstance(data, bytes), "the restore has stored it"
    *earlier, own = SUCCESSIONS.decode(data)
    time_us = max(own.time_us + 1, members.first.context.clock.wall_ns() // 1_000)
    declared = Succession(time_us, own.directories, is_declared=True)
    await members.run([b"SET", SUCCESSIONS_KEY, SUCCESSIONS.encode((*earlier, declared))])
    return declared


async def _delete(members: Members, *keys: bytes) -> None:
    """The first group comes last, because the status shows that one."""
    for _group, replica in sorted(members.groups.items(), reverse=True):
        await reply_to(replica.group.write, Command(SYSTEM_DB, [b"DEL", *keys]))


def describe_copy(members: Members, info: NodeInfo) -> None:
    """Add to a status that the cluster is a copy, if it is."""
    if members.query([b"EXISTS", COPY_KEY]) == 1:
        info.restored_copy = HELD_TEXT if members.query([b"EXISTS", HELD_JOBS_KEY]) == 1 else RELEASED_TEXT
        info.dns_name = ""  # it leads to production

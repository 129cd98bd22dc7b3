"""The subcommands of QUORATE.BACKUP by which a repository tells a cluster from its copies; see `backups/ownership.py`.

WRITER history WHO mark*       → `Writer`
WRITER history MARK new old*   stores a random mark, and forgets others
WRITER history FORKS text      stores what all nodes report about other writers; empty if there are none
WRITER history DETACH          forgets the history, so that the next backup begins a new one
"""

from typing import Final

import msgspec

from quorate.base.common.restore_tests import RESTORE_DURATION
from quorate.kernel.errors import Refused
from quorate.node.server.members import Members
from quorate.node.server.raft_recovery import BACKUP_TIMES
from quorate.node.store import OK, Reply

FORKED: Final = "the repository has forked: "
_MARKS: Final = b"backup:marks"
_FORKS: Final = b"backup:forks"
_PROBLEMS: Final = (b"backup:problems", b"backup:side-problems")
_OF_HISTORY: Final = (
    b"backup:history",
    b"backup:archived",
    _MARKS,
    _FORKS,
    *_PROBLEMS,
    *BACKUP_TIMES,
    RESTORE_DURATION,
)


class Place(msgspec.Struct, frozen=True):
    """Where a member runs, in its own words. Of a member that has never answered, only `redis` is known."""

    node: int
    redis: str
    peer: str = ""
    data: str = ""
    host: str = ""

    def is_like(self, other: "Place") -> bool:
        """Return whether both may be the same member. The name of a host does not count: containers change it."""
        if self.node != other.node:
            return False
        if self.data and other.data:
            return (self.peer, self.data) == (other.peer, other.data)
        return self.redis == other.redis or not (self.redis and other.redis)

    def __str__(self) -> str:
        if self.data:
            return f"node {self.node} at {self.peer} in {self.data} on {self.host or 'an unnamed host'}"
        return f"node {self.node} at {self.redis or 'an unknown address'}"


class Writer(msgspec.Struct, frozen=True):
    """The answer of one node."""

    place: Place
    # Those of the given marks that its cluster has.
    marks: list[str]
    forks: str


def fork_report(members: Members) -> str:
    """Return the text of the last FORKS."""
    text = members.query([b"GET", _FORKS])
    return text.decode(errors="replace") if isinstance(text, bytes) else ""


async def run_writer(members: Members, args: list[bytes]) -> Reply:
    """Run a subcommand on a node that has all acknowledged writes."""
    match args:
        case [b"WHO", *marks]:
            config = members.first.context.config
            redis = members.redis_address(config.node_id)
            place = Place(config.node, redis, config.peers[config.node], members.data_path, members.host_name)
            known = [one.decode(errors="replace") for one in marks if members.query([b"HEXISTS", _MARKS, one])]
            return msgspec.msgpack.encode(Writer(place, known, fork_report(members)))
        case [b"MARK", new, *old]:
            await members.run([b"HSET", _MARKS, new, b""])
            if old:
                await members.run([b"HDEL", _MARKS, *old])
        case [b"FORKS", text]:
            await members.run([b"SET", _FORKS, text])
        case [b"DETACH"]:
            await members.run([b"DEL", *_OF_HISTORY])
        case _:
            raise Refused("QUORATE.BACKUP WRITER takes WHO, MARK, FORKS and DETACH")
    return OK

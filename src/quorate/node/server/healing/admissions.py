"""Admissions: the leader decides, through the log of the first group, that a member continues with another directory.

From then on its earlier directory is refused forever. A damaged member first gets an admission that names no directory,
which makes it stop and empty its own. So the leader chooses the moment, and rebuilds one node at a time.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from quorate.kernel import Codec, NodeId, seconds
from quorate.kernel.errors import Refused
from quorate.node.replication import Admission, last_admission
from quorate.node.server.founding import FOUNDING_FORMAT, Founding
from quorate.node.server.healing.risks import require_dispensable
from quorate.node.server.healing.tasks import Repairs
from quorate.node.server.members import Members
from quorate.node.server.part import Part

log = logging.getLogger("quorate.healing")

_KEY: Final = b"directories:admitted"
_TABLES: Final[Codec[dict[NodeId, Admission]]] = Codec(dict[NodeId, Admission])
_NO_DIRECTORY: Final = -1
_PETITION_SPAN: Final = seconds(2)
"""A node repeats its petition twice a second. Without that it may have its old directory back."""


class Admissions:
    """Follows the admissions in the log; on the leader, also grants them."""

    def __init__(
        self, members: Members, founding: Founding, repairs: Repairs, parts: Callable[[], Iterable[Part]]
    ) -> None:
        self._context = members.first.context
        self._members = members
        self._founding = founding
        self._repairs = repairs
        self._parts = parts
        self._deciding = asyncio.Lock()

    def _read(self) -> tuple[dict[NodeId, Admission], int]:
        reply: Any = self._members.query([b"QUORATE.GET", _KEY])
        return _TABLES.decode(reply[0]) if reply[0] else {}, reply[1]

    def look(self) -> None:
        """Do what is due."""
        if self._founding.cluster_id is not None:
            self._founding.learn(self._read()[0])
        for node in self._members.first.configuration.members if self._members.is_leader else ():
            if self._wanted_directory(node):
                self._repairs.begin(f"rebuild node {node}", partial(self._admit, node))

    def _wanted_directory(self, node: NodeId) -> int:
        """Return the directory for the admission that a node needs; 0 if it needs none."""
        links = self._context.links
        if links.is_up(node):
            directory = _NO_DIRECTORY if links.conditions[node].is_damaged else 0
        else:
            directory, asked_at = self._founding.petitions.get(node, (0, 0))
            directory *= self._context.env.clock.now() < asked_at + _PETITION_SPAN
        return 0 if node in links.admissions and links.admissions[node].directory == directory else directory

    async def _admit(self, node: NodeId) -> None:
        members, context = self._members, self._context
        if members.first.state.format < FOUNDING_FORMAT:
            raise Refused("the upgrade is not finalized; use `quorate cluster members replace`")
        async with self._deciding:
            working = await members.working()
            table, version = self._read()
            self._founding.learn(table)
            if not (directory := self._wanted_directory(node)):
                return
            if directory == _NO_DIRECTORY:
                self._require_calm(working)
            require_dispensable(self._parts(), node, [one for one in working if one != node])
            # Those of removed members stay, because a node that is far behind may not know of the removal.
            table = table | {node: Admission(last_admission(table) + 1, directory)}
            await members.run([b"QUORATE.PUT", _KEY, _TABLES.encode(table), b"VERSION", b"%d" % version])
            log.warning("node %d: the data of node %d is lost or damaged; rebuilding it", context.env.node, node)
            self._founding.learn(table)

    def _require_calm(self, working: list[NodeId]) -> None:
        """Raise Refused unless a node that still votes may be stopped."""
        links = self._context.links
        if links.conditions[self._context.env.node].is_damaged:
            raise Refused("the leader is damaged too")
        retired = [node for node, one in links.admissions.items() if one.directory == _NO_DIRECTORY]
        if away := [
            node for node in self._members.first.configuration.voters if node not in working or node in retired
        ]:
            raise Refused(f"nodes {away} are down or behind")

    def check_invariants(self) -> None:
        """Assert that the admissions which peers have reported agree with those in the log."""
        known = {*self._read()[0].items(), *self._context.links.admissions.items()}
        assert len({one.number for _node, one in known}) == len(known), "a number names one admission"

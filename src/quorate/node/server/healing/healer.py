"""Healer: connects the kinds of healing to a node, and describes them in its status."""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from quorate.base.common.caller import reply_to
from quorate.kernel import Instant, milliseconds, seconds
from quorate.kernel.errors import Unreachable
from quorate.node.replication import last_admission
from quorate.node.server.founding import Founding
from quorate.node.server.handover import Handover
from quorate.node.server.healing.admissions import Admissions
from quorate.node.server.healing.rejoin import Rejoin
from quorate.node.server.healing.replacements import Replacements
from quorate.node.server.healing.scrubber import Scrubber
from quorate.node.server.healing.slow_disk import SlowDisk
from quorate.node.server.healing.tasks import Repairs
from quorate.node.server.majorities import has_majority
from quorate.node.server.members import Members
from quorate.node.server.part import Part, PartContext
from quorate.node.server.raft_part import Replica
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import OK, Command, NodeInfo, Reply

_STUCK_TIMEOUT: Final = milliseconds(500)
_GIVE_WAY_INTERVAL: Final = seconds(2)
"""A leader accepts no writes during a transfer, and the transfer may fail."""


class Healer:
    """The healing of one node.

    Args:
        parts: Returns the parts that are in use.
    """

    def __init__(
        self,
        context: PartContext,
        members: Members,
        founding: Founding,
        handover: Handover,
        parts: Callable[[], Iterable[Part]],
    ) -> None:
        repairs = self._repairs = Repairs(context.env.background)
        self.rejoin = Rejoin(context, founding, repairs, parts)
        self.replacements = Replacements(members, repairs, parts)
        self._admissions = Admissions(members, founding, repairs, parts)
        self._scrubber = Scrubber(context, repairs, parts)
        self._disk = SlowDisk(context)
        self._context = context
        self._members = members
        self._founding = founding
        self._handover = handover
        self._parts = parts
        self._give_way_at: int = context.env.clock.now()

    def start(self) -> list[Callable[[], None]]:
        """Return the work for every 200 ms. Call it before the parts start."""
        self.rejoin.follow_record()
        looks: list[Callable[[], None]] = [
            self._disk.look,
            self._scrubber.look,
            self._maybe_give_way,
            self._release_clients,
        ]
        if self._context.config.design.name == "raft" and self._context.config.listen.peer:
            looks += [self._admissions.look, self.rejoin.look, self.replacements.look]
        return [*looks, self._repairs.look]

    async def stop(self) -> None:
        """End all work."""
        await self._repairs.stop()
        await self._founding.stop()

    def _maybe_give_way(self) -> None:
        context = self._context
        own, now = context.links.conditions[context.env.node], context.env.clock.now()
        is_replaced = (
            context.env.node in self._members.first.configuration.learners
            and context.env.node in self.replacements.pairs()
        )
        if (own.is_slow or own.is_damaged or is_replaced) and now >= self._give_way_at:
            self._give_way_at = now + _GIVE_WAY_INTERVAL
            self._handover.give_way()

    @property
    def _are_others_better(self) -> bool:
        """Whether most voters are well. If not, a load balancer must not take all the others out of service."""
        context, voters = self._context, self._members.first.configuration.voters
        return has_majority(
            voters, [node for node in voters if context.is_fit(node) and not context.space.is_short_at(node)]
        )

    def _release_clients(self) -> None:
        """Time requests out early while this node cannot store entries, so that they are repeated on another one."""
        context = self._context
        if (self._disk.is_hanging or context.wal.is_full) and self._are_others_better:
            for part in self._parts():
                if isinstance(part, Replica):
                    part.group.expire(
                        Instant(context.env.clock.now() + context.config.request_timeout - _STUCK_TIMEOUT)
                    )

    def _problems(self) -> Iterator[tuple[str, bool]]:
        """Yield what is wrong with this node, and whether clients should use another one."""
        context, are_others_better = self._context, self._are_others_better
        own = context.links.conditions[context.env.node]
        if own.is_rejoining or self._founding.is_removed:
            refusal = self._founding.refusal
            yield refusal or "this node is getting its keyspaces back from its peers", True
        if own.is_damaged:
            yield "the data of this node is damaged; its log has the details", are_others_better
        if self._disk.is_hanging:
            yield "the disk of this node hangs", True
        elif own.is_slow:
            yield (
                f"the disk of this node is slow: syncs take over {context.config.timing.slow_sync_ms} ms",
                are_others_better,
            )

    async def probe(self) -> Reply:
        """Do a linearizable read. Raise Unreachable if clients should use another node."""
        for text, is_ailment in self._problems():
            if is_ailment:
                raise Unreachable(text)
        if not self._context.config.audit:
            await reply_to(self._members.first.group.read, Command(SYSTEM_DB, [b"EXISTS", b"-"]))
        return OK

    def describe(self, info: NodeInfo) -> None:
        """Add the cluster, the problems and the metrics to a status."""
        self._founding.describe(info)
        links, scrubber, obstacles = self._context.links, self._scrubber, self._repairs.obstacles()
        for text, is_ailment in self._problems():
            (info.ailments if is_ailment else info.repairs).append(text)
        info.repairs += [f"node {new} is replacing node {old}" for old, new in self.replacements.pairs().items()]
        info.repairs += [f"the copies of {name} differ, and no majority agrees" for name in scrubber.disputed]
        info.repairs += obstacles
        if self._founding.is_removed:  # its copy of the log has ended
            info.repairs, info.leader_address = [], None
        own = links.conditions[info.node]
        info.standing = "removed" if self._founding.is_removed else "spare" * (info.node in self.replacements.spares())
        info.counters |= {
            "disk_is_slow": int(own.is_slow),
            "data_is_damaged": int(own.is_damaged or bool(scrubber.disputed)),
            "is_rejoining": int(own.is_rejoining),
            "last_admission": last_admission(links.admissions),
            "repairs_blocked": len(obstacles),
            "spares": len(self.replacements.spares()),
            "scrub_passes": scrubber.pass_count,
            "scrub_read_bytes": scrubber.read_bytes,
        }

    def check_invariants(self) -> None:
        """Assert those of the parts that follow replicated state."""
        for part in (self._founding, self._admissions, self.rejoin, self.replacements):
            part.check_invariants()

"""Timekeeping: connects the trusted clock of a node with its peers and its groups, and reports on both."""

import logging
from collections.abc import Mapping
from functools import partial
from typing import Final

from quorate.base.env import Env
from quorate.kernel import MILLISECOND, GroupId, NodeId
from quorate.node.replication import Kind, Links, Stamps, TrustedClock, stamp_of
from quorate.node.server.raft_part import Replica
from quorate.node.store import KeyValueStore, NodeInfo, log_time

log = logging.getLogger("quorate.clock")

# States of earlier formats do not follow a clock that is set back.
_SINCE_FORMAT: Final = 3


class Timekeeping:
    """The time of one node. `replicas` is filled before `start`."""

    def __init__(self, env: Env, links: Links, replicas: Mapping[GroupId, Replica]) -> None:
        self._node = env.node
        self._links = links
        self._replicas = replicas
        # Group → the offset of its log time that was last logged.
        self._offsets_ms: dict[GroupId, int] = {}
        self.clock = TrustedClock(env.clock, env.node, links, self._voters)

    def _voters(self) -> list[NodeId]:
        first = self._replicas.get(GroupId(1))
        return list(first.configuration.voters) if first is not None else []

    def start(self, *, is_server: bool) -> None:
        """Begin to stamp the entries of the groups. Call it before any link exists.

        Only a server doubts a long downtime. A program with an embedded store may always end before the hold does.
        """
        lasts = {group: _last_stamp(replica) for group, replica in self._replicas.items()}
        self.clock.resume(max(time_ms for _index, time_ms in lasts.values()), may_hold=is_server)
        self._links.on_frame(Kind.CLOCK_QUESTION, self.clock.on_question)
        self._links.on_frame(Kind.CLOCK_ANSWER, self.clock.on_answer)
        self._links.on_found(self.clock.ask)
        for group, replica in self._replicas.items():
            self._offsets_ms[group] = replica.state.log_time.offset_ms
            replica.group.stamps = Stamps(partial(self._stamp, replica.state, *lasts[group]), replica.state.needs_entry)

    def _stamp(self, state: KeyValueStore, last_index: int, last_ms: int) -> int:
        """Return the stamp for a new entry, given the last one from before the start, which may not be applied yet."""
        time_ms = max(self.clock.wall_ns() // MILLISECOND, 0)
        if state.format < _SINCE_FORMAT:
            return time_ms
        log_ms = last_ms if state.applied_index < last_index else state.time_ms - state.log_time.offset_ms
        flags = (log_time.SET_BACK if log_ms - time_ms > log_time.STEP_MS_MIN else 0) | (
            log_time.PROVISIONAL if self.clock.is_provisional else 0
        )
        return time_ms | flags

    def look(self) -> None:
        """Compare the clocks, and log corrections of log time."""
        self.clock.look()
        for group, replica in self._replicas.items():
            if step_ms := self._offsets_ms[group] - replica.state.log_time.offset_ms:
                self._offsets_ms[group] -= step_ms
                log.warning("group %d: the time of the log was corrected by %+.1f s", group, step_ms / 1_000)

    def describe(self, info: NodeInfo) -> None:
        """Add the metrics and the problems of the clocks to the status of the node."""
        states = [replica.state for replica in self._replicas.values()]
        ahead_ms = max(0, max(state.date_ms for state in states) - self.clock.wall_ns() // MILLISECOND)
        info.counters |= {
            "clock_error_ms": self.clock.error_ns // MILLISECOND,
            "clock_jumps": self.clock.jump_count,
            "log_time_ahead_ms": ahead_ms,
            "log_time_corrections": sum(state.log_time.step_count for state in states),
        }
        if problem := self.clock.problem():
            info.clock_problems.append(problem)
        if ahead_ms > log_time.STEP_MS_MIN:
            advice = "; `quorate rollout finalize` corrects it" if info.format < _SINCE_FORMAT else ""
            info.clock_problems.append(f"log time is {ahead_ms // 1_000:,} s ahead of the clock{advice}")


def _last_stamp(replica: Replica) -> tuple[int, int]:
    """Return index and time of the last stamped entry that a group has on this node; the time is 0 if it has none."""
    for entry in reversed(replica.machine.held_entries()):
        if stamp := stamp_of(entry):
            return entry.index, stamp[0] & log_time.STAMP_MS_MASK
    return 0, replica.state.date_ms

"""Drills: faults that an operator causes on one node of a test cluster. Each ends by itself.

They delay or drop work, which every protocol tolerates; they never change what is stored. A restart ends them.
"""

import logging
from typing import Final

from quorate.base.env import Timer
from quorate.kernel import SECOND, milliseconds
from quorate.kernel.errors import Refused
from quorate.node.server.node import Node
from quorate.node.store import Answer

log = logging.getLogger("quorate.drills")

_KINDS: Final = ("isolate", "slow-network", "slow-disk", "short-disk", "move-leader", "stop")
_DURATION_S_MAX: Final = 3_600
_SYNC_DELAY_S: Final = 0.5
_TICK_INTERVAL: Final = milliseconds(200)


class Drills:
    """Runs at most one drill at a time."""

    def __init__(self, node: Node) -> None:
        self.kind = ""
        self._node = node
        self._deadline = 0
        self._timer: Timer | None = None

    @property
    def remaining_s(self) -> int:
        """The time until the drill ends, rounded up; 0 without one."""
        return max(0, (self._deadline - self._node.env.clock.now()) // SECOND) + 1 if self.kind else 0

    def start(self, kind: str, duration_s: int) -> None:
        """Replace the current drill. Raise Refused, and change nothing, if that is not possible."""
        if not self._node.config.drills:
            raise Refused("drills are disabled; on a test cluster, set drills = true")
        if kind not in _KINDS:
            raise Refused(f"the drill must be one of {', '.join(_KINDS)}, got {kind!r}")
        if not 1 <= duration_s <= _DURATION_S_MAX:
            raise Refused(f"a drill must last between 1 and {_DURATION_S_MAX} s, got {duration_s}")
        if kind == "move-leader":
            self._move_leader()
            return
        self.stop()
        if kind != "stop":
            log.warning("the drill %s starts, and lasts %d s", kind, duration_s)
            self._deadline = self._node.env.clock.now() + duration_s * SECOND
            self._set(kind)
            env = self._node.env
            self._timer = env.background.every(env.clock, _TICK_INTERVAL, self._tick, "drill")
            self._tick()

    def stop(self) -> None:
        """End the current drill, if there is one."""
        if self._timer is not None:
            log.info("the drill %s has ended", self.kind)
            self._timer.cancel()
            self._timer = None
            self._set("")

    def _set(self, kind: str) -> None:
        self.kind, node = kind, self._node
        node.links.set_isolated(is_isolated=kind == "isolate")
        node.links.is_held = kind == "slow-network"
        node.wal.sync_delay_s = _SYNC_DELAY_S if kind == "slow-disk" else 0
        node.context.space.is_drilled = kind == "short-disk"
        node.turn.ask()

    def _tick(self) -> None:
        clock = self._node.env.clock
        self._node.links.flush(is_forced=True)
        if clock.now() >= self._deadline:
            self.stop()

    def _move_leader(self) -> None:
        node, first = self._node, self._node.first
        if not (first.machine.HAS_LEADER and first.group.is_leader):
            raise Refused("this node does not lead; start this drill on the leader")
        successors = [one for one in node.info().in_sync or first.configuration.voters if node.links.is_up(one)]
        if not successors:
            raise Refused("no other node can lead now")
        successor = max(successors, key=first.machine.match_index_of)
        log.warning("the drill move-leader asks node %d to lead", successor)
        node.admin(b"TRANSFER", [b"%d" % successor], Answer())

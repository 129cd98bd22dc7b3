"""Three-phase commit: it does not block when nodes crash, but a partition can split its outcome. Only for study.

Theory. No node commits until all running nodes are precommitted, and no node aborts while a running one is. So any node
that has not crashed can finish from its own phase: it moves the others to that phase, and then commits if it is
precommitted and aborts if not. The argument takes silence for a crash. In a partition, each side does that.

States      working → prepared ⇄ precommitted → committed; working or prepared → aborted.
Messages    Those of two-phase commit, Move, Moved.
Source      Skeen 1981, "Nonblocking commit protocols" (backup coordinators); Bernstein et al. 1987, section 7.5.
Deviations  After all nodes have crashed, they wait for all to return, not only for the last one that failed.
"""

from quorate.kernel import Message, NodeId, Send, marks
from quorate.protocols.commit import messages as m
from quorate.protocols.commit.two_phase import TwoPhase


class ThreePhase(TwoPhase):
    """The coordinator or a participant of one transaction."""

    def _on_all_votes(self) -> None:
        self._enter("precommitted")
        self._request(m.Move("precommitted"))

    def _on_message(self, sender: NodeId, message: Message) -> None:
        match message, self.request:
            case m.Move(phase), _ if self.phase != "working":
                self._enter(phase)
                self._emit(Send(sender, m.Moved()))
                self.request, self.responses = None, {}
                self._wait()
            case m.Moved(), m.Move():
                self.responses[sender] = message
                if not self._missing():
                    self._finish()
            case _:
                super()._on_message(sender, message)

    def _terminate(self) -> None:
        if isinstance(self.request, m.Move):
            self._finish()
        elif self.request is None or (backup := self._backup()) is None:
            super()._terminate()
        elif backup == self.config.node:
            marks.hit("commit: a backup coordinator takes over")
            self._take_over()
        else:
            self._request(m.Ask())

    def _backup(self) -> NodeId | None:
        """Return the first responding node that has not restarted: one that has may have missed a `Move`."""
        responses = {self.config.node: m.InDoubt(self.has_restarted), **self.responses}
        for node in self.config.nodes:
            if responses.get(node) == m.InDoubt(has_restarted=False):
                return node
        return None if self._missing() else self.config.nodes[0]

    def _take_over(self) -> None:
        # This node may crash right after it decides. Its successor must then be in the same phase.
        self._request(m.Move("precommitted" if self.phase == "precommitted" else "prepared"))

    def _finish(self) -> None:
        self._learn("committed" if self.phase == "precommitted" else "aborted", tell=self.peers)

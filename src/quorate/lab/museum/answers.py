"""Bugs in replies: clients get a wrong outcome."""

from typing import Any

from quorate.kernel import NodeId
from quorate.lab.museum.bug import exhibit
from quorate.node.replication import Group
from quorate.node.store import OK

TROUBLE = {
    "aims": {"isolate a proposing leader": 0.5, "crash a proposing leader": 0.4, "pause a proposing leader": 0.3},
}


@exhibit(
    name="timeout-told-as-failure",
    story="""A request that got no reply in time is reported as failed, meaning definitely not applied.
It was still in flight, and is applied later.""",
    source="Jepsen: indeterminate is not failed",
    layer="replication",
    caught_by=("not linearizable",),
    level="loop",
    conditions=TROUBLE,
    first_seed=15,
    seeds_max=30,
)
class TimeoutToldAsFailure(Group):
    """Reports a timeout as "not applied"."""

    def _fail(self, callers: Any, code: str, text: str) -> None:
        super()._fail(callers, "UNREACHABLE" if code == "TIMEDOUT" else code, text)


@exhibit(
    name="answers-before-commit",
    story="""A leader answers a write as soon as it has appended it to its own log.
If the leader fails before a majority holds the entry, an acknowledged write is lost.""",
    source="asynchronous replication called synchronous; MongoDB w:1, Redis with replicas",
    layer="replication",
    caught_by=("not linearizable",),
    level="loop",
    conditions=TROUBLE,
    first_seed=2,
    seeds_max=40,
)
class AnswersBeforeCommit(Group):
    """Answers plain writes when they are proposed."""

    def _on_proposed(self, token: int, term: int) -> None:
        waiting = self._waiting.get(token)
        if waiting is not None and all(command.args[0] == b"SET" for command in waiting.commands):
            self._waiting.take(token)
            self._answer(waiting.callers, [OK] * len(waiting.callers))
            return
        super()._on_proposed(token, term)


@exhibit(
    name="retries-after-leader-change",
    story="""When the leader changes, a node proposes its pending commands again, because they may have been lost.
If the first proposal was committed after all, the command is applied twice.""",
    source="clients and proxies that retry what is not idempotent",
    layer="replication",
    caught_by=("not linearizable", "node stopped"),
    level="loop",
    conditions=TROUBLE,
    first_seed=3,
    seeds_max=40,
)
class RetriesAfterLeaderChange(Group):
    """Repeats proposals whose outcome is unknown."""

    def _on_role_changed(self, role: str, epoch: int, leader: NodeId | None) -> None:
        super()._on_role_changed(role, epoch, leader)
        if leader is not None:
            for token in list(self._waiting):
                self._take_back(token)


@exhibit(
    name="lost-means-nothing-happened",
    story="""A batch is reported as lost as soon as the leader changes, without waiting for the entry that is committed
at its index. Sometimes the batch itself is committed.""",
    source="an election is no evidence about entries",
    layer="replication",
    caught_by=("not linearizable",),
    first_seed=12,
    level="loop",
    conditions=TROUBLE,
    seeds_max=40,
)
class LostMeansNothingHappened(Group):
    """Fails all pending batches at a change of leader."""

    def _on_role_changed(self, role: str, epoch: int, leader: NodeId | None) -> None:
        if epoch != self.epoch:
            for token in list(self._waiting):
                waiting = self._waiting.take(token)
                if waiting is not None:
                    self._fail(waiting.callers, "NOTLEADER", "the leader changed; it did not happen")
        super()._on_role_changed(role, epoch, leader)

"""Changes the members or the leader of one group, and waits for the result."""

import asyncio
from collections.abc import Callable
from typing import Final

from quorate.kernel import Call, NodeId, seconds
from quorate.kernel.errors import DefiniteError, NotLeader, TimedOut
from quorate.node.replication import Group
from quorate.node.server.part import PartContext
from quorate.protocols.ordering import Configuration, Reconfigure, Replicator, TransferLeadership

_CATCH_UP_TIMEOUT: Final = seconds(60)
_TOKEN_MIN: Final = 1 << 62
"""Tokens of administrative requests are greater, so that they differ from those of `Group`."""


class Reconfiguration:
    """The administrative requests of one group on one node."""

    def __init__(self, context: PartContext, group: Group, machine: Replicator) -> None:
        self._context = context
        self._group = group
        self._machine = machine
        # Administrative requests to the machine in flight, by token. Smaller tokens belong to `Group`.
        self._asked: dict[int, asyncio.Future[None]] = {}
        self._token = _TOKEN_MIN
        group.on_admin_result = self._on_asked

    async def add(self, node: NodeId) -> None:
        """Add a node as a learner, and make it a voter when it has caught up, so that no quorum waits for it."""
        if node not in self._machine.configuration.voters:
            await self.add_learner(node)
            await self.set_voters(tuple(sorted({*self._machine.configuration.voters, node})))

    async def add_learner(self, node: NodeId) -> None:
        """Add a learner, and wait until it could vote."""
        voters, learners = self._machine.configuration.voters, self._machine.configuration.learners
        await self._reconfigure(voters, tuple(sorted({*learners, node})))
        if node not in self._machine.witnesses:
            await self._wait_for_learner(node)
        await self._context.until(
            lambda: self._context.cluster.knows_directory(node),  # before it has a vote that it could forget
            f"node {node} is not reachable and is still a learner; start it, and run the command again",
        )
        # The machine refuses a change until the previous one is committed.
        await self._context.until(
            lambda: self._group.configuration == self._machine.configuration,
            f"node {node} is at most a learner; run the command again",
        )

    async def set_voters(self, voters: tuple[NodeId, ...]) -> None:
        """Change the voters in one step. All other members become or stay learners."""
        await self._reconfigure(voters, tuple(one for one in self._machine.configuration.members if one not in voters))

    async def remove(self, node: NodeId) -> None:
        """Remove a voter or learner."""
        members = self._machine.configuration
        await self._reconfigure(_without(members.voters, node), _without(members.learners, node))

    async def transfer_leadership(self, to: NodeId) -> None:
        """If this node leads the group, ask the machine to transfer leadership."""
        if self._group.is_leader and to != self._context.env.node:
            await self._ask(lambda token: TransferLeadership(to, token))

    async def _reconfigure(self, voters: tuple[NodeId, ...], learners: tuple[NodeId, ...]) -> None:
        if not self._group.is_leader:
            raise NotLeader(f"group {self._group.group} is led by node {self._group.leader}; transfer it first")

        def is_done() -> bool:
            return self._machine.configuration == Configuration(voters, learners, view=self._machine.configuration.view)

        if not is_done():
            await self._ask(lambda token: Reconfigure(voters, learners, token))
            await self._context.until(is_done, "the membership change was proposed but has not been committed yet")

    async def _ask(self, call: Callable[[int], Call]) -> None:
        """Pass an administrative request to the machine, and wait until it is accepted."""
        self._token += 1
        token = self._token
        future = self._asked[token] = asyncio.get_running_loop().create_future()
        try:
            self._group.host.call(call(token))
            self._context.turn.ask()
            async with asyncio.timeout(self._context.config.request_timeout / 1e9):
                await future
        except TimeoutError as cause:
            raise TimedOut("no answer in time; it may still happen") from cause
        finally:
            self._asked.pop(token, None)

    def _on_asked(self, token: int, reason: str | None) -> bool:
        """Accept the machine's answer to `_ask`; return False if the token belongs to another request."""
        if token <= _TOKEN_MIN:
            return False
        future = self._asked.get(token)
        if future is not None and not future.done():
            if reason is None:
                future.set_result(None)
            else:
                future.set_exception(DefiniteError(f"refused: {reason}"))
        return True

    async def _wait_for_learner(self, node: NodeId) -> None:
        """Wait until a learner has nearly caught up. Raise TimedOut if it does not within a minute."""
        deadline = self._context.env.clock.now() + _CATCH_UP_TIMEOUT
        while self._machine.match_index_of(node) < max(1, self._group.commit_index - 100):
            if not self._group.is_leader:
                raise NotLeader("the leader changed; the node is still a learner, run the command again to promote it")
            if self._context.env.clock.now() > deadline:
                raise TimedOut(
                    f"node {node} has not caught up and is still a learner; run the command again to promote it"
                )
            await asyncio.sleep(0.05)


def _without(nodes: tuple[NodeId, ...], node: NodeId) -> tuple[NodeId, ...]:
    return tuple(one for one in nodes if one != node)

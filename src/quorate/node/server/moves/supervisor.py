"""Supervisor: answers QUORATE.MOVE, and runs the mover while this node leads the first group."""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.common.backend import Backend
from quorate.base.common.range_messages import MoveStatus
from quorate.kernel.errors import OperationError, Refused
from quorate.node.server.moves.mover import Mover, ask
from quorate.node.server.part import KeyspacePart, PartContext
from quorate.node.server.raft_part import Replica
from quorate.node.server.ranges.part import RangesPart
from quorate.node.server.routing import RouteAgreement
from quorate.node.server.routing.routes import KeyClaim
from quorate.node.store import Reply, needs_format, range_calls

log = logging.getLogger("quorate.moves")
moves = range_calls.moves

_PROBLEM_COUNT: Final = 1_000


class Supervisor:
    """The moves of a cluster, as one node sees them. One runs at a time."""

    def __init__(
        self,
        context: PartContext,
        replicas: Sequence[Replica],
        parts: Mapping[str, KeyspacePart],
        routes: RouteAgreement,
        changes: Backend,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._parts = parts
        self._routes = routes
        self._changes = changes
        # The latest run on this node, by keyspace.
        self._movers: dict[str, Mover] = {}
        self._task: asyncio.Task[None] | None = None
        # Held while an administrator's command changes a record.
        self._lock = asyncio.Lock()

    @property
    def _records(self) -> dict[str, range_calls.moves.Move]:
        return self._replicas[0].state.moves.records

    def look(self) -> None:
        """Begin or end the work of this node; called every 200 ms."""
        if self._task is not None and not self._context.cluster.is_leader:
            self._task.cancel()
        if self._task is None and self._records and self._context.cluster.is_leader and not self._lock.locked():
            for name, move in self._records.items():
                if move.is_running or self._is_left_over(name, move):
                    self._task = self._context.env.background.spawn(self._work(name), name=f"move into {name}")
                    self._task.add_done_callback(self._on_done)
                    break

    def _on_done(self, _task: asyncio.Task[None]) -> None:
        self._task = None

    async def stop(self) -> None:
        """End the work of this node."""
        if (task := self._task) is not None:
            task.cancel()
            await asyncio.wait([task])

    async def _work(self, name: str) -> None:
        try:
            await self._catch_up()
            if (move := self._records.get(name)) is not None and move.is_running:
                part = self._target(name) if self._declared(name) == _claim_of(move) else None
                uses = partial(self._routes.unfit_uses, name)
                mover = self._movers[name] = Mover(self._context, self._replicas, self._changes, name, part, uses)
                await mover.run()
            elif move is not None and self._is_left_over(name, move):
                for replica in reversed(self._replicas):
                    await ask(self._context, replica, [moves.FORGET, name.encode()])
        except (OperationError, range_calls.OutdatedError) as cause:
            log.info("the move into keyspace %s begins again: %s", name, cause)

    async def _catch_up(self) -> None:
        """Apply all earlier entries. A new leader may be behind the log."""
        await self._context.cluster.run([b"EXISTS", b"-"])

    def _is_left_over(self, name: str, move: range_calls.moves.Move) -> bool:
        """Return whether the keyspace of a move was removed, so that the default keyspace gets its prefix back."""
        return move.has_moved and self._routes.is_given_up(name, _claim_of(move))

    def _target(self, name: str) -> RangesPart | None:
        part = self._parts.get(name)
        return part if isinstance(part, RangesPart) and part.is_moving_in else None

    def _declared(self, name: str) -> KeyClaim | None:
        keyspace = self._context.config.keyspaces.get(name)
        return None if keyspace is None else KeyClaim(keyspace.database or 0, keyspace.prefix)

    # -- QUORATE.MOVE --------

    async def administer(self, args: list[bytes]) -> Reply:
        """Run `keyspace START | FORCE | CANCEL | STATUS [first]` on the leader, and return the status."""
        name, action = args[0].decode(errors="replace"), args[1].upper()
        keyspace = self._context.config.keyspaces.get(name)
        if keyspace is None or not (keyspace.move_in or name in self._records):
            raise Refused(self._why_no_move(name))
        if action in (b"START", b"FORCE", b"CANCEL"):
            async with self._lock:
                await self._begin(name, is_cancelled=action == b"CANCEL", is_forced=action == b"FORCE")
            self.look()
        elif action != b"STATUS":
            raise Refused("QUORATE.MOVE keyspace START | FORCE | CANCEL | STATUS [first]")
        return msgspec.msgpack.encode(self._status(name, int(args[2]) if len(args) > 2 else 0))

    def _why_no_move(self, name: str) -> str:
        keyspaces = self._context.config.keyspaces
        if name in keyspaces:
            return f"keyspace {name!r} already has its keys; keys move only into a new keyspace with move_in = true"
        others = ", ".join(sorted(other for other, one in keyspaces.items() if one.move_in))
        return (
            f"the leader declares no keyspace {name!r} with move_in = true{f', only {others}' if others else ''}. "
            "Add it to the configuration of all nodes and restart them one after another; "
            "see docs/keys/moving-between-keyspaces.md"
        )

    async def _begin(self, name: str, *, is_cancelled: bool, is_forced: bool) -> None:
        if any(replica.state.format < moves.FORMAT for replica in self._replicas):
            raise Refused(needs_format("a move", moves.FORMAT).text)
        promises = (config := self._context.config).design.promises(config.node_ids)
        if promises.may_lose_writes or promises.has_stale_reads:
            raise Refused(f"with {config.design}, nodes could disagree on where the keys are, so they cannot move")
        await self._catch_up()
        old, claim = self._records.get(name), self._declared(name)
        assert claim is not None, "the keyspace is declared"
        if old is not None and old.has_moved and (is_cancelled or _claim_of(old) != claim):
            raise Refused(f"the keys of {_claim_of(old)} have already moved into keyspace {name}")
        is_same = old is not None and old.is_running and old.is_cancelled == is_cancelled and old.is_forced >= is_forced
        if is_same or (old is not None and old.phase == moves.Phase.DONE):
            return
        if not (old and old.has_moved) and self._target(name) is None:
            raise Refused(f"keyspace {name} is not waiting for its keys on the leader; declare it with move_in = true")
        if other := next((other for other, move in self._records.items() if move.is_running and other != name), None):
            raise Refused(f"the move into keyspace {other} is still running; wait for it, or cancel it")
        if not is_cancelled and not (old and old.has_moved) and (awaited := self._routes.awaited(name)):
            raise Refused(f"nodes {awaited} have not started with keyspace {name} yet; restart or remove them first")
        await self.stop()
        old = self._records.get(name)
        move = old if old is not None and old.has_moved else moves.Move(claim.database, claim.prefix.encode())
        epoch = self._replicas[0].state.revision + 1
        is_cancelled = is_cancelled and not move.has_moved
        move = replace(move, epoch=epoch, step=0, is_running=True, is_cancelled=is_cancelled, is_forced=is_forced)
        self._movers.pop(name, None)
        await self._context.cluster.run(moves.record(name, move))

    def _status(self, name: str, first: int) -> MoveStatus:
        move, mover = self._records.get(name), self._movers.get(name)
        status = replace(mover.status) if mover is not None else MoveStatus("copying")
        if move is not None and move.phase == moves.Phase.DONE:
            status.state = "done"
        elif move is not None and move.is_cancelled:
            status.state = "cancelling" if move.is_running else "cancelled"
        elif move is None or not move.is_running:
            problems = mover.problems if mover is not None else []
            status.state = "failed" if problems else "stopped"
            status.problem_count = len(problems)
            status.problems = problems[first : first + _PROBLEM_COUNT]
        elif move.has_moved:
            status.state = "deleting"
        return status


def _claim_of(move: range_calls.moves.Move) -> KeyClaim:
    return KeyClaim(move.database, move.prefix.decode())

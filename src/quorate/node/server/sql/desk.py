"""Takes the requests about SQL databases that reach a node, and passes each to the coordinator of its database.

That runs on the leader of the group which has the turn of the database. In a design without a leader, it runs on the
lowest voter that is reachable. Two nodes may disagree about that; see `shared_turn.py` for why it is safe.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from quorate.kernel import Codec, NodeId, seconds
from quorate.node.replication import Kind
from quorate.node.server.part import PartContext
from quorate.node.server.raft_part import Replica
from quorate.node.server.sql.site import HOLDER, Site
from quorate.node.server.sql.statistics import SqlStatistics
from quorate.node.store import Backend, Caller, Reply, ReplyError, commands, needs_format, place_of

if TYPE_CHECKING:
    from quorate.node.server.sql.coordinator import Coordinator
    from quorate.node.server.sql.recent_commits import GivenIds

FORMAT: Final = 4
_TURN: Final = re.compile(r"quorate:sql:\{([\w.@+-]+)\}:turn:([^:]*)")
_NAME_BYTES_MAX: Final = 200
_BODY_BYTES_MAX: Final = 4 << 20
_COORDINATOR_COUNT_MAX: Final = 20_000
_IDLE_DATABASE_COUNT_MAX: Final = 1_000
_FORWARD_FOR: Final = seconds(5)
_LEASE: Final = seconds(3)
_NO_LEADER: Final = ReplyError("NOTLEADER", "the database has no coordinator at the moment; nothing was done")
_UNANSWERED: Final = ReplyError("TIMEDOUT", "the coordinator did not answer; the request may have happened")
# A token with the arguments of `Desk.ask`; and with the code of an error, or none, and its text or the reply.
_REQUESTS: Final[Codec[tuple[int, list[bytes]]]] = Codec(tuple[int, list[bytes]])
_REPLIES: Final[Codec[tuple[int, str, bytes]]] = Codec(tuple[int, str, bytes])

Send = Callable[[Reply], None]


class Desk:
    """The part of one node."""

    def __init__(self, context: PartContext, node: Backend, replicas: list[Replica]) -> None:
        # By the name of their turn.
        self.coordinators: dict[bytes, Coordinator] = {}
        # See `Users.quota`.
        self.quota: Callable[[str, int, list[bytes]], object] | None = None
        self._context, self._node, self._replicas = context, node, replicas
        self._clock = context.env.clock
        # Token → the group, the node that has the request, the deadline, and where the reply goes.
        self._forwarded: dict[int, tuple[Replica, NodeId, int, Send]] = {}
        self._token = 0
        # What the latest coordinators that have ended leave, by the name of their turn.
        self._given_ids: dict[bytes, GivenIds] = {}
        self._statistics = SqlStatistics()
        # The last time at which a group had another coordinator than it has now.
        self._changed_at = dict.fromkeys(replicas, self._clock.now())
        self._is_stopped = False
        context.links.on_frame(Kind.SQL_REQUEST, self._on_request)
        context.links.on_frame(Kind.SQL_REPLY, self._on_reply)
        for replica in replicas:
            replica.state.on_tenure = self._on_tenure

    def ask(self, args: list[bytes], caller: Caller) -> None:
        """Answer a request: a turn and a message; then the user, the checked right, and commands for a commit."""

        def send(reply: Reply) -> None:
            caller.complete(reply)
            caller.flush()

        replica = self._replica_of(args[0])
        leader = self._leader_of(replica)
        if (
            leader is None
            or leader == self._context.env.node
            or (0 < replica.state.format < FORMAT and replica.state.applied_index)
        ):
            self._serve(args, send)
            return
        # Random, so that a reply for an earlier process of this node matches nothing.
        self._token = (self._token or self._context.env.rng.getrandbits(62)) + 1
        if self._context.links.send(leader, Kind.SQL_REQUEST, _REQUESTS.encode((self._token, args))):
            self._forwarded[self._token] = (replica, leader, self._clock.now() + _FORWARD_FOR, send)
        else:
            send(_NO_LEADER)

    def _replica_of(self, turn: bytes) -> Replica:
        return self._replicas[place_of(turn, len(self._replicas)) if len(self._replicas) > 1 else 0]

    def _leader_of(self, replica: Replica) -> NodeId | None:
        if self._is_stopped or replica.group.is_stopped or replica.group.is_paused or self._context.failed.done():
            return None
        if replica.machine.HAS_LEADER:
            return replica.group.leader
        own, is_up = self._context.env.node, self._context.links.is_up
        return min((one for one in replica.configuration.voters if one == own or is_up(one)), default=None)

    def _serve(self, args: list[bytes], send: Send) -> None:
        turn, body, user, right, *attached = args if len(args) >= 4 else [*args, b"default", b"admin"]
        found = self._coordinator(turn)
        if isinstance(found, ReplyError):
            send(found)
        elif len(body) > _BODY_BYTES_MAX:
            send(ReplyError("TOOLARGE", f"a request for locks may have {_BODY_BYTES_MAX} bytes, got {len(body)}"))
        else:
            found.handle(body, user.decode(), right, send, *attached)

    def _coordinator(self, turn: bytes) -> "Coordinator | ReplyError":
        replica, context = self._replica_of(turn), self._context
        if replica.state.format < FORMAT and replica.group.applied_epoch == replica.group.epoch:
            return needs_format("SQL with row locks", FORMAT)
        if replica.state.format < FORMAT or self._leader_of(replica) != context.env.node:
            return _NO_LEADER
        if (found := self.coordinators.get(turn)) is not None:
            if not found.site.is_closed:
                return found
            self._remove(found)
        parts = _TURN.fullmatch(turn.decode(errors="replace"))
        if parts is None or len(parts[1].encode()) > _NAME_BYTES_MAX or parts[2] not in ("", *context.config.keyspaces):
            return ReplyError("ERR", "the key does not name a database in a keyspace of this cluster")
        if len(self.coordinators) >= _COORDINATOR_COUNT_MAX:
            return ReplyError("OVERLOADED", "too many databases were written in the last minute")
        from quorate.node.server.sql.coordinator import Coordinator

        has_clients = bool(context.config.listen.redis or context.config.listen.peer)
        until = self._changed_at[replica] + _LEASE * has_clients
        site = Site(context.env, self._clock, self._node, replica, parts[1], parts[2], turn, until, self._statistics)
        site.exceeds_quota = lambda user, args: bool(self.quota and self.quota(user, 0, args))
        found = self.coordinators[turn] = Coordinator(site, self._given_ids.pop(turn, None))
        return found

    def _remove(self, coordinator: "Coordinator") -> None:
        coordinator.close()
        del self.coordinators[coordinator.site.turn]
        if any(coordinator.given_ids.values()):
            self._given_ids[coordinator.site.turn] = coordinator.given_ids
        if len(self._given_ids) > _IDLE_DATABASE_COUNT_MAX:
            del self._given_ids[next(iter(self._given_ids))]
        if coordinator.transactions:
            self._changed_at[coordinator.site.replica] = self._clock.now()

    def _on_tenure(self, name: bytes) -> None:
        if name.startswith(b"quorate:sql:") and self._replica_of(name).group.is_leader:
            self._clock.call_soon(partial(self._look_at_turn, name.removesuffix(b":node")))

    def _look_at_turn(self, turn: bytes) -> None:
        """Tell a coordinator that its tenures have changed. Start one if a client waits for an earlier one."""
        if self._leader_of(replica := self._replica_of(turn)) == self._context.env.node:
            holders, waiting = commands.tenure_state(replica.state.system_space, turn)
            is_concerned = turn in self.coordinators or (HOLDER in holders and waiting)
            if is_concerned and not isinstance(found := self._coordinator(turn), ReplyError):
                found.turn.look()

    def _on_request(self, sender: NodeId, payload: bytes) -> None:
        def send(reply: Reply) -> None:
            code, data = (reply.code, reply.text.encode()) if isinstance(reply, ReplyError) else ("", reply)
            assert isinstance(data, bytes), "a coordinator answers with a message"
            self._context.links.send(sender, Kind.SQL_REPLY, _REPLIES.encode((token, code, data)))

        token, args = _REQUESTS.decode(payload)
        self._serve(args, send)

    def _on_reply(self, _sender: NodeId, payload: bytes) -> None:
        token, code, data = _REPLIES.decode(payload)
        if (forwarded := self._forwarded.pop(token, None)) is not None:
            forwarded[3](ReplyError(code, data.decode()) if code else data)

    def look(self) -> None:
        """Do what is due. It is called every 200 ms."""
        now, own = self._clock.now(), self._context.env.node
        leaders = {replica: self._leader_of(replica) for replica in self._replicas}
        self._changed_at |= {replica: now for replica, leader in leaders.items() if leader != own}
        for token, (replica, node, deadline, send) in list(self._forwarded.items()):
            if now > deadline or leaders[replica] != node or not self._context.links.is_up(node):
                del self._forwarded[token]
                send(_UNANSWERED)
        for coordinator in list(self.coordinators.values()):
            if coordinator.site.is_closed or leaders[coordinator.site.replica] != own:
                self._remove(coordinator)
            else:
                coordinator.look()

    def numbers(self) -> dict[str, int]:
        """Return the metrics of the databases that this node coordinates."""
        now = self._clock.now()
        pairs = [pair for one in self.coordinators.values() if one.transactions for pair in one.waits.graph().items()]
        blocking_ns = max((now - other.began_ns for _, others in pairs for other in others), default=0)
        return {
            "sql_open_transactions": len(pairs),
            "sql_waiting_transactions": sum(one.is_waiting for one, _ in pairs),
            "sql_oldest_blocker_ms": blocking_ns // 1_000_000,
            "sql_wait_ms": self._statistics.wait_ns // 1_000_000,
            "sql_deadlocks": self._statistics.deadlock_count,
        }

    def stop(self) -> None:
        """Fail the requests in progress, and refuse later ones."""
        self._is_stopped = True
        self.look()

    def check_invariants(self) -> None:
        """Assert those of the coordinators that run."""
        for coordinator in self.coordinators.values():
            if not coordinator.site.is_closed:
                coordinator.check_invariants()

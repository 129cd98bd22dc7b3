"""RouteAgreement: keeps nodes with different declarations from storing one key in two places.

Nodes tell each other their routes. A route that has changed since the last run is *pending*: the node refuses the
requests that it concerns, while nodes that were not restarted yet serve them as before. When every member has started
with the change, each has checked its own data and none accepts writes under the old route. The node then catches up
with the log, checks the default keyspace once more, and records and serves the new route. Until then nothing is written
under it, so every node can go back.

A keyspace with `move_in` is *waiting* instead: the default keyspace serves its keys until the log says that they have
moved (`gate.py`). Only then does the node record its route.

Nodes can also differ without a change, for example from their first start. A route is then *disputed* on the nodes
that are not in the majority, and they refuse its requests too. A node without keyspaces sends requests straight to its
groups, so it stops instead; so does a node with another `group_count`.
"""

import logging
from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.kernel import Codec, GroupId, NodeId
from quorate.kernel.errors import ConfigError, DiskFull, StorageError
from quorate.node.replication import Kind
from quorate.node.server.part import PartContext, Send
from quorate.node.server.raft_part import Replica
from quorate.node.server.routing.routes import KeyClaim, Route, Routes, RoutingRecord, conflict, routes_of, write_record
from quorate.node.server.routing.start_check import claims_to_vacate
from quorate.node.server.routing.stored_keys import keys_under, parts_of
from quorate.node.store import Answer, Command, Reply, ReplyError, leaderless, named_keys
from quorate.protocols.transactions import COMMAND

log = logging.getLogger("quorate.routing")

_KEY_BYTES_MAX: Final = 500
_WHY_WAITING: Final = (
    "keyspaces.{0}: its keys are still in the default keyspace; use them with their prefix, or run "
    "`quorate cluster move keys {0}`"
)


class _Announcement(msgspec.Struct, frozen=True, array_like=True):
    group_count: int
    declared: Routes
    served: Routes
    # Waiting keyspace → use that ranges refuse → one of the keys; since the start of the node.
    unfit: dict[str, dict[str, bytes]] = {}


_ANNOUNCEMENTS: Final[Codec[_Announcement]] = Codec(_Announcement)


class RouteAgreement:
    """The routes of this node and of its peers.

    Args:
        read: Sends a linearizable read to all groups.
    """

    def __init__(
        self, context: PartContext, record: RoutingRecord, replicas: Mapping[GroupId, Replica], read: Send
    ) -> None:
        self._context = context
        self._record = record
        self._replicas = replicas
        self._read = read
        self._declared = routes_of(context.config.keyspaces)
        self._moving_in = [name for name, one in sorted(context.config.keyspaces.items()) if one.move_in]
        self.waiting = [name for name in self._moving_in if name not in record.served]
        self._unfit: dict[str, dict[str, bytes]] = {}
        # Whether requests pass through `refusal`.
        self.has_routes = bool(self._declared or record.served)
        # The last announcement of each peer; and the peers that have ours on their current link.
        self._peers: dict[NodeId, _Announcement] = {}
        self._informed: dict[NodeId, None] = {}
        # Keyspace → why its requests are refused, and the keys that it has on any node.
        self._refused: dict[str, tuple[str, list[KeyClaim]]] = {}
        # Keyspace → a key that was written under its old route while the nodes restarted.
        self._late_keys: dict[str, bytes] = {}
        self._is_catching_up = False
        context.links.on_frame(Kind.ROUTES, self._on_announcement)
        context.links.on_found(self._on_found)
        context.links.on_lost(lambda peer: self._informed.pop(peer, None))

    def start(self) -> None:
        """Serve the changed routes at once if this node is alone; otherwise refuse their requests."""
        if self._pending() and not self._others():
            self._serve(self._pending())
        self.look()

    def is_settled(self) -> bool:
        """Return whether no route is pending."""
        return not self._pending()

    def _others(self) -> list[NodeId]:
        members = self._replicas[GroupId(1)].configuration.members
        return sorted(node for node in members if node != self._context.env.node)

    def _pending(self) -> list[str]:
        served = self._record.served
        names = sorted({*served, *self._declared}.difference(self._moving_in))
        return [name for name in names if served.get(name) != self._declared.get(name)]

    # -- moves --------

    def end_waiting(self, name: str) -> None:
        """Accept the requests for a keyspace whose keys have moved in. `look` records that."""
        self.waiting.remove(name)
        self._refused.pop(name, None)

    def note_unfit(self, name: str, use: str, key: bytes) -> None:
        """Tell all nodes that a client uses a key of a waiting keyspace in a way that ranges refuse."""
        if use not in (uses := self._unfit.setdefault(name, {})):
            uses[use] = key[:_KEY_BYTES_MAX]
            for peer in list(self._informed):
                self._announce(peer)

    def unfit_uses(self, name: str) -> list[tuple[bytes, str]]:
        """Return a key and a sentence for each kind of use that any node has noted."""
        tables = [self._unfit, *(one.unfit for one in self._peers.values())]
        uses = {use: key for table in tables for use, key in table.get(name, {}).items()}
        advice = "which ranges refuse. Change that client, and add --force"
        return [(key, f"a client has used {use} on it, {advice}") for use, key in sorted(uses.items())]

    def is_given_up(self, name: str, claim: KeyClaim) -> bool:
        """Return whether no member declares or serves a keyspace with these keys."""

        def has(*tables: Routes) -> bool:
            return any(name in table and table[name].diverted == claim for table in tables)

        if has(self._declared, self._record.served):
            return False
        for node in self._others():
            if node not in self._informed:
                self._announce(node)  # it answers, even if it has no keyspaces
        return all((one := self._peers.get(node)) and not has(one.declared, one.served) for node in self._others())

    # -- peers --------

    def _on_found(self, peer: NodeId) -> None:
        if self.has_routes or self._context.config.group_count > 1:
            self._announce(peer)

    def _announce(self, peer: NodeId) -> None:
        own = _Announcement(self._context.config.group_count, self._declared, self._record.served, self._unfit)
        if self._context.links.send(peer, Kind.ROUTES, _ANNOUNCEMENTS.encode(own)):
            self._informed[peer] = None

    def _on_announcement(self, peer: NodeId, payload: bytes) -> None:
        self._peers[peer] = _ANNOUNCEMENTS.decode(payload)
        if peer not in self._informed:
            self._announce(peer)
        self.look()

    def look(self) -> None:
        """Decide which requests are refused, and continue with pending routes; called every 200 ms."""
        if not self._peers and not self.has_routes:
            return
        others, links = self._others(), self._context.links
        heard = {node: self._peers[node] for node in others if node in self._peers and links.is_up(node)}
        counts = {node: one.group_count for node, one in heard.items()}
        if differing := [node for node, count in counts.items() if count != self._context.config.group_count]:
            self._maybe_stop(differing, f"group_count: is {counts[differing[0]]} on nodes {differing}")
        refused = {name: self._why_pending(name) for name in self._pending()}
        refused |= {name: _WHY_WAITING.format(name) for name in self.waiting}
        names = {*self._declared, *(name for one in heard.values() for name in one.served)}
        for name in sorted(names.difference(refused)):
            own = self._declared.get(name)
            differing = [node for node, one in heard.items() if _disputes(one, name, own)]
            if differing:
                sentence = f"keyspaces.{name}: is declared differently on nodes {differing}"
                if not self.has_routes:
                    self._maybe_stop(differing, sentence)
                elif 2 * len(differing) > sum(map(links.is_up, others)):
                    refused[name] = f"{sentence}; use the same declaration on all nodes"
        for name, reason in refused.items():
            if name not in self.waiting and (name not in self._refused or self._refused[name][0] != reason):
                log.warning("node %d refuses requests: %s", self._context.env.node, reason)
        tables = [self._declared, self._record.served, *(one.served for one in heard.values())]
        self._refused = {
            name: (reason, [claim for table in tables if name in table and (claim := table[name].diverted)])
            for name, reason in refused.items()
        } | {name: (refused[name], []) for name in self.waiting}
        # Otherwise the reply would be that there is no such keyspace, and clients would not try again.
        for node in others:
            for name in self._peers[node].declared if node in self._peers else ():
                if name not in self._declared:
                    reason = f"keyspaces.{name}: is declared on node {node}, but this node has not started with it"
                    self._refused.setdefault(name, (reason, []))
        self._try_to_serve([name for name in self._moving_in if name not in (*self.waiting, *self._record.served)])
        self._maybe_catch_up()

    def _maybe_stop(self, differing: list[NodeId], sentence: str) -> None:
        if 2 * len(differing) > len(self._others()):
            self._context.fail(ConfigError(f"{sentence}, so this node would not find their keys; use their value"))
        else:
            self._context.links.log_rarely(f"{sentence}; use the same value on all nodes")

    # -- pending routes --------

    def awaited(self, name: str) -> list[NodeId]:
        """Return the members that have not started with the declaration of this node."""
        own, peers = self._declared.get(name), self._peers
        return [node for node in self._others() if node not in peers or peers[node].declared.get(name) != own]

    def is_partial(self, name: str) -> bool:
        """Return whether only some members run a keyspace of this node, because they are adding or removing it.

        A change of its kind is both.
        """

        def has(table: Routes) -> bool:
            return name in table and table[name].kind == self._declared[name].kind

        if not has(self._record.served):
            return bool(self.awaited(name))
        peers = (self._peers[node] for node in self._others() if node in self._peers)
        return any(has(one.served) and not has(one.declared) for one in peers)

    def _why_pending(self, name: str) -> str:
        if name in self._late_keys:
            return (
                f"keyspaces.{name}: the change would hide keys such as {repr(self._late_keys[name][:100])[1:]}, which "
                "were written while the nodes restarted; go back to the earlier configuration on all nodes"
            )
        if awaited := self.awaited(name):
            return f"keyspaces.{name}: has changed, and nodes {awaited} have not started with the change yet"
        return f"keyspaces.{name}: has changed, and this node is catching up with the log"

    def _maybe_catch_up(self) -> None:
        ready = [name for name in self._pending() if not self.awaited(name)]
        if ready and not self._is_catching_up:
            self._is_catching_up = True
            answer: Answer = Answer(lambda: self._on_caught_up(ready, answer.reply))
            if self._replicas[GroupId(1)].is_witness:
                self._on_caught_up(ready, 0)
            else:
                self._read(Command(0, [b"DBSIZE"]), answer)

    def _on_caught_up(self, names: list[str], reply: Reply) -> None:
        self._is_catching_up = False
        if isinstance(reply, ReplyError) or self._context.failed.done():
            return
        states = [replica.state for replica in self._replicas.values()]
        try:
            self._late_keys = {
                name: key
                for name in names
                if name not in self._context.config.allow_hidden_keys
                for claim in claims_to_vacate(self._record.served.get(name), self._declared.get(name))
                if (key := next(keys_under(states, claim), None)) is not None
            }
        except StorageError as cause:
            self._context.fail(cause)
        else:
            self._try_to_serve([name for name in names if name not in self._late_keys and not self.awaited(name)])

    def _try_to_serve(self, names: list[str]) -> None:
        try:
            self._serve(names)
        except DiskFull as cause:
            self._context.links.log_rarely(f"cannot record the changed keyspaces: {cause}")
        except StorageError as cause:
            self._context.fail(cause)

    def _serve(self, names: list[str]) -> None:
        if not names:
            return
        served = {name: route for name, route in self._record.served.items() if name not in names}
        served |= {name: self._declared[name] for name in names if name in self._declared}
        record = replace(self._record, served=served)
        write_record(self._context.env.disk, record)
        self._record = record
        for name in names:
            self._refused.pop(name, None)
            log.info("node %d: the change of keyspace %s is in effect", self._context.env.node, name)
        for peer in list(self._informed):
            self._announce(peer)

    # -- requests --------

    def refusal(self, command: Command) -> ReplyError | None:
        """Return the error for a command that concerns a pending or disputed route."""
        if not self._refused:
            return None
        named = ""
        if command.args[0] in leaderless.WRAPPERS and not isinstance(
            inner := leaderless.unwrap(command.args), ReplyError
        ):
            named, command = inner[0].keyspace, Command(command.db, inner[1])
        if command.args[0] == COMMAND:
            named = b"".join(command.args[1:2]).decode(errors="replace")
        inner_commands = [] if named else parts_of(command)
        parts = [(part.db, named_keys(part)) for part in inner_commands]
        names = [named.encode(), *(b"".join(part.args[1:2]) for part in inner_commands if part.args[0] == COMMAND)]
        for name, (reason, claims) in self._refused.items():
            if name.encode() in names or any(
                claim.covers(database, keys) for claim in claims for database, keys in parts
            ):
                return ReplyError("UNREACHABLE", f"{reason}; nothing was done")
        return None


def _disputes(peer: _Announcement, name: str, own: Route | None) -> bool:
    """Return whether a peer neither serves a keyspace as this node does, nor is about to."""
    return conflict(own, peer.served.get(name)) and conflict(own, peer.declared.get(name))

"""Members: the nodes of the cluster, as stored in the log of the first Raft group, and changes to them."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from quorate.base.common.caller import reply_to
from quorate.base.env import Address, Env
from quorate.kernel import GroupId, NodeId, seconds
from quorate.kernel.errors import ConfigError, NotLeader, Refused
from quorate.node.replication import STAMP, Links
from quorate.node.server.config import Config, parse_address
from quorate.node.server.majorities import has_majority
from quorate.node.server.part import Part
from quorate.node.server.raft_part import Replica
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import BATCHES, Answer, Command, Reply
from quorate.protocols.ordering import COMMAND

_ANSWER_TIMEOUT: Final = seconds(2)
"""A node that needs longer to connect or to store an entry does not count for an administrative command."""
_KEY: Final = b"members"
_DIRECTORIES: Final = b"directories"
"""Node → random number of its data directory."""
_LISTENING: Final = b"members:redis"
"""Node → the Redis address that it reported, because it is not in the [redis] table."""
_LOOPBACK: Final = ("127.", "localhost", "[::1]")
_REMOVED: Final = "-"
"""The address of a removed node, whose id cannot be used again."""

SPARES: Final = b"members:spares"
"""The learners that may take the place of a lost voter."""

REPLACED: Final = (
    "the data directory of this node was replaced. The old one held votes and acknowledged writes, so the node takes "
    "no part until the other members admit it. That needs Raft, a finalized upgrade, and a majority of every group "
    "and range without this node. Until then you can put the directory back, but not afterwards. "
    "Otherwise replace the node by one with a new id"
)


def removed_nodes(members: "Members") -> list[NodeId]:
    """Return the nodes that were removed, sorted."""
    table = members.query([b"HGETALL", _KEY])
    pairs = table.items() if isinstance(table, dict) else ()
    return sorted(NodeId(int(node)) for node, text in pairs if isinstance(node, bytes) and text == _REMOVED.encode())


class Members:
    """The members of the cluster, and the settings that all nodes share (`Cluster`).

    Args:
        groups: The Raft groups of this node; the first one stores the settings.
        parts: All parts of this node.
    """

    def __init__(
        self, env: Env, config: Config, links: Links, groups: Mapping[GroupId, Replica], parts: Mapping[GroupId, Part]
    ) -> None:
        self.redis_addresses: dict[NodeId, str] = {NodeId(int(node)): text for node, text in config.redis.items()}
        # The addresses in the greetings that this node has received while it rejoins.
        self.told_addresses: dict[NodeId, Address] = {}
        # Where this node runs. A real process sets the absolute path and the name of its machine.
        self.data_path = config.data
        self.host_name = ""
        self._env = env
        self._config = config
        self._links = links
        self.groups = groups
        self._parts = parts
        # The table that was last passed to the links.
        self._seen_table: dict[NodeId, tuple[str, str]] = {}
        # Nodes being removed. They still vote, but must not get data again.
        self._leaving: dict[NodeId, None] = {}
        self._removing = asyncio.Lock()
        # Surrounds the removal of a node, forced or not. It may wait for what is not a part, or raise Refused.
        self.releasing: Callable[[NodeId, bool], contextlib.AbstractAsyncContextManager[None]] = (
            lambda _node, _is_forced: contextlib.nullcontext()
        )
        # Directories that the log records after the last checkpoint. After a restart they are not applied yet, but must
        # be known: otherwise this node could help to elect a peer that forgot its votes.
        self._logged_directories: dict[int, int] = {}
        # The same for the addresses of members. Without them, no leader could be elected to commit those entries.
        self._logged_addresses: dict[NodeId, tuple[str, str]] = {}
        # Whether a directory or an address is being recorded.
        self._is_recording = False

    @property
    def first(self) -> Replica:
        """The first Raft group."""
        return self.groups[GroupId(1)]

    # -- settings --------

    @property
    def is_leader(self) -> bool:
        """Whether this node leads the first group."""
        return self.first.group.is_leader

    def voters(self) -> tuple[NodeId, ...]:
        """Return the voters without those that are being removed; empty while the voters change."""
        configuration = self.first.configuration
        return (
            () if configuration.outgoing else tuple(node for node in configuration.voters if node not in self._leaving)
        )

    def query(self, args: list[bytes]) -> Reply:
        """Read the system database, as far as this node has applied the log."""
        return self.first.query(Command(SYSTEM_DB, args))

    async def run(self, args: list[bytes]) -> Reply:
        """Run a command in the system database through the log. Raise an error reply."""
        reply: Reply = await reply_to(self.first.group.write, Command(SYSTEM_DB, args))
        return reply

    # -- addresses --------

    def _table(self) -> dict[NodeId, tuple[str, str]]:
        """Return the peer and Redis address of each node in the log."""
        reply = self.query([b"HGETALL", _KEY])
        found = {node: one for node, one in self._logged_addresses.items() if node in self.first.configuration.members}
        for key, value in reply.items() if isinstance(reply, dict) else ():
            if isinstance(key, bytes) and isinstance(value, bytes):
                peer, _, redis = value.decode().partition(" ")
                found[NodeId(int(key))] = (peer, redis)
        return found

    def addresses(self) -> dict[NodeId, Address]:
        """Return the peer address of each node. This node's configuration takes precedence over the log."""
        found = dict(self.told_addresses)
        table = self._table()
        for node, (peer, _redis) in table.items():
            # Cannot happen: only `add` writes addresses, and it checks them.
            with contextlib.suppress(ConfigError):
                if peer != _REMOVED:
                    found[node] = parse_address(peer, "members")
        found.update(self._config.peer_addresses)
        return {node: address for node, address in found.items() if table.get(node, ("", ""))[0] != _REMOVED}

    def peers(self) -> tuple[NodeId, ...]:
        """Return the other nodes of the cluster, sorted."""
        return tuple(node for node in sorted(self.addresses()) if node != self._env.node)

    def edges(self) -> list[NodeId]:
        """Return the edge nodes, sorted. They hold no votes, so their directories may be replaced."""
        unlisted = {node for node, (peer, redis) in self._table().items() if peer != _REMOVED and not redis}
        return sorted(unlisted.difference(self.first.configuration.members))

    def look(self) -> None:
        """Apply changes of the member table on every node, so that every node rejects removed members."""
        table = self._table()
        if table != self._seen_table:
            self._seen_table = table
            self.changed()
        if self.is_leader and not self._is_recording and self.peers():
            self._record_directory()
        if self._env.node not in self.redis_addresses and not self._is_recording:
            self._record_redis_address()

    def redis_address(self, node: NodeId) -> str:
        """Return where an administrator reaches a node; empty if that is not known."""
        reported = self.query([b"HGET", _LISTENING, b"%d" % node])
        return self.redis_addresses.get(node) or (reported.decode() if isinstance(reported, bytes) else "")

    def _record_redis_address(self) -> None:
        """Report this node's address. Repairs and backups of leaderless keyspaces must reach every node."""
        config, group = self._config, self.first.group
        host, _, port = config.listen.redis.rpartition(":")
        peer_host = config.peers[config.node].rpartition(":")[0]
        host = peer_host if host in ("0.0.0.0", "[::]") else host
        # On another machine, a loopback address would lead to another node.
        is_usable = port not in ("", "0") and (peer_host.startswith(_LOOPBACK) or not host.startswith(_LOOPBACK))
        is_needed = any(keyspace.is_leaderless for keyspace in config.keyspaces.values())
        if is_usable and is_needed and group.leader and self.redis_address(self._env.node) != f"{host}:{port}":
            self._is_recording = True
            args = [b"HSET", _LISTENING, b"%d" % config.node, f"{host}:{port}".encode()]
            group.write(Command(SYSTEM_DB, args), Answer(self._recorded))

    # -- data directories --------

    def _directory_of(self, node: NodeId) -> int:
        """Return the recorded number of a node's data directory; 0 if there is none."""
        if node in self._links.admissions:
            return self._links.admissions[node].directory
        reply = self.query([b"HGET", _DIRECTORIES, str(node).encode()])
        return int(reply) if isinstance(reply, bytes) else self._logged_directories.get(node, 0)

    def knows_directory(self, node: NodeId) -> bool:
        """Return whether the directory of a connected node is recorded."""
        return self._links.peer_directories().get(node) == self._directory_of(node)

    def directories(self) -> dict[NodeId, int]:
        """Return the recorded directory of each node that may hold votes."""
        edges = self.edges()
        return {node: found for node in self.addresses() if node not in edges and (found := self._directory_of(node))}

    def recover_directories(self) -> None:
        """Read the directories and addresses in the recovered log, whether or not their entries are committed."""
        entries = [one.payload for one in self.first.machine.held_entries() if one.kind == COMMAND]
        batches = (BATCHES.decode(one[STAMP.size :]) for one in entries if _KEY in one or _DIRECTORIES in one)
        for command in (command for batch in batches for command in batch.commands):
            match command.args:
                case [b"HSET", key, node, text] if key == _KEY and command.db == SYSTEM_DB:
                    peer, _, redis = text.decode().partition(" ")
                    if peer != _REMOVED:
                        self._logged_addresses[NodeId(int(node))] = (peer, redis)
                case [b"HSETNX", key, node, directory] if key == _DIRECTORIES and command.db == SYSTEM_DB:
                    self._logged_directories.setdefault(int(node), int(directory))

    def _record_directory(self) -> None:
        """Record the directory of a node in the log when it is first seen."""
        seen = {self._env.node: self._links.directory, **self._links.peer_directories()}
        unknown = {node for node in seen if seen[node] and not self._directory_of(node)}
        node = min(unknown.difference(self.edges()), default=None) if unknown else None
        if node is not None:
            self._is_recording = True
            args = [b"HSETNX", _DIRECTORIES, str(node).encode(), str(seen[node]).encode()]
            self.first.group.write(Command(SYSTEM_DB, args), Answer(self._recorded))

    def _recorded(self) -> None:
        self._is_recording = False

    @property
    def is_replaced(self) -> bool:
        """Whether this node had another data directory before. It has then forgotten its votes and must stop."""
        return self._directory_of(self._env.node) not in (0, self._links.directory)

    def check_directory(self, node: NodeId, directory: int) -> str | None:
        """Return why a peer is refused if its data directory was replaced."""
        if directory and self._directory_of(node) not in (0, directory) and node not in self.edges():
            return f"node {node}: {REPLACED}"
        return None

    def changed(self) -> None:
        """Update addresses after a change of the member table or a configuration."""
        for node, (peer, redis) in self._table().items():
            if peer == _REMOVED:
                self.redis_addresses.pop(node, None)
            elif redis and node not in self._config.redis:
                self.redis_addresses[node] = redis
        self._links.set_peers(self.addresses())

    def reachable(self) -> list[NodeId]:
        """Return the voters to which this node has a link, and this node if it votes."""
        return [node for node in self.first.configuration.voters if node == self._env.node or self._links.is_up(node)]

    # -- changes --------

    def require_leadership(self) -> None:
        """Raise NotLeader with the address of the leader if this node does not lead the first group."""
        if not self.is_leader and self.first.group.leader is None:
            raise NotLeader("this node knows no leader, so nothing was done; `quorate status` says why")
        if not self.is_leader:
            raise NotLeader(f"this node is not the leader; the leader is at {self._leader_address()}")

    def _leader_address(self) -> str:
        leader = self.first.group.leader
        return self.redis_addresses.get(leader, "?") if leader is not None else "unknown"

    async def transfer(self, to: NodeId) -> None:
        """Transfer the leadership of every part that this node leads."""
        if not self.first.configuration.is_voter(to):
            raise Refused(f"node {to} is not a voter")
        # A leader accepts no writes while it waits for its successor.
        if not await self._soon(lambda: to in self.reachable()):
            raise Refused(f"node {to} is not reachable, so it cannot lead; nothing was done")
        led = [one.group for one in self.groups.values() if one.group.is_leader]
        for part in self._parts.values():
            await part.transfer_leadership(to)
        await self.first.context.until(
            lambda: self.first.group.leader == to and all(group.leader == to for group in led),
            "the leadership transfer has not completed yet",
        )

    async def _soon(self, is_so: Callable[[], bool]) -> bool:
        deadline = self._env.clock.now() + _ANSWER_TIMEOUT
        while not is_so() and self._env.clock.now() < deadline:  # noqa: ASYNC110  (several events may change it)
            await asyncio.sleep(0.02)
        return is_so()

    async def working(self, *, with_rejoining: bool = False) -> list[NodeId]:
        """Return the voters that store a new entry. A link proves less: its node may hang, or have a full disk."""
        await self.run([b"EXISTS", b"-"])
        first, index = self.first, self.first.state.applied_index

        def has_stored(node: NodeId) -> bool:
            return (
                node == self._env.node or node in first.machine.witnesses or first.machine.match_index_of(node) >= index
            )

        await self._soon(lambda: all(map(has_stored, self.reachable())))
        self.require_leadership()
        stored = filter(has_stored, self.reachable())
        return [node for node in stored if with_rejoining or not self._links.conditions[node].is_rejoining]

    async def gather_groups(self) -> None:
        """Raise NotLeader unless this node leads all groups, because a change of members must not reach only some.

        It first gives its groups to one of the other leaders, so a client that follows the error finds such a node.
        """
        groups = [one.group for one in self.groups.values()]
        await self.first.context.until(
            lambda: all(group.leader in self.reachable() for group in groups), "a group has no leader"
        )
        for group in groups:
            if group.leader is not None and not group.is_leader:
                await self.transfer(group.leader)
                raise NotLeader(f"one node must lead all groups; ask the leader at {self._leader_address()}")

    def check_restart(self) -> None:
        """Raise Refused if a group or range needs this node for its majority, because others are down or stopping."""
        me, conditions = self._env.node, self._links.conditions
        others = [
            node
            for node in filter(self._links.is_up, self.peers())
            if not (conditions[node].is_rejoining or conditions[node].is_stopping)
        ]
        for name, machine, _transfer in (seat for part in self._parts.values() for seat in part.seats()):
            voters = machine.configuration.voters
            away = [node for node in voters if node != me and node not in others]
            if away and has_majority(voters, [me, *others]) and not has_majority(voters, others):
                raise Refused(f"{name} has no majority without this node while nodes {away} are down; FORCE overrides")

    async def add(self, node: NodeId, peer: str, redis: str, *, is_spare: bool = False) -> None:
        """Add a running node, as a voter or as a spare."""
        if is_spare and self.first.configuration.is_voter(node):
            raise Refused(f"node {node} is a voter; a spare needs a new id")
        parse_address(redis, f"node {node}")
        self._check_newcomer(node, peer)
        await self.gather_groups()
        await self._set(node, f"{peer} {redis}")
        if is_spare:
            for group in self.groups.values():
                await group.reconfiguration.add_learner(node)
            await self.run([b"SADD", SPARES, b"%d" % node])
            return
        for part in self._parts.values():
            await part.add_member(node)

    async def add_edge(self, node: NodeId, peer: str) -> None:
        """Connect to a node for multi-leader keyspaces. It never votes, and clients are not sent to it."""
        if node in self.first.configuration.members:
            raise Refused(f"node {node} is a member; an edge node needs a new id")
        self._check_newcomer(node, peer)
        await self._set(node, peer)

    def _check_newcomer(self, node: NodeId, peer: str) -> None:
        if node < 1:
            raise Refused("node ids must be 1 or more")
        parse_address(peer, f"node {node}")
        for other, address in self.addresses().items():
            if str(address) == peer and other != node:
                raise Refused(f"{peer} is the address of node {other}")
            if other == node and str(address) != peer and self._links.is_up(node):
                raise Refused(f"node {node} is a member and reachable at {address}")
        if self._table().get(node, ("", ""))[0] == _REMOVED:
            raise Refused(f"node id {node} belonged to a removed node and cannot be reused")

    async def remove(self, node: NodeId, *, is_forced: bool = False) -> None:
        """Remove a node permanently, after its data has moved. Raise Refused if the others could not continue."""
        first, parts = self.first, tuple(self._parts.values())
        if node not in self.addresses() and node not in first.configuration.members:
            raise Refused(f"node {node} is not a member")
        if first.configuration.voters == (node,):
            raise Refused("the last voter cannot be removed")
        for part in parts:
            part.check_removal(node)
        if not is_forced:
            await self._check_risks(node)
        if node == self._env.node:
            # A removed leader can no longer write its removal to the log, so another leader must do the whole removal.
            others = [voter for voter in first.configuration.voters if voter != node]
            able = [one for one in others if self._links.is_up(one) and one not in first.machine.witnesses]
            await self.transfer(max(able or others, key=first.machine.match_index_of))
            raise NotLeader(f"this node gave up leadership to be removed; ask the leader at {self._leader_address()}")
        await self.gather_groups()
        async with self.releasing(node, is_forced):
            await self._release_and_remove(node, is_forced=is_forced)

    async def _release_and_remove(self, node: NodeId, *, is_forced: bool) -> None:
        parts = tuple(self._parts.values())
        self._leaving[node] = None
        try:
            for part in parts:
                await part.release(node)
        finally:
            # By then a removed node no longer votes; if the removal failed, it gets data again.
            self._env.clock.call_after(self._config.request_timeout, partial(self._leaving.pop, node, None))
        async with self._removing:
            if not is_forced:  # meanwhile, another node may have failed or been removed
                await self._check_risks(node)
            for part in parts:
                await part.remove_member(node)
            await self._set(node, _REMOVED)

    async def _check_risks(self, node: NodeId) -> None:
        working = await self.working()
        for part in self._parts.values():
            if risk := part.risk_of_removal(node, working):
                raise Refused(f"node {node} stays a member. Without it, {risk}. Repair that first, or use --force")

    def require_changeable(self) -> None:
        """Raise Refused if the design has fixed members."""
        name = self._config.design.name
        remedy = "start a new audit log" if self._config.audit else "restore a backup into a new cluster"
        if not self.first.machine.CHANGES_MEMBERS:
            raise Refused(f"{name} cannot change its members; {remedy} instead")

    async def _set(self, node: NodeId, addresses: str) -> None:
        await self.run([b"HSET", _KEY, str(node).encode(), addresses.encode()])
        self.changed()

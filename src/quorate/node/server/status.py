"""The status of a node, of its peers and of its keyspaces, for `quorate status`, /status and /metrics."""

from collections.abc import Mapping

from quorate.base.common.keys import ETCD_KEY_PREFIX, ETCD_STATE, prefix_end
from quorate.kernel import LogIndex, NodeId
from quorate.kernel.errors import Unreachable
from quorate.node.server.config import Config, Keyspace, level_word, replica_counts
from quorate.node.server.members import SPARES, Members
from quorate.node.server.part import KeyspacePart
from quorate.node.server.raft_part import Replica
from quorate.node.store import KeyspaceInfo, MemberInfo, NodeInfo, PeerInfo, Reply, keys_in_order


def design_of(keyspace: Keyspace, config: Config) -> str:
    """Return replica counts and consistency levels as text: `leaderless N=3 R=QUORUM W=1 sloppy`."""
    if keyspace.kind == "ranges":
        return f"raft in ranges, N={keyspace.replication.replicas or min(3, len(config.peers))}"
    if keyspace.is_multi_leader:
        return "multi-leader, asynchronous"
    if not keyspace.is_leaderless:
        return f"{config.design} on {len(config.peers)} nodes"
    counts = replica_counts(keyspace, config.node_ids, config.sites)
    copies = "+".join(f"{count}({name})" if name else str(count) for name, count in counts.items())
    write = level_word(keyspace.replication.write) if keyspace.acknowledge else "NONE"
    sloppy = " sloppy" if keyspace.replication.sloppy else ""
    return f"leaderless N={copies} R={level_word(keyspace.replication.read)} W={write}{sloppy}"


def keyspace_infos(config: Config, parts: Mapping[str, KeyspacePart]) -> list[KeyspaceInfo]:
    """Return the status of all declared keyspaces, sorted by name."""
    return [
        KeyspaceInfo(
            name=name,
            by=keyspace.kind,
            database=(keyspace.database or 0) if keyspace.is_selectable else None,
            prefix=keyspace.prefix,
            design=design_of(keyspace, config),
            conflicts=keyspace.rule if keyspace.is_leaderless else "",
            consistency=keyspace.consistency or ("eventual" if keyspace.is_leaderless else "linearizable"),
            read_repair=keyspace.replication.read_repair if keyspace.is_leaderless else "",
            counters=parts[name].counters() | parts[name].request_counters() if name in parts else {},
            placement=parts[name].placement() if name in parts else [],
        )
        for name, keyspace in sorted(config.keyspaces.items())
    ]


def describe_members(members: Members) -> Reply:
    """Return one map per member and edge node; see `MemberInfo`."""
    first, addresses = members.first, members.addresses()
    if first.group.leader is None and first.machine.CHANGES_MEMBERS:
        raise Unreachable(f"node {first.context.env.node} knows no leader: {_why_no_leader(members)}")
    return [
        MemberInfo(
            node=member,
            part=_part_of(members, member),
            peer=str(addresses.get(member, "?")),
            redis=members.redis_address(member) or "?",
            reachable=member == first.context.env.node or first.context.links.is_up(member),
        ).to_reply()
        for member in (*first.configuration.members, *members.edges())
    ]


def node_info(members: Members) -> NodeInfo:
    """Return the status of the first group on this node, and of the peers."""
    first, leader = members.first, members.first.group.leader
    _code, refusal = first.group.write_refusal or ("", None)
    return NodeInfo(
        node=first.context.env.node,
        role=_role(members),
        leader=leader,
        leader_address=members.redis_addresses.get(leader) if leader is not None else None,
        term=max(first.group.epoch, first.machine.epoch),
        commit_index=LogIndex(first.group.commit_index),
        applied_index=first.state.applied_index,
        peers=[
            PeerInfo(
                node=peer,
                address=members.redis_addresses.get(peer, ""),
                reachable=first.context.links.is_up(peer),
                match_index=first.machine.match_index_of(peer),
                is_learner=peer in first.configuration.learners,
                obstacle=first.context.links.obstacle_to(peer),
            )
            for peer in members.peers()
        ],
        counters=first.counters(),
        write_refusal=refusal,
        design=str(first.context.config.design),
        in_sync=first.configuration.view.replicas if first.configuration.view is not None else (),
        has_leader=first.machine.HAS_LEADER,
        lacks_quorum=first.machine.lacks_quorum(members.reachable()),
        tolerated_failure_count=_tolerated_failure_count(members),
        behind=tuple(node for node in first.configuration.voters if _part_of(members, node) == "behind"),
        why_no_leader=_why_no_leader(members) if leader is None else "",
        dns_name=first.context.config.dns_name,
    )


def _tolerated_failure_count(members: Members) -> int | None:
    first = members.first
    if first.context.config.design.name != "raft" or not (voters := first.configuration.voters):
        return None
    return len([voter for voter in members.reachable() if voter in voters]) - len(voters) // 2 - 1


def _is_edge(members: Members) -> bool:
    """Return whether this node serves only multi-leader keyspaces. So does a future member until it is added."""
    is_outside = not members.first.configuration.members and members.first.group.leader is None
    return is_outside and any(one.is_multi_leader for one in members.first.context.config.keyspaces.values())


def _why_no_leader(members: Members) -> str:
    configuration, reachable, links = members.first.configuration, members.reachable(), members.first.context.links
    if _is_edge(members):
        return "it is an edge node, or has not been added yet; ask a member"
    if not configuration.voters:
        return "it has not been added yet; run `quorate cluster members add`"
    if links.refused_by:
        return f"nodes {sorted(links.refused_by)} refuse it, as after a lost disk; its log has the reason"
    if configuration.view is not None and 2 * len(reachable) > len(configuration.voters):
        return (
            f"nodes {reachable} are a majority, but only a node that is in sync can lead. If this lasts, start the "
            "last primary; if that is lost, restore a snapshot of a backup into a new cluster"
        )
    if 2 * len(reachable) > len(configuration.voters):
        return "an election is in progress"
    return f"it was removed, or cannot reach a majority: only {reachable} of nodes {list(configuration.voters)}"


def _part_of(members: Members, node: NodeId) -> str:
    configuration = members.first.configuration
    if not configuration.is_voter(node):
        if node not in configuration.learners:
            return "edge"
        return "spare" if members.query([b"SISMEMBER", SPARES, b"%d" % node]) == 1 else "learner"
    if configuration.view is None or node in configuration.view.replicas:
        return "voter"
    return "witness" if node in configuration.view.witnesses else "behind"


def _role(members: Members) -> str:
    first = members.first
    if _is_edge(members):
        return "edge"
    is_learner = not (first.group.is_leader or first.configuration.is_voter(first.context.env.node))
    return "witness" if first.is_witness else "learner" if is_learner else first.group.role


def missing_count(replica: Replica) -> int:
    """Return how many entries the leader of a group has committed beyond this node."""
    return max(0, replica.machine.leader_commit_index - replica.machine.commit_index)


def has_etcd_keys(replica: Replica) -> bool:
    """Return whether a group has keys of the etcd port. Its state exists as soon as that port was open."""
    space = replica.state.system_space
    return bool(space.peek(ETCD_STATE)) and any(keys_in_order(space, ETCD_KEY_PREFIX, prefix_end(ETCD_KEY_PREFIX)))

"""PeerLogins: what the other nodes have told about their logins, and whether that means that the cluster is closed.

One closed peer does not make a closed cluster, because passwords are turned on one node at a time, and the clients of
the remaining nodes must go on working meanwhile. So it matters whether this process has seen the cluster open:

- If it has not, and its data directory is new, one closed member decides. No client relies on this node yet.
- If it has not, and it was a member before, most of the other voters decide.
- If it has, most of the other voters decide too, but the operator has `CLOSING_MINUTE_COUNT` to reach this node.

An open node sends no notice unless it gets one. But a closed node sends its notice before any other frame of a link. So
a node knows that its leader is closed before it gets an entry, and a peer that stays silent is open.
"""

from typing import Final

import msgspec

from quorate.kernel import NodeId, seconds
from quorate.node.server.node import Node
from quorate.node.server.status import node_info
from quorate.node.store import User

CLOSING_MINUTE_COUNT: Final = 10
_SILENCE_SPAN: Final = seconds(1)


class LoginNotice(msgspec.Struct, frozen=True, array_like=True):
    """The frame `Kind.LOGINS`."""

    # The rules of `default` in the sender's file; empty if they are open.
    rules: list[str]
    needs_password: bool
    # What the receiver last told the sender, perhaps before it lost its disk.
    receiver_needed_password: bool
    # `access.http_login` of the sender.
    http_login: tuple[str, ...]
    # The keys of the sender's file that keep strangers out, and those that it has no use for; never their values.
    keys: tuple[str, ...]


class PeerLogins:
    """Keeps the last notice of each peer, also while that peer restarts."""

    def __init__(self, node: Node) -> None:
        self.notices: dict[NodeId, LoginNotice] = {}
        # `default` in the file of each peer; None if it is open.
        self.defaults: dict[NodeId, User | None] = {}
        self._node = node
        self._has_new_directory = False
        self._has_seen_open = False
        self._linked_at: dict[NodeId, int] = {}
        self._mostly_closed_at: int | None = None

    def start(self) -> None:
        """Note how the node has started."""
        node = self._node
        was_never_added = not node.first.configuration.members and not self._is_edge()
        self._has_new_directory = not node.has_restarted or not node.is_member or was_never_added

    def on_linked(self, peer: NodeId) -> None:
        """Handle a new link to a peer."""
        self._linked_at[peer] = self._node.env.clock.now()

    def on_notice(self, sender: NodeId, notice: LoginNotice) -> None:
        """Handle the notice of a peer."""
        self.notices[sender] = notice
        self.defaults[sender] = User("default", notice.rules) if notice.rules else None

    def other_members(self) -> list[NodeId]:
        """Return those of the file and of the log: the one may have lost them too, and the other may be empty."""
        node = self._node
        known = {*node.members.peers(), *node.first.configuration.members}
        return sorted(known - {node.env.node, *node.members.edges()})

    def needs_password(self, peer: NodeId) -> bool:
        """Return whether a peer needs a password, also if its file has lost it."""
        return peer in self.notices and self.notices[peer].needs_password

    def look(self) -> None:
        """Follow the links and the notices."""
        if not self._has_seen_open:
            self._has_seen_open = self._sees_open_cluster()
        if not self._are_most_closed():
            self._mostly_closed_at = None
        elif self._mostly_closed_at is None:
            self._mostly_closed_at = self._node.env.clock.now()

    @property
    def is_new(self) -> bool:
        """Whether this node had an empty directory at its start, and has not served in an open cluster since."""
        return self._has_new_directory and not self._has_seen_open

    @property
    def is_closing(self) -> bool:
        """Whether the cluster is closed, or will count as closed soon."""
        return self._mostly_closed_at is not None

    @property
    def is_closed(self) -> bool:
        """Whether this node knows that its cluster is closed."""
        if self.is_new and self.notices:
            return any(map(self._is_closed, self.other_members()))
        if self._mostly_closed_at is None:
            return False
        span = self._node.env.clock.now() - self._mostly_closed_at
        return not self._has_seen_open or span >= seconds(60 * CLOSING_MINUTE_COUNT)

    def _is_closed(self, peer: NodeId) -> bool:
        return self.defaults.get(peer) is not None or self.needs_password(peer)

    def _is_edge(self) -> bool:
        return node_info(self._node.members).role == "edge"

    def _are_most_closed(self) -> bool:
        """Count only the files, because nodes that follow each other could never open again."""
        if not any(self.defaults.values()):
            return False
        node = self._node
        voters = [voter for voter in node.first.configuration.voters or self.other_members() if voter != node.env.node]
        return 2 * len([voter for voter in voters if self.defaults.get(voter)]) > len(voters)

    def _sees_open_cluster(self) -> bool:
        node = self._node
        if not node.is_member or (node.first.group.leader is None and not self._is_edge()):
            return False
        members, linked_before = self.other_members(), node.env.clock.now() - _SILENCE_SPAN
        return not members or any(
            node.links.is_up(peer) and not self._is_closed(peer) and linked_at <= linked_before
            for peer, linked_at in self._linked_at.items()
            if peer in members
        )

"""FileLogins: keeps the file of one node from letting in clients that the rest of the cluster refuses.

The files of nodes may differ on purpose, and they do while passwords are turned on or rotated. So a difference alone
changes nothing. Two events do:

- The file of a node that needed a password no longer has one. The node then uses the `default` user of a peer, until
  the files of all members have none. `nopass` in its file opens it at once.
- The cluster turns off or deletes a user that the file defines too. That user is then off on this node as well.

A node records both in its data directory. Its peers also remember that it needed a password, in case it loses its disk.
"""

import logging
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import Final, Literal, TypeAlias

import msgspec

from quorate.doors.access import Users
from quorate.env import Disk
from quorate.kernel import Codec, NodeId
from quorate.kernel.errors import DiskError, DiskFull
from quorate.replication import Kind
from quorate.server.config.loader import users_in
from quorate.server.node import Node
from quorate.storage import replace_all
from quorate.store import NodeInfo, User, access

log = logging.getLogger("quorate.access")

_RECORD_FILE: Final = "logins.json"
_FIRST_FORMAT: Final = 5

# What the cluster has under the name of a user of the file. "revoked": it has turned that user off, or deleted it.
_Standing: TypeAlias = Literal["absent", "on", "off", "revoked"]


class _LoginRecord(msgspec.Struct, frozen=True):
    format: Literal[1]
    needs_password: bool
    users: dict[str, _Standing]


class _LoginNotice(msgspec.Struct, frozen=True, array_like=True):
    # The rules of `default` in the sender's file; empty if they are open.
    rules: list[str]
    needs_password: bool
    # What the receiver last told the sender, perhaps before it lost its disk.
    receiver_needed_password: bool


_NOTICES: Final[Codec[_LoginNotice]] = Codec(_LoginNotice)
_NOTHING: Final = _LoginRecord(1, needs_password=False, users={})


def _read_record(disk: Disk) -> _LoginRecord:
    try:
        with closing(disk.open(_RECORD_FILE)) as file:
            return msgspec.json.decode(file.read(0, file.size_bytes()), type=_LoginRecord)
    except FileNotFoundError:
        return _NOTHING
    except (msgspec.DecodeError, UnicodeDecodeError, DiskError) as cause:
        log.warning("cannot read %s (%s); assuming that this node needed a password", _RECORD_FILE, cause)
        return _LoginRecord(1, needs_password=True, users={})


def _needs_password(user: User) -> bool:
    return not user.is_enabled or access.NO_PASSWORD not in user.hashes


class FileLogins:
    """Gives `Users` the users of the configuration, restricted as above. Create it before the node starts."""

    def __init__(self, node: Node, users: Users) -> None:
        self._node = node
        self._users = users
        self._of_file = users.configured
        self._is_started = False
        self._stored = _NOTHING
        self._needs_password = False
        self._standings: dict[str, _Standing] = {}
        # The last `default` with a password, from this file or a peer's. It is not stored.
        self._last_default: User | None = None
        # The members whose files have a password that this one has lost, or may have one.
        self._awaited: list[NodeId] = []
        # `default` in the file of each peer that has told it; None if it is open. Kept while the peer restarts.
        self._of_peers: dict[NodeId, User | None] = {}
        # The peers that need a password, also if their files have lost it.
        self._closed: set[NodeId] = set()
        self._sent: dict[NodeId, _LoginNotice] = {}
        self._problems: list[str] = []
        node.links.on_frame(Kind.LOGINS, self._on_notice)
        node.links.on_found(self._on_found)

    def start(self) -> None:
        """Read the record. Call this when the replicated users are loaded, and before a port opens."""
        self._stored = _read_record(self._node.env.disk)
        self._needs_password = self._needs_password or self._stored.needs_password
        self._standings = self._stored.users
        if self._stored is _NOTHING:  # an upgrade locks out no user
            self._standings = self._standings_in_cluster()
        self._is_started = True
        self._users.on_replaced = self._update
        self._node.on_look.append(self._update)
        self._node.on_info.append(self._describe)
        self._update()

    def reload(self) -> None:
        """Use the node's new configuration."""
        self._of_file = users_in(self._node.config)
        self._update()
        self._users.configure(self._users.configured)  # its listeners also read the quotas again

    def _update(self) -> None:
        if not self._is_started or self._node.is_stopped:
            return
        self._follow_cluster()
        users = self._of_file | {name: User(name) for name, one in self._standings.items() if one == "revoked"}
        default = self._choose_default()
        self._users.is_password_unknown = default is None
        users["default"] = default or User("default")
        if _rules_of(users) != _rules_of(self._users.configured):
            self._users.configure(users)
        self._tell_peers()
        problems = list(self._find_problems())
        for problem in problems:
            if problem not in self._problems:
                log.warning("node %d: %s", self._node.env.node, problem)
        self._problems = problems
        record = _LoginRecord(1, self._needs_password, self._standings)
        if record != self._stored:
            with suppress(DiskFull):  # the next look tries again
                replace_all(self._node.env.disk, _RECORD_FILE, msgspec.json.encode(record))
                self._stored = record

    # -- users that the cluster has too --------

    def _standings_in_cluster(self) -> dict[str, _Standing]:
        standings: dict[str, _Standing] = {}
        for name in sorted(self._of_file.keys() - {"default", "admin"}):
            if (user := self._users.replicated.get(name)) is None:
                standings[name] = "absent"
            else:
                standings[name] = "on" if user.is_enabled else "off"
        return standings

    def _follow_cluster(self) -> None:
        standings = self._standings_in_cluster()
        for name, standing in standings.items():
            if standing not in ("on", self._standings.get(name, "absent")):
                standings[name] = "revoked"
        self._standings = standings

    # -- the password --------

    def _is_open_on_purpose(self) -> bool:
        return access.NO_PASSWORD in self._node.config.access.users.get("default", "").lower().split()

    def _other_members(self) -> list[NodeId]:
        """Return those of the file and of the log: the one may have lost them too, and the other may be empty."""
        node = self._node
        known = {*node.members.peers(), *node.first.configuration.members}
        return sorted(known - {node.env.node, *node.members.edges()})

    def _choose_default(self) -> User | None:
        """Return the user `default`; None if it needs a password that no peer has told yet."""
        own = self._of_file["default"]
        self._awaited = []
        if _needs_password(own):
            self._needs_password = True
            self._last_default = own
            return own
        if self._needs_password and not self._is_open_on_purpose():
            for peer in self._other_members():
                if peer not in self._of_peers:
                    self._awaited.append(peer)
                elif (user := self._of_peers[peer]) and _needs_password(user):
                    self._awaited.append(peer)
                    self._last_default = user
        if self._awaited:
            return self._last_default
        self._needs_password = False
        self._last_default = None
        return own

    def _tell_peers(self) -> None:
        links = self._node.links
        for peer in links.peer_directories():
            # Open nodes only answer, so a cluster without passwords sends nothing.
            if links.version_of(peer) >= _FIRST_FORMAT and (self._users.is_secured or peer in self._of_peers):
                notice = self._notice_for(peer)
                if notice != self._sent.get(peer) and links.send(peer, Kind.LOGINS, _NOTICES.encode(notice)):
                    self._sent[peer] = notice

    def _notice_for(self, peer: NodeId) -> _LoginNotice:
        rules = []
        if self._users.is_secured and not self._awaited:
            is_member = peer in self._node.first.configuration.members
            rules = self._of_file["default"].rules() if is_member else ["off"]  # edge nodes get no hashes
        return _LoginNotice(rules, self._needs_password, peer in self._closed)

    def _on_found(self, peer: NodeId) -> None:
        self._sent.pop(peer, None)
        if self._node.links.version_of(peer) < _FIRST_FORMAT:  # it cannot tell, and must not be waited for
            self._of_peers[peer] = None
        self._update()

    def _on_notice(self, sender: NodeId, payload: bytes) -> None:
        notice = _NOTICES.decode(payload)
        self._of_peers[sender] = User("default", notice.rules) if notice.rules else None
        if notice.needs_password:
            self._closed.add(sender)
        else:
            self._closed.discard(sender)
        if notice.receiver_needed_password:
            self._needs_password = True
        self._update()

    # -- status --------

    def _is_open_by_mistake(self) -> bool:
        if self._users.is_secured or self._is_open_on_purpose() or not self._node.config.listen.redis:
            return False
        return any(self._of_peers.get(peer) for peer in self._node.first.configuration.members)

    def _find_problems(self) -> Iterator[str]:
        advice = 'set `password` in its file, or open it with default = "nopass" under [access.users]'
        if self._awaited:
            yield f"it has lost its password, and needs one until nodes {self._awaited} run without; {advice}"
        elif self._is_open_by_mistake():
            yield f"it needs no password, unlike other nodes; {advice}"
        for name, standing in self._standings.items():
            if standing == "revoked" and self._of_file[name].is_enabled:
                yield f"it refuses the user {name}, which is off or deleted in the cluster; remove it from its file"
            elif standing == "off" and self._of_file[name].is_enabled:
                yield f"it lets in the user {name}, which is off in the cluster; remove it from its file"

    def _describe(self, info: NodeInfo) -> None:
        info.login_problems = self._problems
        info.counters["login_problems"] = len(self._problems)


def _rules_of(users: dict[str, User]) -> dict[str, list[str]]:
    return {name: user.rules() for name, user in users.items()}

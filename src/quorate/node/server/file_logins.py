"""FileLogins: keeps the file of one node from letting in clients that the rest of the cluster refuses.

The files of nodes may differ on purpose, and they do while passwords are turned on or rotated. So a difference alone
changes nothing. Three events do:

- The file of a node that needed a password no longer has one. The node then uses the `default` user of a peer, until
  the files of all members have none. `nopass` in its file opens it at once.
- A node whose file has no password learns that its cluster is closed (`peer_logins.py`). It then does the same.
- The cluster turns off or deletes a user that the file defines too. That user is then off on this node as well.

A node records these in its directory. Its peers also remember that it needed a password, in case it loses its disk.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Final, Literal, TypeAlias

import msgspec

from quorate.base.env import Disk
from quorate.kernel import Codec, Instant, NodeId
from quorate.kernel.errors import DiskError, DiskFull
from quorate.node.doors.access import Users
from quorate.node.replication import Kind
from quorate.node.server.config import Config
from quorate.node.server.config.loader import users_in
from quorate.node.server.node import Node
from quorate.node.server.peer_logins import CLOSING_MINUTE_COUNT, LoginNotice, PeerLogins
from quorate.node.storage import replace_all
from quorate.node.store import NodeInfo, User, access

log = logging.getLogger("quorate.access")

_RECORD_FILE: Final = "logins.json"
_HTTP_PARTS: Final = ("status", "registry")
# Sent in place of the rules to a node that is not a member.
_WITHHELD: Final = ["off"]

# What the cluster has under the name of a user of the file. "revoked": it has turned that user off, or deleted it.
_Standing: TypeAlias = Literal["absent", "on", "off", "revoked"]


class _LoginRecord(msgspec.Struct, frozen=True):
    format: Literal[1]
    needs_password: bool
    users: dict[str, _Standing]


_NOTICES: Final[Codec[LoginNotice]] = Codec(LoginNotice)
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


def _is_open_on_purpose(config: Config) -> bool:
    return access.NO_PASSWORD in config.access.users.get("default", "").lower().split()


def _is_stricter(user: User, *, than: User) -> bool:
    """Return whether the `default` of a peer keeps out strangers that the passwordless one of this file lets in."""
    return _needs_password(user) or (than.has_all_keys and than.may_run("get") and than.may_run("set"))


def _keys_in(config: Config, default: User) -> tuple[str, ...]:
    """Return the keys of a file that decide who is let in. A new member needs those that the others have."""
    values = {
        "password": _needs_password(default),
        "admin_password": config.admin_password or "admin" in config.access.users,
        "http_password": config.http_password,
        "access.http_login": config.access.http_login,
        "access.dns_networks": config.access.dns_networks,
    }
    return tuple(key for key, value in values.items() if value)


def _needless_keys(config: Config) -> Iterator[str]:
    """Yield those keys that a file can do without."""
    if _is_open_on_purpose(config) or not (config.listen.redis or config.listen.etcd):
        yield "password"
    if not config.listen.redis:
        yield "admin_password"
    if not config.listen.http:
        yield from ("http_password", "access.http_login")
    if not config.listen.dns:
        yield "access.dns_networks"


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
        self._peers = PeerLogins(node)
        self._sent: dict[NodeId, LoginNotice] = {}
        # The parts of the HTTP port that need a login, and who is told when they change.
        self.http_login = node.config.access.http_login
        self.on_http_login: Callable[[], None] = lambda: None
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
        self._peers.start()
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
        self._peers.look()
        was_secured = self._users.is_secured
        users = self._of_file | {name: User(name) for name, one in self._standings.items() if one == "revoked"}
        default = self._choose_default()
        self._users.is_password_unknown = default is None
        users["default"] = default or User("default")
        if _rules_of(users) != _rules_of(self._users.configured):
            self._users.configure(users)
        if self._awaited and not was_secured and self._peers.is_new:
            self._refuse_waiting_requests()
        if (http_login := self._choose_http_login()) != self.http_login:
            self.http_login = http_login
            self.on_http_login()
        self._tell_peers()
        problems = list(self._find_problems())
        for problem in problems:
            if problem not in self._problems:
                log.warning("node %d: %s", self._node.env.node, problem)
        self._problems = problems
        # A restart ends the time for which a node stays open, so it must begin closed even if it reaches no peer.
        record = _LoginRecord(1, self._needs_password or self._will_close(), self._standings)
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

    def _choose_default(self) -> User | None:
        """Return the user `default`; None if it needs a password that no peer has told yet."""
        own = self._of_file["default"]
        self._awaited = []
        if _needs_password(own):
            self._needs_password = True
            self._last_default = own
            return own
        if (self._needs_password or self._peers.is_closed) and not _is_open_on_purpose(self._node.config):
            for peer in self._peers.other_members():
                if peer not in self._peers.defaults:
                    self._awaited.append(peer)
                elif (user := self._peers.defaults[peer]) and _is_stricter(user, than=own):
                    self._awaited.append(peer)
                    if self._peers.notices[peer].rules != _WITHHELD:
                        self._last_default = user
        if self._awaited:
            self._needs_password = True
            return self._last_default
        self._needs_password = False
        self._last_default = None
        return own

    def _will_close(self) -> bool:
        return self._peers.is_closing and not self._users.is_secured and not _is_open_on_purpose(self._node.config)

    def _choose_http_login(self) -> tuple[str, ...]:
        """Add the parts that the awaited members close. While none of them has told its parts, close all."""
        own = self._node.config.access.http_login
        if not self._awaited:
            return own
        told = [self._peers.notices[peer].http_login for peer in self._awaited if peer in self._peers.notices]
        return tuple(part for part in _HTTP_PARTS if not told or any(part in parts for parts in (own, *told)))

    def _refuse_waiting_requests(self) -> None:
        """Refuse what strangers have sent before this node knew better, and what now waits for its first leader."""
        node = self._node
        if node.early is not None:
            node.early.refuse_held()
        for replica in node.replicas.values():
            replica.group.expire(Instant(node.env.clock.now() + node.config.request_timeout + 1))
        node.turn.ask()

    def _tell_peers(self) -> None:
        links = self._node.links
        for peer in links.peer_directories():
            # Open nodes only answer, so a cluster without passwords sends nothing.
            if self._users.is_secured or peer in self._peers.defaults:
                notice = self._notice_for(peer)
                if notice != self._sent.get(peer) and links.send(peer, Kind.LOGINS, _NOTICES.encode(notice)):
                    self._sent[peer] = notice

    def _notice_for(self, peer: NodeId) -> LoginNotice:
        rules = []
        if self._users.is_secured and not self._awaited:
            is_member = peer in self._node.first.configuration.members
            rules = self._of_file["default"].rules() if is_member else _WITHHELD  # edge nodes get no hashes
        config = self._node.config
        keys = (*_keys_in(config, self._of_file["default"]), *_needless_keys(config))
        return LoginNotice(rules, self._needs_password, self._peers.needs_password(peer), self.http_login, keys)

    def _on_found(self, peer: NodeId) -> None:
        self._sent.pop(peer, None)
        self._peers.on_linked(peer)
        self._update()

    def _on_notice(self, sender: NodeId, payload: bytes) -> None:
        notice = _NOTICES.decode(payload)
        self._peers.on_notice(sender, notice)
        if notice.receiver_needed_password:
            self._needs_password = True
        self._update()

    # -- status --------

    def _is_open_by_mistake(self) -> bool:
        if self._users.is_secured or _is_open_on_purpose(self._node.config) or not self._node.config.listen.redis:
            return False
        return any(self._peers.defaults.get(peer) for peer in self._node.first.configuration.members)

    def _find_problems(self) -> Iterator[str]:
        advice = 'set `password` in its file, or open it with default = "nopass" under [access.users]'
        listen = self._node.config.listen
        takes_logins = listen.redis or listen.etcd  # a member inside an application may have no such port
        if takes_logins and self._awaited:
            state = f"it has lost its password or never had one, and needs one until nodes {self._awaited} run without"
            yield f"{state}; {advice}"
        elif takes_logins and self._will_close():
            yield f"most nodes need a password, and it will need theirs within {CLOSING_MINUTE_COUNT} minutes; {advice}"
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
        if self._users.is_secured:
            info.missing_login_keys = {peer: self._keys_missing_in(one) for peer, one in self._peers.notices.items()}

    def _keys_missing_in(self, notice: LoginNotice) -> list[str]:
        return [key for key in _keys_in(self._node.config, self._of_file["default"]) if key not in notice.keys]


def _rules_of(users: dict[str, User]) -> dict[str, list[str]]:
    return {name: user.rules() for name, user in users.items()}

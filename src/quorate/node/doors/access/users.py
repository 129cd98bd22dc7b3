"""The users of a node: those of its configuration, which take precedence, and those that the cluster replicates."""

import logging
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Final, NamedTuple, Protocol, TypeAlias

from quorate.base.env import Env
from quorate.kernel.errors import ConfigError, Overloaded, Refused
from quorate.node.doors.access.passwords import SALT_BYTES, SLOW, Passwords, fast_hash
from quorate.node.doors.access.trail import Trail
from quorate.node.store import ReplyError, User, access

log = logging.getLogger("quorate.access")

_Edit: TypeAlias = Callable[[dict[str, list[str]]], None]

DEFINED_IN_FILE: Final = "cannot be changed here: use [access.users] in the configuration"
_BUILT_IN: Final = {"default": "~* &* +@all -@admin +@monitor +client|unblock", "admin": "~* &* +@all"}
_DENIAL_COUNT_MAX: Final = 128
_CHANGE_RULE_COUNT_MAX: Final = 300
# Commands of Redis 7 that Quorate lacks; rules may name them. A subcommand that works but has no permission of its
# own, such as xgroup|destroy, must not be here: the rule would be accepted and forbid nothing.
_ABSENT: Final = """
    acl|load cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports
    cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget cluster|getkeysinslot
    cluster|links cluster|meet cluster|replicas cluster|replicate cluster|reset cluster|saveconfig
    cluster|set-config-epoch cluster|setslot cluster|slaves dump function|delete function|dump function|kill
    function|restore function|stats hexpire hexpireat hexpiretime hpersist hpexpire hpexpireat
    hpexpiretime hpttl httl latency|doctor latency|graph latency|histogram lcs memory|doctor memory|malloc-stats
    memory|purge memory|stats migrate module module|help module|list module|load module|loadex module|unload pfdebug
    pfselftest replconf restore restore-asking script|debug swapdb waitaof
"""


class Login(NamedTuple):
    """A successful login. It is valid while the user is enabled and has this password."""

    name: str
    password_hash: str


class Table(Protocol):
    """Where the cluster keeps its users. It passes every new version to `Users.replace`."""

    async def catch_up(self) -> None:
        """Wait briefly for the changes that were acknowledged before; without a quorum, keep the known users."""

    async def update(self, edit: Callable[[dict[str, list[str]]], None]) -> None:
        """Change the rules of users atomically. `edit` may be called several times."""


@dataclass(slots=True)
class Denial:
    """How often one thing was refused, and when and for which address last."""

    count: int
    at_ns: int
    address: str


def _checked(name: str, rules: Sequence[str]) -> User:
    if not re.fullmatch(r"[\w.@-]{1,64}", name, re.ASCII):
        raise Refused(f"a user name has 1 to 64 letters, digits or characters of _.@-, got {name[:70]!r}")
    user = User(name, rules)
    named = {one for one in user.commands if not one.startswith("@")}
    if unknown := sorted(named.difference(access.all_names(), _ABSENT.split())):
        raise Refused(f"Unknown command or category name in ACL: {unknown[0]!r}; see ACL CAT")
    return user


def configured_users(passwords: Mapping[str, str], rules: Mapping[str, str]) -> dict[str, User]:
    """Return the users of a configuration: those with a password or its hash, then changed or added by rules."""
    lines = {"default": f"on nopass {_BUILT_IN['default']}"}
    for name, password in passwords.items():
        if password:
            digest = password if password.startswith(SLOW) else fast_hash(password.encode())
            lines[name] = f"on #{digest} {_BUILT_IN.get(name, _BUILT_IN['default'])}"
    users = {}
    for name in {**lines, **rules}:
        words = f"{lines.get(name, '')} {rules.get(name, '')}".split()
        try:
            users[name] = _checked(name, [f"#{fast_hash(w[1:].encode())}" if w[0] == ">" else w for w in words])
        except Refused as cause:
            key = f"access.users.{name}" if name in rules else "admin_password" if name == "admin" else "password"
            raise ConfigError(f"{key}: {cause}") from None
    return users


class Users:
    """Authenticates the clients of all ports, changes users, and records what was refused."""

    def __init__(self, env: Env, configured: dict[str, User], areas: Sequence[access.Area] = ()) -> None:
        self._env = env
        self.areas = areas
        self.configured = configured
        self.all = dict(configured)
        self.table: Table | None = None
        self.trail: Trail | None = None
        # Set while there are quotas: returns the refusal for a user, a database and a request.
        self.quota: Callable[[str, int, list[bytes]], ReplyError | None] | None = None
        self.on_change: dict[Callable[[], None], None] = {}
        self.on_replaced: Callable[[], None] = lambda: None
        # Whether `default` needs a password that this node has yet to learn from a peer.
        self.is_password_unknown = False
        # The secret name of the connections that this node's PostgreSQL port makes for its sessions; empty without it.
        self.port_connection_name = ""
        # By reason, object and user; the newest last.
        self.denials: dict[tuple[str, str, str], Denial] = {}
        self.denied_count = 0
        self.failed_login_count = 0
        self.replicated: dict[str, User] = {}
        self._passwords = Passwords()

    def configure(self, configured: dict[str, User]) -> None:
        """Replace the users of the configuration."""
        self.configured = configured
        self.all = self.replicated | configured
        for listener in list(self.on_change):
            listener()

    def replace(self, table: Mapping[str, list[str]]) -> None:
        """Replace the users of the cluster."""
        kept = {name: user for name, user in self.replicated.items() if user.rules() == table.get(name)}
        self.replicated = {name: kept.get(name) or User(name, rules) for name, rules in table.items()}
        self.configure(self.configured)
        self.on_replaced()

    # -- logins --------

    def current(self, login: Login | None) -> User | None:
        """Return the user of a login as it is now; None if the login is no longer valid."""
        user = self.all.get(login.name) if login else None
        return user if user and login and user.is_enabled and login.password_hash in user.hashes else None

    def anonymous(self) -> Login | None:
        """Return the login of a client that has sent no password; None if it must send one."""
        login = Login("default", access.NO_PASSWORD)
        return login if self.current(login) else None

    @property
    def is_secured(self) -> bool:
        """Whether a client without a password lacks access to some data."""
        user = self.current(self.anonymous())
        return not (user and user.has_all_keys and user.may_run("get") and user.may_run("set"))

    def is_immediate(self, name: str) -> bool:
        """Return whether `log_in_now` can decide, because it needs neither the cluster nor a slow hash."""
        if name == "default" and self.is_password_unknown:
            return False
        user = self.configured.get(name)
        return self.table is None if user is None else not any(one.startswith(SLOW) for one in user.hashes)

    def log_in_now(self, name: str, password: bytes, address: str) -> Login | None:
        """Like `log_in`, if `is_immediate`."""
        return self._conclude(name, self._passwords.match_now(self._hashes(name), password), address)

    async def log_in(self, name: str, password: bytes, address: str) -> Login | None:
        """Return the login, or None if it fails. Raise Overloaded if too many are waiting."""
        if self.is_immediate(name):
            return self.log_in_now(name, password, address)
        if name == "default" and self.is_password_unknown:  # a client would take a refusal for a wrong password
            raise Overloaded("the file of this node has lost its password or never had one; use another node")
        if self.table is not None and name not in self.configured:
            await self.table.catch_up()
        return self._conclude(name, await self.verify(self._hashes(name), password, address, name), address)

    def _hashes(self, name: str) -> list[str]:
        user = self.all.get(name)
        return user.hashes if user and user.is_enabled else []

    def _conclude(self, name: str, digest: str | None, address: str) -> Login | None:
        login = Login(name, digest or "")
        is_right = self.current(login) is not None
        self.note_login(name if name in self.all else "?", address, is_right=is_right)  # it may be a password
        return login if is_right else None

    async def verify(self, hashes: Sequence[str], password: bytes, address: str, name: str) -> str | None:
        """Return the hash that matches a password, or None. Raise Overloaded."""
        return await self._passwords.match(hashes, password, (address, name if hashes else ""))

    async def hashed(self, password: bytes) -> str:
        """Return a slow hash with a new salt."""
        return await self._passwords.hashed(password, self._env.rng.randbytes(SALT_BYTES))

    # -- changes --------

    def _table_for(self, names: Sequence[str]) -> Table:
        for name in names:
            # New nodes, witnesses and edge nodes do not have the table, so it must not be what closes `default`.
            if name in self.configured or name in _BUILT_IN:
                raise Refused(f"The '{name}' user {DEFINED_IN_FILE}")
        if self.table is None:
            raise Refused("this node replicates no users: use [access.users] in the configuration")
        return self.table

    def _keeping_an_administrator(self, edit: _Edit) -> _Edit:
        """Return an edit that raises Refused if no user could undo it."""

        def has_administrator(table: dict[str, list[str]]) -> bool:
            stored = (User(name, rules) for name, rules in table.items() if name not in self.configured)
            users = chain(self.configured.values(), stored)
            return any(user.is_enabled and user.hashes and user.may_run("acl|setuser") for user in users)

        def checked(table: dict[str, list[str]]) -> None:
            had_one = has_administrator(table)
            edit(table)
            if had_one and not has_administrator(table):
                raise Refused("no administrator would remain; create another one, or set admin_password first")

        return checked

    async def change(self, name: str, rules: Sequence[bytes]) -> None:
        """Create a user or add rules, all or none. Only hashes of passwords leave this node."""
        table = self._table_for([name])
        if len(rules) > _CHANGE_RULE_COUNT_MAX:
            raise Refused(f"a change may have {_CHANGE_RULE_COUNT_MAX} rules, got {len(rules)}")
        await table.catch_up()
        known = [one for one in self.all.get(name, User(name)).hashes if one != access.NO_PASSWORD]
        words = [rule.decode(errors="surrogateescape") for rule in rules]
        for place, rule in enumerate(rules):
            if rule.startswith((b">", b"<")):
                # A known password keeps its hash, so that repeating a change does not end logins.
                digest = known and await self.verify(known, rule[1:], "", name)
                known.append(digest or await self.hashed(rule[1:]))
                words[place] = ("#" if rule.startswith(b">") else "!") + known[-1]

        def edit(users: dict[str, list[str]]) -> None:
            users[name] = _checked(name, [*users.get(name, ()), *words]).rules()

        await table.update(self._keeping_an_administrator(edit))

    async def delete(self, names: Sequence[str]) -> int:
        """Delete users; return how many of them existed."""
        deleted: list[str] = []

        def edit(users: dict[str, list[str]]) -> None:
            deleted[:] = [name for name in names if users.pop(name, None)]

        await self._table_for(names).update(self._keeping_an_administrator(edit))
        return len(deleted)

    # -- events --------

    def numbers(self) -> dict[str, int]:
        """Return metrics by name."""
        return {
            "failed_logins": self.failed_login_count,
            "requests_denied_total": self.denied_count,
            "trail_lost_total": self.trail.lost_count if self.trail else 0,
        }

    def record(self, event: str, name: str, address: str, detail: str = "", *, is_frequent: bool = False) -> None:
        """Write an event to the trail, if the node has one. See `Trail.append`."""
        if self.trail is not None:
            self.trail.append(event, name, address, detail, is_frequent=is_frequent)

    def note_login(self, name: str, address: str, *, is_right: bool) -> None:
        """Record a login. Log a failure when their count is a power of two, so that guesses cannot fill the disk."""
        self.record("login" if is_right else "failed login", name, address, is_frequent=True)
        if not is_right:
            self._remember(("auth", "AUTH", name), address)
            self.failed_login_count = count = self.failed_login_count + 1
            if count & (count - 1) == 0:
                log.warning("%d failed logins since the start; the last one as user %r from %s", count, name, address)

    def deny(self, user: User, reason: str, what: str, address: str) -> None:
        """Record that a request was refused."""
        self.denied_count += 1
        self._remember((reason, what, user.name), address)
        self.record("denied", user.name, address, f"{reason} {what}", is_frequent=True)

    def _remember(self, key: tuple[str, str, str], address: str) -> None:
        earlier = self.denials.pop(key, None)
        self.denials[key] = Denial(earlier.count + 1 if earlier else 1, self._env.clock.now(), address)
        if len(self.denials) > _DENIAL_COUNT_MAX:
            del self.denials[next(iter(self.denials))]

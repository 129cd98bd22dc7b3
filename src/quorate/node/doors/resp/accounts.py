"""The users of the Redis port on this node: their connections, their fast commands, and their rate limits."""

import asyncio
from typing import Final, Protocol

from quorate.base.env import Clock
from quorate.kernel import MILLISECOND, SECOND, Duration
from quorate.node.doors.access import Login, Users
from quorate.node.doors.resp.parser import RequestParser
from quorate.node.doors.resp.session import Session
from quorate.node.doors.resp.table import STORE_COMMANDS
from quorate.node.store import Change, CommandSpec, ReplyError, User, access

_COMPOUND: Final = frozenset((*access.LEVELS, *access.SCRIPTS, "script"))


class AccountHolder(Protocol):
    """A connection, which belongs to one account."""

    account: "Account"
    login: Login | None
    commands: dict[bytes, CommandSpec]
    parser: RequestParser
    session: Session | None
    transport: asyncio.Transport | None
    is_waiting: bool

    @property
    def is_congested(self) -> bool:
        """Whether replies wait for the client to read."""

    def flush(self) -> None:
        """Write replies, and continue with waiting requests."""

    def flush_soon(self) -> None:
        """Flush at the end of this event loop iteration."""

    def end_subscriptions(self) -> None:
        """Send no further messages to the client."""

    def close_after(self, last: bytes) -> None:
        """Close after earlier replies and these last bytes."""

    def abort(self) -> None:
        """Close immediately."""


class Refusals(Protocol):
    """Counts the connections that were refused."""

    refused_count: int


class Account:
    """The connections of one user to this node, and their common rate limit."""

    def __init__(self, clock: Clock, users: Users, user: User) -> None:
        self._clock, self._users = clock, users
        # Oldest first.
        self.connections: dict[AccountHolder, None] = {}
        self._throttled: dict[AccountHolder, None] = {}
        # When the requests so far are paid for. It may be a second in the past, which allows a burst.
        self._paid_at_ns = clock.now() - SECOND
        self._has_timer = False
        self.update(user)

    def update(self, user: User) -> None:
        """Adopt new rules."""
        areas = self._users.areas
        self.user, self.guard, self.rate = user, access.Guard(user, areas), user.limits["maxrate"]
        self.confines_scripts = not user.is_unrestricted
        self.checks_quotas = bool(self._users.quota)
        # The commands that need no further check, and so may take the fast path.
        self.commands = {
            name: spec
            for name, spec in (STORE_COMMANDS.items() if user.has_all_keys and not self.rate else ())
            if user.may_run(spec.name)
            and not (self.confines_scripts and spec.name in _COMPOUND)
            and not (self.checks_quotas and spec.is_write)
        }

    @property
    def is_full(self) -> bool:
        """Whether the user has its `maxconnections`, without those that the PostgreSQL port has made for it."""
        count_max = self.user.limits["maxconnections"]
        if not count_max or len(self.connections) < count_max:
            return False
        return len([connection for connection in self.connections if not _is_of_port(connection)]) >= count_max

    def may_see(self, change: Change) -> bool:
        """Return whether the user may be told about a change."""
        user, areas = self.user, self.guard.areas
        return user.has_all_keys or user.may("R", change.key, None, access.keyspace_of(areas, change.db, change.key))

    def must_wait(self, connection: AccountHolder) -> bool:
        """Return whether the rate is used up. The connection then continues when it is its turn."""
        early_ns = self._paid_at_ns - self._clock.now()
        if early_ns < 0 and not self._has_timer:
            return False
        self._throttled[connection] = None
        self._resume_later(early_ns)
        return True

    def charge(self) -> None:
        """Count one request."""
        self._paid_at_ns = max(self._paid_at_ns, self._clock.now() - SECOND) + SECOND // max(self.rate, 1)

    def _resume_later(self, early_ns: int) -> None:
        if not self._has_timer:
            self._has_timer = True
            self._clock.call_after(Duration(max(early_ns, 0) + MILLISECOND), self._resume)

    def _resume(self) -> None:
        self._has_timer = False
        while self._throttled and (early_ns := self._paid_at_ns - self._clock.now()) < 0:
            connection = next(iter(self._throttled))
            del self._throttled[connection]
            connection.flush()
            if connection in self._throttled:
                return
        if self._throttled:
            self._resume_later(early_ns)


class Accounts:
    """Assigns each connection to the account of its user, or to `strangers` until it has logged in."""

    def __init__(self, clock: Clock, users: Users, refusals: Refusals) -> None:
        self._clock, self._users, self._refusals = clock, users, refusals
        self._accounts: dict[str, Account] = {}
        self.strangers = Account(clock, users, User("default"))
        users.on_change[self._on_change] = None

    def assign(self, connection: AccountHolder, login: Login | None) -> ReplyError | None:
        """Give a connection the permissions of a login. Return an error if the user has too many connections."""
        user, account = self._users.current(login), self.strangers
        if user is not None:
            account = self._accounts.get(user.name) or Account(self._clock, self._users, user)
            self._accounts[user.name] = account
            if account is not connection.account and account.is_full and not _is_of_port(connection):
                self._refusals.refused_count += 1
                return ReplyError("ERR", f"max number of clients reached for user {user.name}")
        if account is not connection.account:
            connection.account.connections.pop(connection, None)
            connection.end_subscriptions()  # a later change of the old user would not find its subscriptions
        account.connections[connection] = None
        connection.account, connection.login, connection.commands = account, login, account.commands
        connection.parser.is_authenticated = user is not None
        return None

    def log_out(self, connection: AccountHolder) -> None:
        """Give a connection the permissions of a client that has sent no password."""
        if self.assign(connection, self._users.anonymous()) is not None:
            self.assign(connection, None)

    def _on_change(self) -> None:
        for name, account in list(self._accounts.items()):
            old, user = account.user, self._users.all.get(name) or User(name)
            if user.rules() == old.rules() and account.checks_quotas == bool(self._users.quota):
                continue
            account.update(user)
            for connection in list(account.connections):
                connection.commands = account.commands
                is_standing = _has_standing_requests(connection)
                if not self._users.current(connection.login) or (is_standing and user.permissions != old.permissions):
                    self._users.record("disconnected", name, address_of(connection), is_frequent=True)
                    connection.close_after(b"")
                    connection.flush_soon()  # requests in flight are answered first
                    if is_standing:
                        connection.abort()
            if not account.connections:
                del self._accounts[name]


def _is_of_port(connection: AccountHolder) -> bool:
    return connection.session is not None and connection.session.is_of_port


def _has_standing_requests(connection: AccountHolder) -> bool:
    """Return whether requests that were checked earlier still have effects to come."""
    session = connection.session
    has_state = bool(session and (session.is_subscriber or session.queue or session.is_tracking))
    return has_state or connection.is_waiting or connection.is_congested


def address_of(connection: AccountHolder) -> str:
    """Return the host of a client."""
    peer = connection.transport.get_extra_info("peername") if connection.transport is not None else None
    return str(peer[0]) if peer else "?"

"""Who a client of the Redis port is, what it may do, and how much of it."""

import asyncio
import re
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from quorate.doors.access import Login, Users
from quorate.doors.resp.parser import Request
from quorate.doors.resp.table import NOT_YET, STORE_COMMANDS, DoorCommand, NoReply
from quorate.kernel import MILLISECOND, SECOND, Duration
from quorate.kernel.errors import QuorateError
from quorate.store import Change, CommandError, CommandSpec, ReplyError, User, access

if TYPE_CHECKING:
    from quorate.doors.resp.connection import Connection
    from quorate.doors.resp.server import RespServer

T = TypeVar("T")

_WRONG_PASSWORD: Final = ReplyError("WRONGPASS", "invalid username-password pair or user is disabled.")
_MAY_HOLD_SCRIPTS: Final = frozenset((*access.WRAPPERS, *access.SCRIPTS, "quorate.exec"))
_COMPOUND: Final = frozenset((*access.LEVELS, *access.SCRIPTS, "script"))
# The trail omits the arguments of other commands, which may be data or secrets.
_RECORDED_IN_FULL: Final = ("acl|deluser", "acl|setuser", "client|kill", "quorate.members", "quorate.transfer")
_PUBLIC_RULE: Final = re.compile(
    r"[-+~%&].*|on|off|reset|(reset|all|no)(pass|keys|channels|commands|scripts)"
    r"|(maxconnections|maxrate|queue|workflow|stream|service|script)=.*"
)


class Account:
    """The connections of one user to this node, and their common rate limit."""

    def __init__(self, server: "RespServer", user: User) -> None:
        self._server = server
        # Oldest first.
        self.connections: dict[Connection, None] = {}
        self._throttled: dict[Connection, None] = {}
        # When the requests so far are paid for. It may be a second in the past, which allows a burst.
        self._paid_at_ns = server.clock.now() - SECOND
        self._has_timer = False
        self.update(user)

    def update(self, user: User) -> None:
        """Adopt new rules."""
        areas = self._server.users.areas
        self.user, self.guard, self.rate = user, access.Guard(user, areas), user.limits["maxrate"]
        self.confines_scripts = not user.is_unrestricted
        # The commands that need no further check, and so may take the fast path.
        self.commands = {
            name: spec
            for name, spec in (STORE_COMMANDS.items() if user.has_all_keys and not self.rate else ())
            if user.may_run(spec.name) and not (self.confines_scripts and spec.name in _COMPOUND)
        }

    def may_see(self, change: Change) -> bool:
        """Return whether the user may be told about a change."""
        user, areas = self.user, self.guard.areas
        return user.has_all_keys or user.may("R", change.key, None, access.keyspace_of(areas, change.db, change.key))

    def must_wait(self, connection: "Connection") -> bool:
        """Return whether the rate is used up. The connection then continues when it is its turn."""
        early_ns = self._paid_at_ns - self._server.clock.now()
        if early_ns < 0 and not self._has_timer:
            return False
        self._throttled[connection] = None
        self._resume_later(early_ns)
        return True

    def charge(self) -> None:
        """Count one request."""
        self._paid_at_ns = max(self._paid_at_ns, self._server.clock.now() - SECOND) + SECOND // max(self.rate, 1)

    def _resume_later(self, early_ns: int) -> None:
        if not self._has_timer:
            self._has_timer = True
            self._server.clock.call_after(Duration(max(early_ns, 0) + MILLISECOND), self._resume)

    def _resume(self) -> None:
        self._has_timer = False
        while self._throttled and (early_ns := self._paid_at_ns - self._server.clock.now()) < 0:
            connection = next(iter(self._throttled))
            del self._throttled[connection]
            connection.flush()
            if connection in self._throttled:
                return
        if self._throttled:
            self._resume_later(early_ns)


class Accounts:
    """Assigns each connection to the account of its user, or to `strangers` until it has logged in."""

    def __init__(self, server: "RespServer", users: Users) -> None:
        self._server, self._users = server, users
        self._accounts: dict[str, Account] = {}
        self.strangers = Account(server, User("default"))
        users.on_change[self._on_change] = None

    def assign(self, connection: "Connection", login: Login | None) -> ReplyError | None:
        """Give a connection the permissions of a login. Return an error if the user has too many connections."""
        user, account = self._users.current(login), self.strangers
        if user is not None:
            account = self._accounts[user.name] = self._accounts.get(user.name) or Account(self._server, user)
            if account is not connection.account and 0 < user.limits["maxconnections"] <= len(account.connections):
                self._server.refused_count += 1
                return ReplyError("ERR", f"max number of clients reached for user {user.name}")
        if account is not connection.account:
            connection.account.connections.pop(connection, None)
            if connection.session is not None:
                connection.session.close()  # a later change of the old user would not find its subscriptions
        account.connections[connection] = None
        connection.account, connection.login, connection.commands = account, login, account.commands
        connection.parser.is_authenticated = user is not None
        return None

    def log_out(self, connection: "Connection") -> None:
        """Give a connection the permissions of a client that has sent no password."""
        if self.assign(connection, self._users.anonymous()) is not None:
            self.assign(connection, None)

    def drop_strangers(self, count_max: int) -> None:
        """Close the oldest connections that have not logged in, so that they cannot keep others out."""
        strangers = self.strangers.connections
        while len(strangers) > max(count_max, 0):
            oldest = next(iter(strangers))
            self._server.refused_count += 1
            self._server.forget(oldest)
            oldest.abort()

    def _on_change(self) -> None:
        for name, account in list(self._accounts.items()):
            old, user = account.user, self._users.all.get(name) or User(name)
            if user.rules() == old.rules():
                continue
            account.update(user)
            for connection in list(account.connections):
                connection.commands = account.commands
                is_standing = _has_standing_requests(connection)
                if not self._users.current(connection.login) or (is_standing and user.permissions != old.permissions):
                    self._users.record("disconnected", name, address_of(connection), is_frequent=True)
                    connection.close_after(b"")
                    self._server.flush_soon(connection)  # requests in flight are answered first
                    if is_standing:
                        connection.abort()
            if not account.connections:
                del self._accounts[name]


def _has_standing_requests(connection: "Connection") -> bool:
    """Return whether requests that were checked earlier still have effects to come."""
    session = connection.session
    has_state = bool(session and (session.is_subscriber or session.queue or session.is_tracking))
    return has_state or connection.is_waiting or connection.is_congested


def address_of(connection: "Connection") -> str:
    """Return the host of a client."""
    peer = connection.transport.get_extra_info("peername") if connection.transport is not None else None
    return str(peer[0]) if peer else "?"


def awaited(connection: "Connection", start: Callable[[], Coroutine[Any, Any, T]]) -> T | ReplyError | NoReply:
    """Return the result of slow work for the current request. Until then return NOT_YET, so later requests wait."""
    session = connection.get_session()

    async def run() -> T | ReplyError:
        try:
            return await start()
        except QuorateError as cause:
            return ReplyError(cause.code, str(cause))

    if session.task is None:
        session.task = asyncio.create_task(run(), name="access")
        session.task.add_done_callback(lambda _task: connection.flush())
    if not session.task.done():
        return NOT_YET
    task, session.task = session.task, None
    result: T | ReplyError = task.result()
    return result


def authenticate(connection: "Connection", user: bytes, password: bytes) -> ReplyError | NoReply | None:
    """Log a client in; return None if that succeeded."""
    users, attempt = connection.server.users, (user[:65].decode(errors="replace"), password, address_of(connection))
    is_immediate = connection.get_session().task is None and users.is_immediate(attempt[0])
    login = users.log_in_now(*attempt) if is_immediate else awaited(connection, partial(users.log_in, *attempt))
    if isinstance(login, ReplyError | NoReply):
        return login
    return connection.server.accounts.assign(connection, login) if users.current(login) else _WRONG_PASSWORD


def denial(connection: "Connection", request: Request, spec: CommandSpec) -> ReplyError | None:
    """Return why the user may not make a valid request; None if it may."""
    account, session, users = connection.account, connection.session, connection.server.users
    if account.user.is_unrestricted and (spec.name in access.WRAPPERS or not isinstance(spec, DoorCommand)):
        return None
    if spec.name == "acl" and session is not None and session.task is not None:
        return None  # the request was allowed when it began
    db = session.queue_db if session is not None and session.queue is not None else connection.db
    try:
        account.guard.check(db, request, spec)
    except access.DeniedError as denied:
        users.deny(account.user, denied.reason, denied.what, address_of(connection))
        if account.user.name == "default" and "admin" in access.classes_of(access.name_of(spec, request)):
            hint = "AUTH admin <password>" if "admin" in users.all else "set admin_password on every node"
            return ReplyError("NOPERM", f"{denied.reply.text}: {hint} first")
        return denied.reply
    except CommandError as invalid:
        return invalid.reply
    return None


def confine(connection: "Connection", request: Request, spec: CommandSpec) -> Request:
    """Return a request whose scripts carry the permissions of the user. Raise CommandError."""
    return access.confined(request, connection.account.guard) if spec.name in _MAY_HOLD_SCRIPTS else request


def record(connection: "Connection", request: Request, spec: CommandSpec) -> None:
    """Write an administrative request to the trail, once, before it runs."""
    name, session = access.name_of(spec, request), connection.get_session()
    classes = access.classes_of(name)
    if "admin" not in classes or "monitor" in classes or session.recorded is request:
        return
    session.recorded = request
    words = [word[:512].decode(errors="replace") for word in request[1 + ("|" in name) : 300]]
    if name == "acl|setuser":
        words[1:] = [word if _PUBLIC_RULE.fullmatch(word) else "***" for word in words[1:]]
    shown = words if name in _RECORDED_IN_FULL else words[::2] if name == "config|set" else []
    is_frequent = name in ("client|unblock", "quorate.settle") or spec.is_readonly or spec.is_write
    user, detail = connection.account.user.name, " ".join([name, *shown])
    connection.server.users.record("command", user, address_of(connection), detail, is_frequent=is_frequent)

"""Who a client of the Redis port is, and what it may do."""

import asyncio
import re
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, TypeVar

from quorate.kernel.errors import QuorateError
from quorate.node.doors.resp.accounts import address_of
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.parser import Request
from quorate.node.doors.resp.table import NOT_YET, DoorCommand, NoReply
from quorate.node.store import CommandError, CommandSpec, ReplyError, access

T = TypeVar("T")

_WRONG_PASSWORD: Final = ReplyError("WRONGPASS", "invalid username-password pair or user is disabled.")
_MAY_HOLD_SCRIPTS: Final = frozenset((*access.WRAPPERS, *access.SCRIPTS, "quorate.exec"))
# The trail omits the arguments of other commands, which may be data or secrets.
_RECORDED_IN_FULL: Final = (
    "acl|deluser",
    "acl|setuser",
    "client|kill",
    "quorate.erase",
    "quorate.members",
    "quorate.postgresql",
    "quorate.sqlkill",
    "quorate.transfer",
)
_PUBLIC_RULE: Final = re.compile(
    r"[-+~%&].*|on|off|reset|(reset|all|no)(pass|keys|channels|commands|scripts)"
    r"|(maxconnections|maxrate|queue|workflow|stream|service|script)=.*"
)


def awaited(connection: Connection, start: Callable[[], Coroutine[Any, Any, T]]) -> T | ReplyError | NoReply:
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


def authenticate(connection: Connection, user: bytes, password: bytes) -> ReplyError | NoReply | None:
    """Log a client in; return None if that succeeded."""
    users, attempt = connection.server.users, (user[:65].decode(errors="replace"), password, address_of(connection))
    is_immediate = connection.get_session().task is None and users.is_immediate(attempt[0])
    login = users.log_in_now(*attempt) if is_immediate else awaited(connection, partial(users.log_in, *attempt))
    if isinstance(login, ReplyError | NoReply):
        return login
    return connection.server.accounts.assign(connection, login) if users.current(login) else _WRONG_PASSWORD


def denial(connection: Connection, request: Request, spec: CommandSpec) -> ReplyError | None:
    """Return why the user may not make a valid request; None if it may."""
    refusal, quota, session = _lacking(connection, request, spec), connection.server.users.quota, connection.session
    if refusal is not None or quota is None:
        return refusal
    db = session.queue_db if session is not None and session.queue is not None else connection.db
    return quota(connection.account.user.name, db, request)


def _lacking(connection: Connection, request: Request, spec: CommandSpec) -> ReplyError | None:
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


def confine(connection: Connection, request: Request, spec: CommandSpec) -> Request:
    """Return a request whose scripts carry the permissions of the user. Raise CommandError."""
    return access.confined(request, connection.account.guard) if spec.name in _MAY_HOLD_SCRIPTS else request


def record(connection: Connection, request: Request, spec: CommandSpec) -> None:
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

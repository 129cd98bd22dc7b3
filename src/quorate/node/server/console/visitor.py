"""Decides whose permissions a request for the data of applications has, and applies them to every command."""

import asyncio
import binascii
import hmac
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any, Final

from quorate.base.env import Env
from quorate.client import Consistency, Database, LocalExecutor
from quorate.kernel.errors import Denied, from_code
from quorate.node.doors.access import Login, Users
from quorate.node.doors.http import HttpRequest, Refusal
from quorate.node.store import Backend, CommandError, access, find, queue_messages

# Commands of one request at a time. The node answers all reads of a turn together, so this keeps its turns short.
_COMMAND_COUNT_MAX: Final = 4
_SIGN_IN: Final = "sign in as user:password; http_password is enough only if the Redis port needs no password"


def refuse_other_sites(request: HttpRequest) -> Refusal | None:
    """Return a refusal if a page of another site may have caused the request.

    Forms and links cannot add a header, and scripts of other sites need a preflight, which this port refuses. Browsers
    also say where a request comes from. `Sec-Fetch-Site` decides if it is there, because a proxy may change the host.
    """
    if request.site:
        is_own = request.site == b"same-origin"
    else:
        is_own = not request.origin or request.origin.partition(b"://")[2].lower() == request.host.lower() != b""
    if not is_own:
        return Refusal(403, "requests from other sites are refused; a proxy must keep the Host header or use HTTPS")
    return None if request.is_from_console else Refusal(403, "send the header Quorate-Console: 1")


async def identify(request: HttpRequest, address: str, users: Users, default_password: str) -> Login | Refusal:
    """Return the login of a request. It always takes a secret, so a page that rebinds its DNS name gains nothing.

    Args:
        request: With Basic authentication, or with the bearer token `user:password`.
        address: Of the client.
        users: Of the node.
        default_password: The bearer token that stands for the user `default`, as long as that needs no password.
    """
    scheme, _, token = request.authorization.partition(b" ")
    if scheme.lower() != b"bearer":
        encoded, token = token, b""
        with suppress(binascii.Error):
            token = binascii.a2b_base64(encoded)
    elif default_password and hmac.compare_digest(token, default_password.encode()) and (login := users.anonymous()):
        return login
    name, colon, password = token.partition(b":")
    login = await users.log_in(name.decode(errors="replace"), password, address) if colon else None
    return login if login and login.password_hash != access.NO_PASSWORD else Refusal(401, _SIGN_IN)


class Visitor(LocalExecutor):
    """Runs the commands of one request on this node, if the Redis port would run them for the same user.

    Args:
        node: This node.
        env: Its environment.
        users: Its users.
        login: Checked again for every command.
        address: Of the client.
    """

    def __init__(self, node: Backend, env: Env, users: Users, login: Login, address: str) -> None:
        super().__init__(node, env)
        self._users, self._login, self._address = users, login, address
        self._slots = asyncio.Semaphore(_COMMAND_COUNT_MAX)
        # Called in front of each write that is allowed. Without it, the request cannot write.
        self.on_write: Callable[[], None] | None = None
        self.db = Database(self)

    async def write(self, args: list[bytes]) -> Any:
        """Run a command through the log. Raise Denied."""
        if self.on_write is None:
            raise Denied("a view changes nothing")  # lists try to repair their index, and work without that
        self._permit(args)
        self.on_write()
        return await super().write(args)

    async def read(self, args: list[bytes], consistency: Consistency) -> Any:
        """Run a read-only command. Raise Denied."""
        async with self._slots:
            self._permit(args)
            return await super().read(args, consistency)

    def may_read_database(self, turn: bytes) -> bool:
        """Return whether the user may see the activity of an SQL database."""
        if (user := self._users.current(self._login)) is not None and user.may_run("quorate.sqlinfo"):
            with suppress(CommandError):
                access.Guard(user, self._users.areas).check_database("R", turn)
                return True
        return False

    async def admin(self, args: list[bytes]) -> Any:
        """Run SQLINFO, with the right of SQLKILL if the user has that. Raise Denied for anything else."""
        user = self._users.current(self._login)
        if args[0] != b"SQLINFO" or user is None or not self.may_read_database(args[1]):
            raise Denied("this user may not read that database")
        if self.on_write is not None:
            self.on_write()
        right = b"admin" if user.may_run("quorate.sqlkill") else b"read"
        return await super().admin([b"SQL", *args[1:], user.name.encode(), right])

    async def ask_postgresql(self, *args: bytes, needed: str = "quorate.postgresql") -> bytes:
        """Run a subcommand of QUORATE.POSTGRESQL ACTIVITY if the user may run the `needed` command. Raise Denied."""
        user = self._users.current(self._login)
        if user is None or not user.may_run(needed):
            raise Denied(f"this user needs +{needed}, which the user admin has")
        if self.on_write is not None:
            self.on_write()
        reply: bytes = await super().admin([b"POSTGRESQL", b"ACTIVITY", *args])
        return reply

    async def queue_names(self, prefix: str = "", after: str = "") -> AsyncIterator[str]:
        """Yield the names of the queues that the user may read, also if it may not list those of others."""
        head = queue_messages.HEADER_PREFIX + b"{"
        start = head + after.encode() + b"}\0" if after else None
        async for item in Database(LocalExecutor(self.node, self.env)).scan(head + prefix.encode(), start=start):
            user, name = self._users.current(self._login), queue_messages.name_of(item.key)
            is_lane = bool(queue_messages.split_lane(name)[1])
            if user and user.may("R", item.key) and item.key == queue_messages.key_of(name) and not is_lane:
                yield name

    def _permit(self, args: list[bytes]) -> None:
        user, spec = self._users.current(self._login), find(args[0])
        assert spec is not None, "services send commands of the store"
        if user is None:
            raise Denied("the user was turned off, or its password was removed")
        try:
            access.Guard(user, self._users.areas).check(0, args, spec)
        except CommandError as cause:
            if isinstance(cause, access.DeniedError):
                self._users.deny(user, cause.reason, cause.what, self._address)
            raise from_code(cause.reply.code, cause.reply.text) from None

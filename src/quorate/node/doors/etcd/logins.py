"""Passwords and tokens: the part of authentication that cannot be in the state machine.

A token is `SLOT.SECRET`, and the state has its hash. An administrator of the cluster, whom only the nodes know, gets
`SLOT.SECRET.PLACE.NAME`. Its hash includes that of the user's password at this place, so the token is valid only while
the user is an administrator with that password.
"""

import hashlib
import re
import secrets
from collections.abc import Callable
from typing import Final

from quorate.node.doors.access import Users
from quorate.node.doors.etcd.call import Call
from quorate.node.doors.etcd.replica import Replica
from quorate.node.store import etcd

m = etcd.messages

_TOKEN: Final = re.compile(rb"(?:Bearer )?(\d{1,9})\.(\w+(?:\.(\d{1,3})\.([\w.@-]+))?)")


def token_of(call: Call) -> bytes:
    """Return the token of a call; empty if it has none."""
    return call.headers.get(b"token") or call.headers.get(b"authorization", b"")


class Logins:
    """Identifies the clients of the etcd port."""

    def __init__(self, replica: Replica, users: Users) -> None:
        self._replica = replica
        self.users = users

    def _administrator_hashes(self, name: str) -> list[str]:
        user = self.users.all.get(name)
        if user and user.is_enabled and user.may_run("acl|setuser") and user.may("RW", b"", b"", "etcd"):
            return list(user.hashes)
        return []

    def credentials(self, call: Call) -> etcd.Credentials:
        """Return what the state machine needs to check a call."""
        token = token_of(call)
        found = _TOKEN.fullmatch(token)
        if found is None:
            return etcd.Credentials(self.users.is_secured, 0, token and b"invalid")
        slot, rest, place, name = found.groups()
        hashes = self._administrator_hashes(name.decode())[int(place) :] if name else []
        return etcd.Credentials(self.users.is_secured, int(slot), _digest(rest.decode(), *hashes[:1]))

    def current_rights(self, call: Call, *, now_ms: int) -> etcd.Rights:
        """Return the rights of a client, as far as this node has applied the log. Raise EtcdError."""
        return etcd.rights_of(self._replica.store.spaces[self._replica.db], self.credentials(call), now_ms)

    def identify(self, call: Call) -> etcd.Rights:
        """Set `call.user`, and return its rights. Raise EtcdError if this node does not know a valid token of it."""
        rights = self.current_rights(call, now_ms=self._replica.wall_ms + self._replica.store.log_time.offset_ms)
        call.user, call.is_authorized = rights.user, True
        return rights

    async def authorize(self, call: Call, check: Callable[[etcd.Rights], None] = lambda _rights: None) -> None:
        """Set `call.user`. Raise EtcdError if the token or the check fails, even after this node has caught up."""
        try:
            check(self.identify(call))
        except etcd.EtcdError:
            await self._catch_up()
            check(self.identify(call))

    async def _catch_up(self) -> None:
        await self._replica.barrier()
        if self.users.table is not None:
            await self.users.table.catch_up()

    async def authenticate(self, call: Call, request: m.User) -> m.Token:
        """Check a password, and return a new token."""
        await self._catch_up()
        accounts, name, address = etcd.accounts_of(self._replica.history().space), request.name, call.connection.host
        if not (accounts.is_enabled or self.users.is_secured):
            raise etcd.EtcdError(etcd.Code.FAILED_PRECONDITION, "authentication is not enabled")
        of_administrator = self._administrator_hashes(name)
        hashes = of_administrator or ([accounts.users[name].password_hash] if name in accounts.users else [])
        match = await self.users.verify(hashes, request.password.encode(), address, name)
        self.users.note_login(name if hashes else "?", address, is_right=bool(match))
        if not match:
            raise etcd.EtcdError(etcd.Code.INVALID_ARGUMENT, "authentication failed, invalid user ID or password")
        rest = secrets.token_hex(16)  # not `env.rng`, which clients could predict from the ids of leases
        if of_administrator:
            rest += f".{hashes.index(match)}.{name}"
            login = m.Login(name, digest=_digest(rest, match), is_administrator=True)
        else:
            login = m.Login(name, match, _digest(rest))
        response: m.Token = await self._replica.ask("Login", login)
        response.token += f".{rest}"
        return response


def _digest(*parts: str) -> bytes:
    return hashlib.sha256(" ".join(parts).encode()).digest()

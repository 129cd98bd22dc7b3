"""Users, roles and tokens. The state machine checks permissions, so a change of them is ordered with all requests.

Neither the log nor the state contains a password or a token, only hashes that the port has computed.
"""

from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.msgpack import Decoder, decode, encode

from quorate.node.store.etcd import messages as m
from quorate.node.store.etcd.errors import Code, EtcdError
from quorate.node.store.etcd.history import History, Span, span_of
from quorate.node.store.state.space import Space

TOKEN_LIFETIME_MS: Final = 3_600_000
_TOKEN_COUNT_MAX: Final = 100_000
_ACCOUNTS_BYTES_MAX: Final = 256 << 10
_ACCOUNTS, _TOKEN, _LAST_SLOT = b"etcd:users", b"etcd:t%d", b"etcd:slot"
_ROOT: Final = "root"
_LOGINS: Final = Decoder(m.Login)


class Credentials(msgspec.Struct, array_like=True, frozen=True):
    """What the port knows about a client."""

    # Whether the cluster requires a login, whatever `auth enable` and `auth disable` have set.
    is_secured: bool = False
    # Where its token is stored, and the hash of the token; empty if it has sent no token.
    slot: int = 0
    digest: bytes = b""


class Rights(NamedTuple):
    """What a client may do."""

    user: str = ""
    is_root: bool = True
    roles: tuple[str, ...] = ()
    # Sorted, each with READ, WRITE or READWRITE.
    spans: tuple[tuple[Span, str], ...] = ()

    def require(self, access: str, span: Span) -> None:
        """Raise EtcdError unless the permissions together allow READ or WRITE for all keys of a span."""
        covered = span.start
        for (start, end), granted in self.spans:
            if start <= covered < end and access in granted:
                covered = end
                if covered >= span.end:
                    return
        self.require_root()

    def require_root(self) -> None:
        """Raise EtcdError unless the client may do everything."""
        if not self.is_root:
            raise EtcdError(Code.PERMISSION_DENIED, "permission denied")


ALL_RIGHTS: Final = Rights()


class _User(msgspec.Struct, array_like=True):
    # Empty if the user cannot log in.
    password_hash: str
    roles: list[str] = []


class Accounts(msgspec.Struct, array_like=True):
    """All users and roles."""

    is_enabled: bool = False
    revision: int = 1
    users: dict[str, _User] = {}
    roles: dict[str, list[m.Permission]] = {}

    def user(self, name: str) -> _User:
        """Return a user, or raise EtcdError."""
        _expect(name in self.users, "user name not found")
        return self.users[name]

    def role(self, name: str) -> list[m.Permission]:
        """Return the permissions of a role, or raise EtcdError."""
        _expect(name in self.roles, "role name not found")
        return self.roles[name]


def _expect(condition: object, text: str, code: Code = Code.FAILED_PRECONDITION) -> None:
    if not condition:
        raise EtcdError(code, text)


@lru_cache(maxsize=8)
def _decoded(data: bytes) -> Accounts:
    return decode(data, type=Accounts) if data else Accounts()


def accounts_of(space: Space) -> Accounts:
    """Return the users and roles. The caller must not modify them."""
    data = space.value(_ACCOUNTS, bytes)
    if not data:
        space.note_absent(_ACCOUNTS)  # every request asks
    return _decoded(data)


def rights_of(space: Space, credentials: Credentials, now_ms: int, *, renews: bool = False) -> Rights:
    """Return the rights of a client. Raise EtcdError if it needs a token and has no valid one."""
    accounts = accounts_of(space)
    if not (accounts.is_enabled or credentials.is_secured):
        return ALL_RIGHTS
    _expect(credentials.digest, "user name is empty", Code.INVALID_ARGUMENT)
    data = space.value(_TOKEN % credentials.slot, bytes)
    login = _LOGINS.decode(data) if data else m.Login()
    user = accounts.users.get(login.name, _User(""))
    is_current = login.is_administrator or login.password_hash == user.password_hash
    now_ms += space.store.log_time.skipped_ms  # no sweep reaches tokens
    is_valid = is_current and login.digest == credentials.digest and now_ms < login.expires_ms
    _expect(is_valid, "invalid auth token", Code.UNAUTHENTICATED)
    if renews and login.expires_ms < now_ms + TOKEN_LIFETIME_MS // 2:
        _save_token(space, credentials.slot, login)
    if login.is_administrator or _ROOT in user.roles:
        return Rights(login.name)
    spans = sorted((span_of(one), one.permType) for role in user.roles for one in accounts.roles[role])
    return Rights(login.name, is_root=False, roles=tuple(user.roles), spans=tuple(spans))


def _save_token(space: Space, slot: int, login: m.Login) -> None:
    login.expires_ms = space.store.time_ms + space.store.log_time.skipped_ms + TOKEN_LIFETIME_MS
    space.put(_TOKEN % slot, encode(login))


def log_in(history: History, _rights: Rights, login: m.Login) -> m.Token:
    """Store a token in place of the oldest one; return its slot."""
    slot = int(history.space.value(_LAST_SLOT, bytes) or 0) % _TOKEN_COUNT_MAX + 1
    history.space.put(_LAST_SLOT, b"%d" % slot)
    _save_token(history.space, slot, login)
    return m.Token(token=str(slot))


def describe(method: str, history: History, rights: Rights, request: Any) -> Any:
    """Answer a question about users and roles. All users may ask about themselves and their roles."""
    accounts = accounts_of(history.space)
    if not (request == m.Name(rights.user) or (method == "RoleGet" and request.role in rights.roles)):
        rights.require_root()
    match method:
        case "UserGet":
            return m.Roles(roles=accounts.user(request.name).roles)
        case "RoleGet":
            return m.Permissions(perm=accounts.role(request.role))
        case "UserList":
            return m.Users(users=sorted(accounts.users))
        case "RoleList":
            return m.Roles(roles=sorted(accounts.roles))
        case _:
            return m.AuthStatus(enabled=accounts.is_enabled or bool(rights.user), authRevision=accounts.revision)


def change(method: str, history: History, rights: Rights, request: Any) -> None:
    """Change users or roles, or whether clients must log in."""
    rights.require_root()
    accounts = decode(encode(accounts_of(history.space)), type=Accounts)
    if method.startswith("User"):
        _change_user(method, accounts, request)
    elif method.startswith("Role"):
        _change_role(method, accounts, request)
    else:
        accounts.is_enabled = method == "AuthEnable"
    root = accounts.users.get(_ROOT)
    if accounts.is_enabled and not (root and _ROOT in root.roles):
        _expect(method != "AuthEnable", "root user does not have root role" if root else "root user does not exist")
        raise EtcdError(Code.INVALID_ARGUMENT, "invalid auth management")
    accounts.revision += 1
    data = encode(accounts)
    _expect(len(data) <= _ACCOUNTS_BYTES_MAX, f"users and roles may have at most {_ACCOUNTS_BYTES_MAX} bytes together")
    history.space.put(_ACCOUNTS, data)


def _change_user(method: str, accounts: Accounts, request: Any) -> None:
    if method == "UserAdd":
        _expect(request.name, "user name is empty", Code.INVALID_ARGUMENT)
        _expect(request.name not in accounts.users, "user name already exists")
        accounts.users[request.name] = _User(request.password)
        return
    user = accounts.user(request.user if method == "UserGrantRole" else request.name)
    match method:
        case "UserDelete":
            del accounts.users[request.name]
        case "UserChangePassword":
            user.password_hash = user.password_hash and request.password
        case "UserGrantRole":
            if request.role != _ROOT:
                accounts.role(request.role)
            user.roles = sorted({*user.roles, request.role})
        case "UserRevokeRole":
            _expect(request.role in user.roles, "role is not granted to the user")
            user.roles.remove(request.role)


def _change_role(method: str, accounts: Accounts, request: Any) -> None:
    match method:
        case "RoleAdd":
            _expect(request.name, "role name is empty", Code.INVALID_ARGUMENT)
            _expect(request.name not in accounts.roles, "role name already exists")
            accounts.roles[request.name] = []
        case "RoleDelete":
            accounts.role(request.role)
            del accounts.roles[request.role]
            for user in accounts.users.values():
                user.roles = [role for role in user.roles if role != request.role]
        case "RoleGrantPermission":
            _expect(request.perm, "permission not given", Code.INVALID_ARGUMENT)
            others = [one for one in accounts.role(request.name) if span_of(one) != span_of(request.perm)]
            accounts.roles[request.name] = sorted([*others, request.perm], key=span_of)
        case "RoleRevokePermission":
            others = [one for one in accounts.role(request.role) if span_of(one) != span_of(request)]
            _expect(others != accounts.roles[request.role], "permission is not granted to the role")
            accounts.roles[request.role] = others

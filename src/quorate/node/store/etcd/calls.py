"""The methods that the state machine executes, and their form as commands."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec.msgpack import Decoder, encode

from quorate.base.common.commands import Command
from quorate.node.store.etcd import auth, keys, leases
from quorate.node.store.etcd import messages as m
from quorate.node.store.etcd.auth import ALL_RIGHTS, Credentials, Rights
from quorate.node.store.etcd.errors import Code, EtcdError
from quorate.node.store.etcd.history import History
from quorate.node.store.state.space import Space

CLIENT_URL: Final = b"etcd:member:%d"


def _compact(history: History, rights: Rights, request: m.Compact) -> None:
    rights.require_root()
    history.require(request.revision)
    if request.revision == history.state.compacted:
        raise EtcdError(Code.OUT_OF_RANGE, "mvcc: required revision has been compacted")
    history.state.compacted = request.revision


def _restore(history: History, _rights: Rights, request: m.Compact) -> None:
    """Skip the revisions that clients may have seen after the backup, so that they notice and read everything again."""
    history.state.compacted = history.state.revision = request.revision


def _announce(history: History, _rights: Rights, member: m.Member) -> None:
    history.space.put(CLIENT_URL % member.ID, member.clientURLs[0].encode())


class Method(NamedTuple):
    """A method of the API."""

    # Its gRPC service, and its path in the JSON gateway after `/v3/`. Both are empty if only nodes may call it.
    service: str
    path: str
    request: Any
    response: Any
    # Returns the response, or None for `Done`. If it is None, the port answers by itself.
    function: Callable[[History, Rights, Any], Any] | None = None
    is_read: bool = False
    # The first cluster format whose log may have it.
    since: int = 0

    @property
    def full_service(self) -> str:
        """The name of its service with the package."""
        package = f"v3{self.service.lower()}pb" if self.service in ("Lock", "Election") else "etcdserverpb"
        return f"{package}.{self.service}"


def _auth(name: str, path: str, request: Any, response: Any = None) -> dict[str, Method]:
    function = partial(auth.describe if response else auth.change, name)
    return {name: Method("Auth", f"auth/{path}", request, response or m.Done, function, is_read=bool(response))}


METHODS: Final = {
    "Range": Method("KV", "kv/range", m.Range, m.RangeResponse, keys.run, is_read=True),
    "Put": Method("KV", "kv/put", m.Put, m.PutResponse, keys.run),
    "DeleteRange": Method("KV", "kv/deleterange", m.Delete, m.DeleteResponse, keys.run),
    "Txn": Method("KV", "kv/txn", m.Txn, m.TxnResponse, keys.run),
    "Compact": Method("KV", "kv/compaction", m.Compact, m.Done, _compact),
    "Watch": Method("Watch", "watch", m.Watch, m.WatchResponse),
    "LeaseGrant": Method("Lease", "lease/grant", m.Grant, m.LeaseResponse, leases.grant),
    "LeaseRevoke": Method("Lease", "lease/revoke", m.Lease, m.Done, leases.revoke),
    "LeaseKeepAlive": Method("Lease", "lease/keepalive", m.Lease, m.LeaseResponse, leases.keep_alive),
    "LeaseSetTime": Method("Lease", "lease/settime", m.Grant, m.LeaseResponse, leases.set_time, since=4),
    "LeaseTimeToLive": Method("Lease", "lease/timetolive", m.Lease, m.LeaseResponse, leases.time_to_live, is_read=True),
    "LeaseLeases": Method("Lease", "lease/leases", m.Empty, m.Leases, leases.list_all, is_read=True),
    "MemberList": Method("Cluster", "cluster/member/list", m.Empty, m.Members),
    "Status": Method("Maintenance", "maintenance/status", m.Empty, m.Status),
    "Alarm": Method("Maintenance", "maintenance/alarm", m.AlarmRequest, m.Alarms),
    "Lock": Method("Lock", "lock/lock", m.Lock, m.LockResponse),
    "Unlock": Method("Lock", "lock/unlock", m.Unlock, m.Done),
    "Campaign": Method("Election", "election/campaign", m.Lock, m.CampaignResponse),
    "Proclaim": Method("Election", "election/proclaim", m.Proclaim, m.Done),
    "Resign": Method("Election", "election/resign", m.Proclaim, m.Done),
    "Leader": Method("Election", "election/leader", m.Lock, m.LeaderResponse),
    "Observe": Method("Election", "election/observe", m.Lock, m.LeaderResponse),
    "Authenticate": Method("Auth", "auth/authenticate", m.User, m.Token),
    **_auth("AuthEnable", "enable", m.Empty),
    **_auth("AuthDisable", "disable", m.Empty),
    **_auth("AuthStatus", "status", m.Empty, m.AuthStatus),
    **_auth("UserAdd", "user/add", m.User),
    **_auth("UserGet", "user/get", m.Name, m.Roles),
    **_auth("UserList", "user/list", m.Empty, m.Users),
    **_auth("UserDelete", "user/delete", m.Name),
    **_auth("UserChangePassword", "user/changepw", m.User),
    **_auth("UserGrantRole", "user/grant", m.GrantRole),
    **_auth("UserRevokeRole", "user/revoke", m.RevokeRole),
    **_auth("RoleAdd", "role/add", m.Name),
    **_auth("RoleGet", "role/get", m.Role, m.Permissions),
    **_auth("RoleList", "role/list", m.Empty, m.Roles),
    **_auth("RoleDelete", "role/delete", m.Role),
    **_auth("RoleGrantPermission", "role/grant", m.GrantPermission),
    **_auth("RoleRevokePermission", "role/revoke", m.Role),
    "Announce": Method("", "", m.Member, m.Done, _announce),
    "Barrier": Method("", "", m.Empty, m.Done, lambda *_: None, is_read=True),
    "Collect": Method("", "", m.Compact, m.Done, lambda history, _, request: history.collect(request.revision)),
    "Expire": Method("", "", m.Expire, m.Done, leases.expire),
    "Login": Method("", "", m.Login, m.Token, auth.log_in),
    "PutEach": Method("", "", m.Puts, m.PutResponses, keys.run_each),
    "RangeEach": Method("", "", m.Ranges, m.RangeResponses, keys.run_each, is_read=True),
    "Restore": Method("", "", m.Compact, m.Done, _restore),
}
# The function and the decoder of the request, by the name in a command.
_EXECUTED: Final = {
    name.encode(): (method.function, Decoder(method.request)) for name, method in METHODS.items() if method.function
}
_CREDENTIALS: Final = Decoder(Credentials)


def command_of(
    db: int, name: str, request: Any, client: Credentials | None = None, *, is_read: bool = False
) -> Command:
    """Return the command for a request of a client, or of a node. Its reply is the response as MessagePack."""
    word = b"QUORATE.ETCDREAD" if is_read else b"QUORATE.ETCD"
    return Command(db, [word, name.encode(), encode(request), encode(client) if client else b""])


def execute(space: Space, args: list[bytes]) -> bytes:
    """Execute a command from `command_of`."""
    (function, requests), store, history, rights = _EXECUTED[args[1]], space.store, History(space), ALL_RIGHTS
    if args[3]:
        rights = auth.rights_of(space, _CREDENTIALS.decode(args[3]), store.horizon_ms, renews=not store.is_querying)
    response = function(history, rights, requests.decode(args[2])) or m.Done()
    if not store.is_querying:
        history.save()
    response.header = m.Header(0, 0, history.state.revision)
    return encode(response)

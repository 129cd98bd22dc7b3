"""The messages of etcd's API. Those with the same fields share a class.

In Protocol Buffers, fields are numbered from 1 unless `Annotated` gives a number, and the values of a `Literal` from 0.
The log and the state hold messages as arrays, so only append fields.
"""
# ruff: noqa: N815  (the names are etcd's; msgspec copies empty defaults)

from typing import Annotated, Literal

import msgspec


class Message(msgspec.Struct, array_like=True, gc=False):
    """A request, a response, or a part of one."""


class Empty(Message):
    """A request without fields."""


class Header(Message):
    """Which node answered, and at which revision."""

    cluster_id: int = 0
    member_id: int = 0
    revision: int = 0
    raft_term: int = 0


class Done(Message):
    """A response with only a header."""

    header: Header | None = None


class KeyValue(Message):
    """One version of a key."""

    key: bytes = b""
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    value: bytes = b""
    lease: int = 0


class Range(Message):
    """A read of keys."""

    key: bytes = b""
    range_end: bytes = b""
    limit: int = 0
    revision: int = 0
    sort_order: Literal["NONE", "ASCEND", "DESCEND"] = "NONE"
    sort_target: Literal["KEY", "VERSION", "CREATE", "MOD", "VALUE"] = "KEY"
    serializable: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0


class RangeResponse(Done):
    """The keys that were read. `count` ignores the limit and the filters."""

    kvs: list[KeyValue] = []
    more: bool = False
    count: int = 0


class Put(Message):
    """A write of one key."""

    key: bytes = b""
    value: bytes = b""
    lease: int = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


class PutResponse(Done):
    """The result of a write."""

    prev_kv: KeyValue | None = None


class Delete(Message):
    """A deletion of keys."""

    key: bytes = b""
    range_end: bytes = b""
    prev_kv: bool = False


class DeleteResponse(Done):
    """The result of a deletion."""

    deleted: int = 0
    prev_kvs: list[KeyValue] = []


class Compare(Message):
    """A condition on keys. `target` selects the field to compare with."""

    result: Literal["EQUAL", "GREATER", "LESS", "NOT_EQUAL"] = "EQUAL"
    target: Literal["VERSION", "CREATE", "MOD", "VALUE", "LEASE"] = "VERSION"
    key: bytes = b""
    version: int = 0
    create_revision: int = 0
    mod_revision: int = 0
    value: bytes = b""
    lease: int = 0
    range_end: Annotated[bytes, 64] = b""


class Operation(Message):
    """A step of a transaction; one field is set."""

    request_range: Range | None = None
    request_put: Put | None = None
    request_delete_range: Delete | None = None
    request_txn: "Txn | None" = None


class Result(Message):
    """The response to a step of a transaction."""

    response_range: RangeResponse | None = None
    response_put: PutResponse | None = None
    response_delete_range: DeleteResponse | None = None
    response_txn: "TxnResponse | None" = None


class Txn(Message):
    """A transaction: `success` runs if all conditions hold, otherwise `failure`."""

    compare: list[Compare] = []
    success: list[Operation] = []
    failure: list[Operation] = []


class TxnResponse(Done):
    """The results of the branch that ran."""

    succeeded: bool = False
    responses: list[Result] = []


class Compact(Message):
    """A request to drop the history before a revision."""

    revision: int = 0


class WatchCreate(Message):
    """A request for a new watcher."""

    key: bytes = b""
    range_end: bytes = b""
    start_revision: int = 0
    progress_notify: bool = False
    filters: list[Literal["NOPUT", "NODELETE"]] = []
    prev_kv: bool = False
    watch_id: int = 0
    fragment: bool = False


class WatchCancel(Message):
    """A request to end a watcher."""

    watch_id: int = 0


class Watch(Message):
    """A request on a watch stream; one field is set."""

    create_request: WatchCreate | None = None
    cancel_request: WatchCancel | None = None
    progress_request: Empty | None = None


class Event(Message):
    """One change of one key."""

    type: Literal["PUT", "DELETE"] = "PUT"
    kv: KeyValue | None = None
    prev_kv: KeyValue | None = None


class WatchResponse(Done):
    """Events, progress, or the start or end of a watcher."""

    watch_id: int = 0
    created: bool = False
    canceled: bool = False
    compact_revision: int = 0
    cancel_reason: str = ""
    fragment: bool = False
    events: Annotated[list[Event], 11] = []


class Grant(Message):
    """A request for a lease, in seconds."""

    TTL: int = 0
    ID: int = 0


class Lease(Message):
    """The id of a lease, and whether to list its keys."""

    ID: int = 0
    keys: bool = False


class LeaseResponse(Done):
    """A lease that was granted, renewed or looked up."""

    ID: int = 0
    TTL: int = 0
    grantedTTL: int = 0
    keys: list[bytes] = []


class Leases(Done):
    """All leases."""

    leases: list[Lease] = []


class Member(Message):
    """A node of the cluster."""

    ID: int = 0
    name: str = ""
    peerURLs: list[str] = []
    clientURLs: list[str] = []
    isLearner: bool = False


class Members(Done):
    """All members."""

    members: list[Member] = []


class Status(Done):
    """The state of one node."""

    version: str = ""
    dbSize: int = 0
    leader: int = 0
    raftIndex: int = 0
    raftTerm: int = 0
    raftAppliedIndex: int = 0
    errors: list[str] = []
    dbSizeInUse: int = 0
    isLearner: bool = False


class AlarmRequest(Message):
    """A request to list or change alarms."""

    action: Literal["GET", "ACTIVATE", "DEACTIVATE"] = "GET"


class Alarm(Message):
    """A problem of a node."""

    memberID: int = 0
    alarm: Literal["NONE", "NOSPACE", "CORRUPT"] = "NONE"


class Alarms(Done):
    """The active alarms."""

    alarms: list[Alarm] = []


class AuthStatus(Done):
    """Whether clients must log in."""

    enabled: bool = False
    authRevision: int = 0


class Name(Message):
    """A user, or a new role."""

    name: str = ""


class UserOptions(Message):
    """The options of a new user."""

    no_password: bool = False


class User(Message):
    """A user with a password; in the log, with its hash."""

    name: str = ""
    password: str = ""
    options: UserOptions | None = None


class Token(Done):
    """The result of a login."""

    token: str = ""


class GrantRole(Message):
    """A request to give a role to a user."""

    user: str = ""
    role: str = ""


class RevokeRole(Message):
    """A request to take a role from a user."""

    name: str = ""
    role: str = ""


class Role(Message):
    """A role, and the keys of a permission that it should lose."""

    role: str = ""
    key: bytes = b""
    range_end: bytes = b""


class Permission(Message):
    """Access to keys."""

    permType: Literal["READ", "WRITE", "READWRITE"] = "READ"
    key: bytes = b""
    range_end: bytes = b""


class GrantPermission(Message):
    """A request to add a permission to a role."""

    name: str = ""
    perm: Permission | None = None


class Permissions(Done):
    """The permissions of a role."""

    perm: list[Permission] = []


class Users(Done):
    """Names of users."""

    users: list[str] = []


class Roles(Done):
    """Names of roles."""

    roles: list[str] = []


class Expire(Message):
    """The leader's decision to end a lease. Only nodes send it."""

    ID: int = 0
    renewed_index: int = 0


class Ranges(Message):
    """Independent reads of one client. Only nodes send it."""

    requests: list[Range] = []


class RangeResponses(Done):
    """The response to each read; None if it was skipped."""

    responses: list[RangeResponse | None] = []


class Puts(Message):
    """Independent writes of one client. Only nodes send it, from format 3 on."""

    requests: list[Put] = []


class PutResponses(Done):
    """The response to each write; None if it was skipped."""

    responses: list[PutResponse | None] = []


class Login(Message):
    """A token as it is stored. Only nodes send it."""

    name: str = ""
    password_hash: str = ""
    digest: bytes = b""
    is_administrator: bool = False
    expires_ms: int = 0


class Lock(Message):
    """A request for a lock, or for the leadership of an election with a value. Leader and Observe have only a name."""

    name: bytes = b""
    lease: int = 0
    value: bytes = b""


class LockResponse(Done):
    """The key that holds a lock."""

    key: bytes = b""


class Unlock(Message):
    """A request to release a lock."""

    key: bytes = b""


class LeaderKey(Message):
    """The key that holds a leadership, and the revision that created it."""

    name: bytes = b""
    key: bytes = b""
    rev: int = 0
    lease: int = 0


class CampaignResponse(Done):
    """The leadership that was won."""

    leader: LeaderKey | None = None


class Proclaim(Message):
    """A request of a leader to change its value, or to resign."""

    leader: LeaderKey | None = None
    value: bytes = b""


class LeaderResponse(Done):
    """The key and value of a leader."""

    kv: KeyValue | None = None

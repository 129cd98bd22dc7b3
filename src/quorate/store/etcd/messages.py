"""The messages of etcd's API. Each line of the table becomes a `msgspec.Struct` of this module.

A field is `name`, an integer, or `name:type`; `*` marks a list. Fields are numbered from 1, unless `@number` follows.
Messages with the same fields share a line. The log and the state hold messages as arrays, so only append fields.
"""

from typing import Any, Final, NamedTuple

import msgspec

_TABLE: Final = {
    "Empty": "",
    "Header": "cluster_id member_id revision raft_term",
    "Done": "header:Header",
    "KeyValue": "key:bytes create_revision mod_revision version value:bytes lease",
    "Range": "key:bytes range_end:bytes limit revision sort_order:Order sort_target:SortTarget serializable:bool "
    "keys_only:bool count_only:bool min_mod_revision max_mod_revision min_create_revision max_create_revision",
    "RangeResponse": "header:Header kvs:*KeyValue more:bool count",
    "Put": "key:bytes value:bytes lease prev_kv:bool ignore_value:bool ignore_lease:bool",
    "PutResponse": "header:Header prev_kv:KeyValue",
    "Delete": "key:bytes range_end:bytes prev_kv:bool",
    "DeleteResponse": "header:Header deleted prev_kvs:*KeyValue",
    "Compare": "result:Relation target:Target key:bytes version create_revision mod_revision value:bytes lease "
    "range_end:bytes@64",
    "Operation": "request_range:Range request_put:Put request_delete_range:Delete request_txn:Txn",
    "Result": "response_range:RangeResponse response_put:PutResponse response_delete_range:DeleteResponse "
    "response_txn:TxnResponse",
    "Txn": "compare:*Compare success:*Operation failure:*Operation",
    "TxnResponse": "header:Header succeeded:bool responses:*Result",
    "Compact": "revision",
    "Watch": "create_request:WatchCreate cancel_request:WatchCancel progress_request:Empty",
    "WatchCreate": "key:bytes range_end:bytes start_revision progress_notify:bool filters:*Filter prev_kv:bool "
    "watch_id fragment:bool",
    "WatchCancel": "watch_id",
    "Event": "type:EventType kv:KeyValue prev_kv:KeyValue",
    "WatchResponse": "header:Header watch_id created:bool canceled:bool compact_revision cancel_reason:str "
    "fragment:bool events:*Event@11",
    "Grant": "TTL ID",
    "Lease": "ID keys:bool",
    "LeaseResponse": "header:Header ID TTL grantedTTL keys:*bytes",
    "Leases": "header:Header leases:*Lease",
    "Member": "ID name:str peerURLs:*str clientURLs:*str isLearner:bool",
    "Members": "header:Header members:*Member",
    "Status": "header:Header version:str dbSize leader raftIndex raftTerm raftAppliedIndex errors:*str dbSizeInUse "
    "isLearner:bool",
    "AlarmRequest": "action:AlarmAction",
    "Alarm": "memberID alarm:AlarmType",
    "Alarms": "header:Header alarms:*Alarm",
    "AuthStatus": "header:Header enabled:bool authRevision",
    "Name": "name:str",
    "User": "name:str password:str options:UserOptions",
    "UserOptions": "no_password:bool",
    "Token": "header:Header token:str",
    "GrantRole": "user:str role:str",
    "RevokeRole": "name:str role:str",
    "Role": "role:str key:bytes range_end:bytes",
    "Permission": "permType:Access key:bytes range_end:bytes",
    "GrantPermission": "name:str perm:Permission",
    "Permissions": "header:Header perm:*Permission",
    "Users": "header:Header users:*str",
    "Roles": "header:Header roles:*str",
    # Only nodes send these.
    "Expire": "ID renewed_index",
    "Login": "name:str password_hash:str digest:bytes is_administrator:bool expires_ms",
}
ENUMS: Final = {
    "Order": ("NONE", "ASCEND", "DESCEND"),
    "SortTarget": ("KEY", "VERSION", "CREATE", "MOD", "VALUE"),
    "Relation": ("EQUAL", "GREATER", "LESS", "NOT_EQUAL"),
    "Target": ("VERSION", "CREATE", "MOD", "VALUE", "LEASE"),
    "Filter": ("NOPUT", "NODELETE"),
    "EventType": ("PUT", "DELETE"),
    "AlarmAction": ("GET", "ACTIVATE", "DEACTIVATE"),
    "AlarmType": ("NONE", "NOSPACE", "CORRUPT"),
    "Access": ("READ", "WRITE", "READWRITE"),
}
"""Messages hold these names. Their numbers in Protocol Buffers are their positions."""
_ZEROS: Final = {"int": 0, "bool": False, "bytes": b"", "str": ""} | {kind: names[0] for kind, names in ENUMS.items()}


class Field(NamedTuple):
    """A field of a message."""

    name: str
    # int, bool, bytes, str, or the name of an enumeration or a message.
    kind: str
    is_list: bool
    default: Any


FIELDS: Final[dict[type, dict[int, Field]]] = {}
"""The fields of each message, by number."""


def _define(name: str, line: str) -> type:
    fields, attributes = {}, []
    for position, word in enumerate(line.split(), 1):
        declaration, _, number = word.partition("@")
        label, _, kind = declaration.partition(":")
        is_list, kind = kind.startswith("*"), kind.lstrip("*") or "int"
        default = [] if is_list else _ZEROS.get(kind)
        fields[int(number or position)] = Field(label, kind, is_list, default)
        item = "str" if kind in ENUMS else kind
        attributes.append((label, f"list[{item}]" if is_list else f"{item} | None", default))
    message = msgspec.defstruct(name, attributes, module=__name__, array_like=True, gc=False)
    FIELDS[message] = fields
    return message


globals().update({name: _define(name, line) for name, line in _TABLE.items()})


def __getattr__(name: str) -> Any:
    """Tell type checkers that this module has more names than they see."""
    raise AttributeError(name)

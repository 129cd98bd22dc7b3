"""Reasons why leaderless keyspaces do not support a command."""

from typing import Final

from quorate.base.common.reply import ReplyError, printable

_ORDER: Final = "it needs one order of all writes, which a leaderless keyspace does not have"
_EXPIRY: Final = "keys of a leaderless keyspace do not expire"
_KIND: Final = "a leaderless keyspace supports only strings, counters, sets and hashes"
_MOMENT: Final = "it needs a consistent view of several keys, but each key is replicated independently"
_ALL_KEYS: Final = "no node holds all keys; list them with SCAN"
_API: Final = "its keys have no versions; in Python, use db.keyspace(name)"
_SPAN: Final = "its keys and their changes have no order; choose a prefix outside of it, or list its keys with SCAN"
_ELSEWHERE: Final = "; use a key of the default keyspace or of one in ranges"
_TRANSACTION: Final = "transactions need one order of all writes, which a leaderless keyspace does not have"

_REASONS: Final = {
    _ORDER: (
        "APPEND SETRANGE GETSET GETDEL SETNX MSETNX INCRBYFLOAT HINCRBY HINCRBYFLOAT HSETNX SETBIT BITOP RENAME"
        " RENAMENX COPY MOVE SMOVE SPOP"
    ),
    _EXPIRY: "EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST SETEX PSETEX GETEX",
    _MOMENT: "SINTER SINTERCARD SUNION SDIFF SINTERSTORE SUNIONSTORE SDIFFSTORE SORT SORT_RO",
    _ALL_KEYS: "FLUSHDB FLUSHALL RANDOMKEY",
    _API: "QUORATE.GET QUORATE.PUT QUORATE.DELETE",
    _SPAN: "QUORATE.SCAN QUORATE.WATCH",
    _TRANSACTION: "QUORATE.EXEC QUORATE.VERSIONS",
}
_SHOWN: Final = {b"QUORATE.EXEC": "MULTI/EXEC", b"QUORATE.VERSIONS": "WATCH"}
_REASON_OF: Final = {name.encode(): reason for reason, names in _REASONS.items() for name in names.split()}


def refusal(name: bytes, keyspace: str) -> ReplyError:
    """Return the error for an unsupported command; its name is in upper case."""
    reason = _REASON_OF.get(name)
    if reason is None:
        is_other_kind = name[:1] in (b"L", b"R", b"Z")
        reason = _KIND if is_other_kind else "leaderless keyspaces do not support it"
    shown = _SHOWN.get(name) or printable(name)
    return ReplyError(
        "UNSUPPORTED", f"{shown} is refused in keyspace {keyspace}: {reason}{'' if ';' in reason else _ELSEWHERE}"
    )

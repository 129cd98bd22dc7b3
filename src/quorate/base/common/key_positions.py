"""Where the keys of each command are, so that a client can choose the group and the keyspace of a write.

Nodes take the positions from the declarations of their commands. A test holds this table against those.
"""

from collections.abc import Sequence
from typing import Final

from quorate.base.common.commands import Command, transaction_parts
from quorate.base.common.stream_reads import read_keys

_NAMES: Final = {
    (0, 0, 0, 0, 0): """
        DBSIZE FLUSHALL FLUSHDB KEYS QUORATE.APPEND QUORATE.ASK QUORATE.DO QUORATE.ETCD QUORATE.ETCDREAD
        QUORATE.EXEC QUORATE.ONLY QUORATE.PROOF QUORATE.RANGES QUORATE.RECORDS QUORATE.SCAN QUORATE.TICK
        QUORATE.XREAD RANDOMKEY SCAN SCRIPT XREAD XREADGROUP
    """,
    (0, 0, 0, 1, 0): "LMPOP SINTERCARD ZDIFF ZINTER ZINTERCARD ZMPOP ZUNION",
    (0, 0, 0, 2, 0): "EVAL EVAL.AS EVAL.AS_RO EVALSHA EVALSHA_RO EVAL_RO",
    (1, -1, 1, 0, 0): """
        DEL EXISTS MGET PFCOUNT PFMERGE QUORATE.VERSIONS SDIFF SDIFFSTORE SINTER SINTERSTORE SUNION SUNIONSTORE
        TOUCH UNLINK
    """,
    (1, -1, 2, 0, 0): "MSET MSETNX",
    (1, -1, 2, 0, 128): "QUORATE.RELEASEMANY",
    (1, -1, 4, 0, 128): "QUORATE.TAKEMANY",
    (1, 1, 1, 0, 0): """
        APPEND BITCOUNT BITFIELD BITFIELD_RO BITPOS DECR DECRBY DUMP EXPIRE EXPIREAT EXPIRETIME GEOADD GEODIST
        GEOHASH GEOPOS GEORADIUS GEORADIUSBYMEMBER GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GET GETBIT GETDEL
        GETEX GETRANGE GETSET HDEL HEXISTS HGET HGETALL HINCRBY HINCRBYFLOAT HKEYS HLEN HMGET HMSET HRANDFIELD HSCAN
        HSET HSETNX HSTRLEN HVALS INCR INCRBY INCRBYFLOAT LINDEX LINSERT LLEN LPOP LPOS LPUSH LPUSHX LRANGE LREM
        LSET LTRIM MOVE PERSIST PEXPIRE PEXPIREAT PEXPIRETIME PFADD PSETEX PTTL QUORATE.DELETE QUORATE.EAPPEND
        QUORATE.EREAD QUORATE.EXPECT QUORATE.GET QUORATE.LOAD QUORATE.PUT QUORATE.QABORT QUORATE.QACK
        QUORATE.QCANCEL QUORATE.QCOUNTS QUORATE.QDELETE QUORATE.QDISCARD QUORATE.QEXCUSE QUORATE.QFAILED
        QUORATE.QGROUPPUT QUORATE.QJOB QUORATE.QJOBS QUORATE.QLEAVE QUORATE.QLIMITSTEP QUORATE.QPAUSE QUORATE.QPUT
        QUORATE.QPUTAGAIN QUORATE.QRETRY QUORATE.QRUNNOW QUORATE.QSTEP QUORATE.RESOLVE QUORATE.SIBLINGS
        QUORATE.THROTTLE QUORATE.XREADY RESTORE RPOP RPUSH RPUSHX SADD SCARD SET SETBIT SETEX SETNX SETRANGE
        SISMEMBER SMEMBERS SMISMEMBER SORT SORT_RO SPOP SRANDMEMBER SREM SSCAN STRLEN SUBSTR TTL TYPE XACK XADD
        XAUTOCLAIM XCLAIM XDEL XLEN XPENDING XRANGE XREVRANGE XSETID XTRIM ZADD ZCARD ZCOUNT ZINCRBY ZLEXCOUNT
        ZMSCORE ZPOPMAX ZPOPMIN ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREM ZREMRANGEBYLEX
        ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE
    """,
    (1, 1, 1, 0, 1): "QUORATE.HOLDERS QUORATE.RELEASE QUORATE.TAKE",
    (1, 1, 1, 2, 0): "ZDIFFSTORE ZINTERSTORE ZUNIONSTORE",
    (1, 2, 1, 0, 0): "COPY GEOSEARCHSTORE LMOVE RENAME RENAMENX RPOPLPUSH SMOVE ZRANGESTORE",
    (1, 4, 3, 0, 1): "QUORATE.ATEND",
    (1, 5, 2, 0, 1): "QUORATE.EXTEND",
    (2, -1, 1, 0, 0): "BITOP QUORATE.PIECES",
    (2, -1, 3, 0, 0): "QUORATE.LOADSTRINGS",
    (2, 2, 1, 0, 0): "MEMORY OBJECT XGROUP XINFO",
}
POSITIONS: Final = {name.encode(): positions for positions, names in _NAMES.items() for name in names.split()}
"""Name → `first_key`, `last_key`, `step`, `count_at` and `names_tenure` of its `CommandSpec`."""


def keys_at(args: Sequence[bytes], first: int, last: int, step: int, count_at: int) -> list[bytes]:
    """Return the keys at fixed positions, and those that follow their number."""
    keys = list(args[first : (last if last >= 0 else len(args) + last) + 1 : step]) if first else []
    if count_at and count_at < len(args):
        text = args[count_at]
        count = int(text) if text.isdigit() and len(text) < 10 else 0
        if count_at + 1 + count <= len(args):
            keys.extend(args[count_at + 1 : count_at + 1 + count])
    return keys


def routing_keys(args: list[bytes], *, with_locks: bool = True) -> list[bytes]:
    """Return the keys of a command or transaction. The target of a STORE option is left out: it is with its source."""
    keys: list[bytes] = []
    for part in transaction_parts(Command(0, args)) if args[0] == b"QUORATE.EXEC" else [Command(0, args)]:
        if (name := part.args[0].upper()) in (b"XREADGROUP", b"QUORATE.XREAD", b"XREAD"):
            keys += read_keys(part.args)
        elif name in POSITIONS:
            keys += keys_at(part.args, *POSITIONS[name][:4])[0 if with_locks else POSITIONS[name][4] :]
    return keys


def operation_name(args: Sequence[bytes]) -> str:
    """Return the name of the store command that a request runs; "" if there is none."""
    name = args[0].upper()
    if name == b"QUORATE.ONCE" and len(args) > 3 and args[2] != b"0":
        name = args[3]
    elif name == b"QUORATE.READ" and len(args) > 2:
        name = args[2]
    return name.upper().decode() if name.upper() in POSITIONS else ""

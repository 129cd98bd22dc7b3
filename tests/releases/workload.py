"""Random commands for the first release, with the arguments that later versions treat differently."""

import msgspec

LONG = b"1." + b"0" * 140
KINDS = {
    "s": [b"s1", b"s2", b"s3"],
    "h": [b"h1", b"h2"],
    "l": [b"l1", b"l2"],
    "e": [b"e1", b"e2", b"e3"],
    "z": [b"z1", b"z2", b"z3"],
}
KEYS = [key for keys in KINDS.values() for key in keys]
WORDS = {
    **KINDS,
    "k": KEYS,
    "v": [b"1", b"2", b"3", b"a", b"b", b"c", b"", b"1.5", b"x" * 90, LONG, LONG * 2],
    "i": [b"0", b"1", b"2", b"3", b"-1", b"-2", b"7", b"150"],
    "f": [b"0", b"-0", b"1", b"2", b"-1.5", b"inf", b"-inf", b"0x10", b"1e4400", b"1e4299", LONG, LONG * 2],
    "t": [b"1", b"5", b"40", b"100000", b"-1", b"-9223372036854776", b"9223372036854775"],
    "b": [b"-inf", b"+inf", b"0", b"(1", b"2", b"", b"(", b"0x1", b"(0x10"],
    "x": [b"-", b"+", b"[a", b"(a", b"[2", b"(c", b"[", b"("],
    "n": [b"0", b"1", b"2", b"-3", b"-1000001", b"-4611686018427387904", b"-4611686018427387905"],
    "c": [b"0", b"0", b"+0", b""],
    "d": [b"0", b"1", b"16"],
    "p": [b"*", b"s*", b"h*->a", b"#", b"nosort"],
}
# Lower case: one of `WORDS`. A|B: one of them. [A,B]: both or neither.
FORMS = """
SET s v [NX|XX] [GET] [PX|EX|PXAT,t]; SET k v KEEPTTL; SETNX s v; SETEX|PSETEX s t v; GETSET s v; GETDEL s; APPEND s v
GETEX s [PX|PXAT,t] [PERSIST]; MSET|MSETNX s v k v; SETRANGE s i v; INCR|DECR s; INCRBY|DECRBY s i; INCRBYFLOAT s f
GET|STRLEN|TYPE|TTL|PTTL|EXPIRETIME|PEXPIRETIME|QUORATE.GET k; MGET|EXISTS|TOUCH|QUORATE.VERSIONS k k
GETRANGE|SUBSTR s i i; SETBIT s i 0|1; SETBIT s 1 0|1; GETBIT s i; BITCOUNT s [i,i]; BITPOS s 0|1 [i]
BITOP AND|OR|XOR|NOT s s [s]; EXPIRE|PEXPIRE|EXPIREAT|PEXPIREAT k t [NX|XX|GT|LT]; PERSIST k; DEL|UNLINK k
RENAME|RENAMENX k k; COPY k k [DB,d] [REPLACE]; MOVE k d; KEYS p; SCAN c [MATCH,p] [TYPE,SET]; RANDOMKEY|DBSIZE
QUORATE.SCAN k k i; OBJECT ENCODING|FREQ|HELP k; QUORATE.PUT s v [VERSION,i] [TTL,t]; QUORATE.DELETE k [VERSION,i]
QUORATE.TICK; QUORATE.SIBLINGS|QUORATE.DO|QUORATE.ASK k; QUORATE.RESOLVE k v
HSET|HMSET h v v [v,v]; HSET h A f; HSETNX h v v; HDEL h v; HINCRBY h v i; HINCRBYFLOAT h A f
HGET|HMGET|HSTRLEN|HEXISTS h v; HLEN|HKEYS|HVALS|HGETALL h; HRANDFIELD h [n] [WITHVALUES]; HSCAN h c
LPUSH|RPUSH|LPUSHX|RPUSHX l v v [v,v]; RPUSH l i i f; LPOP|RPOP l [i]; LMPOP 2 l l LEFT|RIGHT [COUNT,i]; LSET l i v
LTRIM|LRANGE l i i; LINSERT l BEFORE|AFTER v v; LREM l i v; LMOVE l l LEFT|RIGHT LEFT|RIGHT; RPOPLPUSH l l; LLEN l
LINDEX l i; LPOS l v [RANK,i]; SADD e v v v v; SADD e i i i; SREM e v; SMOVE e e v; SPOP e [i]; SRANDMEMBER e [n]
SCARD|SMEMBERS e; SISMEMBER|SMISMEMBER e v; SSCAN e c; SINTER|SUNION|SDIFF e e; SINTERCARD 2 e e
SINTERSTORE|SUNIONSTORE|SDIFFSTORE e e e; SORT|SORT_RO e|l|z [BY,p] [LIMIT,i,i] [GET,p] [DESC] [ALPHA] [STORE,l]
SORT e BY p STORE l; ZADD z [NX|XX|GT|LT] [CH] [INCR] f v [f,v]; ZADD z i v i v i v; ZINCRBY z f v; ZREM z v
ZPOPMIN|ZPOPMAX z [i]; ZMPOP 2 z z MIN|MAX [COUNT,i]; ZCARD z; ZSCORE|ZMSCORE|ZRANK|ZREVRANK z v; ZSCAN z c
ZRANDMEMBER z [n] [WITHSCORES]; ZREMRANGEBYRANK|ZRANGE|ZREVRANGE z i i; ZRANGE z b b BYSCORE [REV]
ZREMRANGEBYSCORE|ZCOUNT|ZRANGEBYSCORE|ZREVRANGEBYSCORE z b b; ZLEXCOUNT|ZRANGEBYLEX|ZREVRANGEBYLEX z x x
ZREMRANGEBYLEX z x x; ZRANGESTORE z z i i [REV]; ZRANGESTORE z z b b BYSCORE [REV] [LIMIT,i,i]
ZRANGESTORE z z x x BYLEX [REV] [LIMIT,i,i]; ZUNION|ZINTER|ZDIFF|ZINTERCARD 2 z e|z [WEIGHTS,f,f]
ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE z 2 z e|z [WEIGHTS,f,f] [AGGREGATE,SUM|MIN|MAX]
PFADD e v; FLUSHDB KEEPSERVICES; XADD k * v v; BITFIELD s SET U8 0 1; QUORATE.FORMAT 3; QUORATE.TAKE k v 1000
"""
_FORMS = [form.split() for form in FORMS.replace("\n", ";").split(";") if form]
NAMES = {name for form in _FORMS for name in form[0].split("|")} | {"FLUSHDB", "FLUSHALL", "QUORATE.EXEC"}


def random_args(rng):
    if rng.random() < 0.003:
        return [rng.choice([b"FLUSHDB", b"FLUSHALL"])]
    words = []
    for part in rng.choice(_FORMS):
        if part[0] != "[" or rng.random() < 0.4:
            words += [rng.choice(word.split("|")) for word in part.strip("[]").split(",")]
    args = [rng.choice(WORDS[word]) if word in WORDS else word.encode() for word in words]
    if len(args) > 1 and rng.random() < 0.08:
        args[rng.randrange(1, len(args))] = rng.choice([*rng.choice(list(WORDS.values())), b"k" * 481])
    return args


def random_command(rng):
    """Return the database and the arguments of a command or a transaction."""
    db = rng.choices([0, 1, 16, 17], [100, 3, 1, 1])[0]
    if rng.random() < 0.85:
        return [db, random_args(rng)]
    watches = [[0, rng.choice(KEYS), rng.choice([0, 0, -1, -999_999])] for _ in range(rng.random() < 0.2)]
    inner = [random_command(rng) if rng.random() < 0.1 else [0, random_args(rng)] for _ in range(rng.randrange(8))]
    later_fields = rng.choice([[], [], [[], True], ["unknown"]])
    return [db, [b"QUORATE.EXEC", msgspec.msgpack.encode([watches, inner, *later_fields])]]


def random_entries(rng, count):
    """Return (time, commands) of some entries. Some commands belong to sessions, and some of those are retries."""
    time_ms, sequences, entries = 1_700_000_000_000, {}, []
    for _ in range(count):
        time_ms += rng.randrange(-3, 8)
        commands = [random_command(rng) for _ in range(rng.randrange(12))]
        for command in commands:
            if rng.random() < 0.3:
                client = rng.randrange(12)
                sequences[client] = max(0, sequences.get(client, 0) + rng.choice([1, 1, 1, 1, 0, -1, 2, -99]))
                command.append([client, sequences[client]])
        entries.append((time_ms, commands))
    return entries

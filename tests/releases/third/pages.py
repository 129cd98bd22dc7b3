"""Redis data in pages: in the default keyspace, and in ranges."""

import dataclasses

import quorate.sql
import quorate.sync
from tests.releases.stored import EXPIRY_MS, LONG, Checks, Site, wait_until
from tests.releases.third.common import PARCEL, Parcel, batches, open_sql, pattern

PLACES = {"": 2500, "shop:": 1500}
DEEP = [b"%d" % (n % 7) for n in range(20_000)]  # needs three levels of pages


def elements(size: int) -> tuple[list[bytes], list[bytes], list[bytes]]:
    """Return what is added, what is then removed, and what is left. One element is larger than a page."""
    added = [b"%d" % n for n in range(size)]
    added[7] = pattern("element", 20_000)
    return added, added[300:700], added[:300] + added[700:]


def write_pages(site: Site) -> None:
    execute = site.db.execute
    for prefix, size in PLACES.items():
        key, (added, removed, _) = prefix + site.phase, elements(size)
        for batch in batches(list(enumerate(added))):
            execute("RPUSH", f"{key}:list", *(item for _, item in batch))
            execute("HSET", f"{key}:hash", *(word for n, item in batch for word in (item, n % 10)))
            execute("ZADD", f"{key}:zset", *(word for n, item in batch for word in (str(n / 2), item)))
        for batch in batches(added[:1500]):
            execute("SADD", f"{key}:set", *batch)
        for command, kind in (("HDEL", "hash"), ("SREM", "set"), ("ZREM", "zset")):
            execute(command, f"{key}:{kind}", *removed)
        execute("LTRIM", f"{key}:list", 5, -201)
        execute("LINSERT", f"{key}:list", "BEFORE", 1000, "inserted")
        execute("PEXPIREAT", f"{key}:hash", EXPIRY_MS)
        execute("RPUSH", f"{key}:deleted", *added[:1000])
        execute("DEL", f"{key}:deleted")
        execute("RPUSH", f"{prefix}both", *[site.phase] * 600)  # the log changes pages of the checkpoint
        execute("SET", f"{key}:long", pattern(key, 2_200_000))  # above the limit of format 2
    for batch in batches(DEEP, 5000):
        execute("RPUSH", f"{site.phase}:deep", *batch)


def check_pages(site: Site, places: dict[str, int] = PLACES) -> Checks:
    execute = site.db.execute
    yield "three levels", execute("LRANGE", f"{site.phase}:deep", 0, -1), DEEP
    for prefix, size in places.items():
        key, (added, removed, left) = prefix + site.phase, elements(size)
        items = [*added[5:1000], b"inserted", *added[1000:-200]]
        yield f"{key}:list", execute("LRANGE", f"{key}:list", 0, -1), items
        fields = {item: b"%d" % (n % 10) for n, item in enumerate(added) if not 300 <= n < 700}
        yield f"{key}:hash", dict(execute("HGETALL", f"{key}:hash")), fields
        yield f"{key}:hash by name", execute("HMGET", f"{key}:hash", *added[:900]), [*map(fields.get, added[:900])]
        yield f"{key}:hash expires", execute("PEXPIRETIME", f"{key}:hash"), EXPIRY_MS
        yield f"{key}:set", set(execute("SMEMBERS", f"{key}:set")), set(left[:1100])
        yield f"{key}:set by name", execute("SMISMEMBER", f"{key}:set", left[7], left[999], removed[0]), [1, 1, 0]
        yield f"{key}:zset", execute("ZRANGE", f"{key}:zset", 0, -1), left
        yield f"{key}:zset by name", execute("ZMSCORE", f"{key}:zset", left[7], 1401, removed[0]), [3.5, 700.5, None]
        yield f"{key}:deleted", execute("EXISTS", f"{key}:deleted"), 0
        yield f"{prefix}both", execute("LRANGE", f"{prefix}both", 0, -1), [b"checkpoint"] * 600 + [b"log"] * 600
        yield f"{key}:long", execute("GET", f"{key}:long"), pattern(key.replace("spare:", "shop:"), 2_200_000)
        for command, expected in (
            (["LPUSH", "list", "first"], len(items) + 1),
            (["LINDEX", "list", 996], b"inserted"),
            (["HSET", "hash", 1001, "old", "other", "new"], 1),
            (["HLEN", "hash"], len(left) + 1),
            (["SADD", "set", 1001, "other"], 1),
            (["ZADD", "zset", "0.75", 1001, "0.25", "other"], 1),
            (["ZRANK", "zset", 1002], 603),
            (["ZRANGE", "zset", 0, 3], [b"0", b"other", b"1", b"1001"]),
        ):
            yield f"{command[0]} {key}", execute(command[0], f"{key}:{command[1]}", *command[2:]), expected


def write_streams(site: Site) -> None:
    append = "for n = ARGV[1] + 1, ARGV[1] + 500 do redis.call('XADD', KEYS[1], n .. '-0', 'n', n) end"
    for prefix in PLACES:
        key = f"{prefix}{site.phase}:stream"
        for start in range(0, 1500, 500):
            site.db.execute("EVAL", append, 1, key, start)
        site.db.execute("XTRIM", key, "MINID", 101)
        site.db.execute("XDEL", key, "1400-0", "1500-0")
        site.db.execute("XGROUP", "CREATE", key, "readers", 0)
        site.db.execute("XREADGROUP", "GROUP", "readers", "ann", "COUNT", 700, "STREAMS", key, ">")
        site.db.execute("XACK", key, "readers", "101-0")
        site.db.execute("XCLAIM", key, "readers", "bob", 0, "103-0")
    events = site.db.stream(site.phase, keep=None, keep_ids=LONG)
    events.append(PARCEL, key="ann", id="once")
    consumer = events.consumer("billing")(lambda event: None)
    wait_until(lambda: events.counts("billing").handled)
    consumer.stop()
    with open_sql(site.db, "shop") as sql, sql:
        sql.execute(f"INSERT INTO {site.phase}_areas VALUES (3, 40, 50)")
        events.append_in(sql, dataclasses.replace(PARCEL, label=b"second"), key="ann")


def check_streams(site: Site, places: dict[str, int] = PLACES) -> Checks:
    execute = site.db.execute
    for prefix in places:
        key = f"{prefix}{site.phase}:stream"
        entries = [[b"%d-0" % n, [b"n", b"%d" % n]] for n in range(101, 1500) if n != 1400]
        yield f"XRANGE {key}", execute("XRANGE", key, "-", "+"), entries
        pending = [(one[0], one[1], one[3]) for one in execute("XPENDING", key, "readers", "-", "+", 999)]
        expected = [(b"%d-0" % n, *((b"bob", 2) if n == 103 else (b"ann", 1))) for n in range(102, 801)]
        yield f"XPENDING {key}", pending, expected
        execute("XREADGROUP", "GROUP", "readers", "cy", "COUNT", 1, "STREAMS", key, ">")
        yield f"XREADGROUP {key}", execute("XPENDING", key, "readers", "-", "+", 9, "cy")[0][0], b"801-0"
        yield f"XADD {key}", execute("XADD", key, "1500-*", "n", 0), b"1500-1"


def check_events(site: Site) -> Checks:
    yield from check_streams(site)
    events, second = site.db.stream(site.phase, keep=None, keep_ids=LONG), dataclasses.replace(PARCEL, label=b"second")
    events.append(PARCEL, key="ann", id="once")
    yield "events", repr([event.payload for event in events.read(Parcel)]), repr([PARCEL, second])
    handled: list[Parcel] = []

    @events.consumer("billing")
    def consumer(event: quorate.sync.SyncEvent[Parcel]) -> None:
        handled.append(event.payload)

    wait_until(lambda: handled)
    consumer.stop()
    yield "the group continues", handled, [second]


def write_sketches(site: Site) -> None:
    for prefix in PLACES:
        key = prefix + site.phase
        site.db.execute("PFADD", f"{key}:sparse", *range(100))
        for batch in batches(list(range(5000))):
            site.db.execute("PFADD", f"{key}:dense", *batch)
        grid = [word for n in range(600) for word in (str(n % 30 / 10), str(n // 30 / 10), n)]
        sicily = "13.361389 38.115556 Palermo 15.087269 37.502669 Catania"
        site.db.execute("GEOADD", f"{key}:geo", *sicily.split(), *grid)


def check_sketches(site: Site) -> Checks:
    """The expected values are those of Redis 7."""
    execute = site.db.execute
    for prefix in PLACES:
        sparse, dense, new, geo = (f"{prefix}{site.phase}:{name}" for name in ("sparse", "dense", "new", "geo"))
        yield f"PFCOUNT {dense}", (execute("PFCOUNT", sparse), execute("PFCOUNT", dense)), (100, 4985)
        yield f"PFADD {dense}", (execute("PFADD", sparse, *range(100)), execute("PFADD", dense, *range(999))), (0, 0)
        execute("PFADD", new, *range(4500, 5500))
        execute("PFMERGE", new, sparse, dense)
        yield f"PFMERGE {dense}", execute("PFCOUNT", new), 5478
        yield f"GEOHASH {geo}", execute("GEOHASH", geo, "Palermo", "Catania"), [b"sqc8b49rny0", b"sqdtr74hyu0"]
        yield f"GEODIST {geo}", float(execute("GEODIST", geo, "Palermo", "Catania")), 166274.1516
        execute("GEOADD", geo, "1.01", "1.02", "new")
        found = execute("GEOSEARCH", geo, "FROMLONLAT", "1.02", "1.03", "BYRADIUS", 10, "km", "ASC")
        yield f"GEOSEARCH {geo}", found, [b"new", b"310", b"340", b"311"]


def check_export(site: Site) -> Checks:
    yield from check_pages(site, {"spare:": PLACES["shop:"]})
    yield from check_streams(site, {"spare:": 0})

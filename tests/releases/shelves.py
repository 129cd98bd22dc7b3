"""Large collections of every type, whose content follows from their size."""

import redis


class Shelves:
    def __init__(self, address, *, ranges_database=None, count=0):
        self.address, self.count = address, count
        self.databases = [0] if ranges_database is None else [0, ranges_database]

    def connect(self, database):
        return redis.Redis(self.address.host, self.address.port, database, decode_responses=True, socket_timeout=60)

    def fill(self, count):
        """Add elements to each collection. Those of the stream stay pending."""
        numbers = range(self.count, self.count + count)
        for database in self.databases:
            with self.connect(database) as client:
                client.rpush("list", *numbers)
                client.sadd("set", *numbers)
                client.hset("hash", mapping={number: -number for number in numbers})
                client.zadd("board", {str(number): -number for number in numbers})
                client.expireat("board", 4_102_444_800, nx=True)  # in 2100
        with self.connect(0) as client, client.pipeline(transaction=False) as pipeline:
            if not self.count:
                pipeline.xgroup_create("stream", "readers", mkstream=True)
            for number in numbers:
                pipeline.xadd("stream", {"n": number}, f"1-{number}")
            pipeline.xreadgroup("readers", "one", {"stream": ">"}).execute()
        self.count += count

    def require_whole(self):
        texts = [str(number) for number in range(self.count)]
        for database in self.databases:
            with self.connect(database) as client:
                assert client.lrange("list", 0, -1) == client.zrevrange("board", 0, -1) == texts
                assert client.smembers("set") == set(texts)
                assert client.hgetall("hash") == {text: str(-int(text)) for text in texts}
                assert client.ttl("board") > 0
        with self.connect(0) as client:
            assert client.xrange("stream") == [(f"1-{text}", {"n": text}) for text in texts]
            assert client.xpending("stream", "readers")["pending"] == self.count

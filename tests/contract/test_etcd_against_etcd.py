"""Random requests get the same responses from the etcd port as from etcd, including errors and watch events."""

import asyncio
import contextlib
import json
import random
from base64 import b64encode
from http.client import HTTPConnection, HTTPResponse
from typing import Any

import grpc
import pytest

from quorate.base.env import Address
from quorate.kernel import NodeId
from quorate.lab.systems.etcd import EtcdPortSystem, EtcdSystem
from tests.searches import sized

pytestmark = [pytest.mark.real, pytest.mark.slow]

# At most six: with more, etcd's sort is not stable.
KEYS = [b64encode(key).decode() for key in (b"a", b"a\0", b"a/1", b"b", b"b\xff", b"c")]
ZERO = "AA=="
BOUNDS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "maxCreateRevision")


class Requests(random.Random):
    revision = 1

    def some(self, chance: float, **fields: Any) -> dict[str, Any]:
        return {name: value for name, value in fields.items() if self.random() < chance}

    def recent(self) -> int:
        return max(1, self.revision - self.randint(-1, 15))

    def span(self, ends: tuple[str, ...] = (ZERO, ZERO, ZERO)) -> dict[str, Any]:
        return self.some(0.995, key=self.choice(KEYS)) | self.some(0.6, range_end=self.choice([*KEYS, *ends]))

    def range(self) -> dict[str, Any]:
        order = {"sort_order": self.choice(["ASCEND", 2]), "sort_target": self.randrange(5)}
        options = self.some(0.1, keys_only=True, count_only=True, **{name: self.recent() for name in BOUNDS})
        options |= self.some(0.4, limit=self.randint(-1, 3), revision=self.recent())
        return self.span() | options | self.choice([order, {}])

    def put(self) -> dict[str, Any]:
        options = self.some(0.4, lease=self.randint(1, 2), prev_kv=True) | self.some(0.7, value=self.choice(KEYS))
        return {"key": self.choice(KEYS)} | options | self.some(0.08, ignore_value=True, ignore_lease=True)

    def compare(self) -> dict[str, Any]:
        target = self.randrange(5)
        name = ("version", "create_revision", "mod_revision", "value", "lease")[target]
        value = self.choice(KEYS) if target == 3 else self.choice([0, 1, 2, self.recent()])
        return self.span() | {"target": target, "result": self.randrange(4), name: value}

    def branch(self, depth: int) -> list[dict[str, Any]]:
        # etcd overlooks some keys that change twice (docs/keys/etcd-port.md), so deletions are simple here.
        first, last = sorted(self.sample(range(6), 2))
        delete = {"key": KEYS[first]} | self.some(0.5, range_end=KEYS[last], prev_kv=True)
        steps = [{"request_put": self.put()}, {"request_put": self.put()}, {"request_range": self.range()}]
        steps += [{"request_delete_range": delete}, *([{"request_txn": self.txn(depth - 1)}] if depth else [])]
        return self.sample(steps, self.randrange(4))

    def txn(self, depth: int) -> dict[str, Any]:
        compares = [self.compare() for _ in range(self.randrange(3))]
        return {"compare": compares, "success": self.branch(depth), "failure": self.branch(0)}

    def next(self) -> tuple[str, dict[str, Any]]:
        lease, user, role = self.randint(1, 2), self.choice("uv"), self.choice("rs")
        key = self.choice(KEYS[:2])
        weighted = [
            (30, "kv/put", self.put()),
            (30, "kv/range", self.range()),
            (40, "kv/txn", self.txn(2)),
            (4, "kv/deleterange", self.span() | self.some(0.5, prev_kv=True)),
            (1, "kv/compaction", {"revision": self.recent()}),
            (6, "lease/grant", {"ID": lease, "TTL": self.choice([9000, 9000, 10**10])}),
            (2, "kv/lease/revoke", {"ID": lease}),
            (1, "lease/keepalive", {"ID": lease}),
            (3, "lease/timetolive", {"ID": lease, "keys": True}),
            (1, "lease/leases", {}),
            (1, "auth/user/add", {"name": user, "options": {"no_password": True}}),
            (1, "auth/user/grant", {"user": user, "role": role}),
            (3, f"auth/user/{self.choice(['get', 'get', 'list', 'delete', 'revoke'])}", {"name": user, "role": role}),
            (3, f"auth/role/{self.choice(['add', 'grant'])}", {"name": role, "perm": {"permType": lease, "key": key}}),
            (3, f"auth/role/{self.choice(['get', 'get', 'list', 'delete', 'revoke'])}", {"role": role, "key": key}),
        ]
        return self.choices(weighted, [row[0] for row in weighted])[0][1:]


def comparable(fields: dict[str, Any]) -> dict[str, Any]:
    ignored = ("cluster_id", "member_id", "raft_term", "TTL" if "grantedTTL" in fields else "")
    fields |= {name: sorted(fields[name], key=str) for name in ("keys", "leases") if name in fields}
    return {name: value for name, value in fields.items() if name not in ignored}


def compare(addresses: list[Address], seed: int, count: int) -> None:
    requests = Requests(seed)
    with contextlib.ExitStack() as stack:

        def connect() -> list[HTTPConnection]:
            return [stack.enter_context(contextlib.closing(HTTPConnection(*one, timeout=120))) for one in addresses]

        def post(connection: HTTPConnection, path: str, body: Any) -> HTTPResponse:
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            return connection.getresponse()

        def both(path: str, body: Any) -> None:
            responses = [post(connection, path, body) for connection in connections]
            ours, theirs = ((one.status, json.loads(one.read(), object_hook=comparable)) for one in responses)
            if theirs[0] == 412:  # etcd 3.4 has this status for FAILED_PRECONDITION; later versions have 400
                theirs = (400, theirs[1])
            assert ours == theirs, (path, body)
            requests.revision = int(ours[1].get("header", {}).get("revision", requests.revision))

        def events(response: HTTPResponse) -> list[Any]:
            found: list[Any] = []
            while not found or found[-1]["kv"]["key"] != "eg==":
                found += json.loads(response.readline())["result"].get("events", [])
            return found

        connections = connect()
        for _ in range(count // 100):
            create = {
                "key": requests.choice(KEYS),
                "range_end": ZERO,
                "filters": requests.choice([[], [0], ["NODELETE"]]),
            }
            # etcd loses `prev_kv` if a compaction is faster than the watch.
            create |= requests.some(0.5, prev_kv=True, start_revision=requests.revision + 3)
            watches = [post(connection, "watch", {"create_request": create}) for connection in connect()]
            for path, body in (requests.next() for _ in range(100)):
                if path != "kv/compaction" or "prev_kv" not in create:
                    both(path, body)
            both("kv/put", {"key": "eg=="})
            both("kv/deleterange", {"key": "eg=="})
            assert events(watches[0]) == events(watches[1]), create
            both("kv/compaction", {"revision": requests.revision})


@pytest.mark.parametrize(
    ("seed", "count"), [(1, sized(quick=500, soak=1_000)), pytest.param(2, 5_000, marks=pytest.mark.long)]
)
def test_random_requests_get_the_responses_of_etcd(run_system: Any, seed: int, count: int) -> None:
    async def main() -> None:
        ours, theirs = EtcdPortSystem(extra="[storage]\ncheckpoint_entry_count = 50\n"), EtcdSystem()
        async with run_system(ours), run_system(theirs):
            compare([ours.door(NodeId(1)), theirs.door(NodeId(1))], seed, count)

    asyncio.run(main())


@pytest.mark.long
def test_a_request_far_above_the_limit_gets_an_error_and_no_reset(run_system: Any) -> None:
    """The client reads nothing until it has sent all."""

    def put(connection: HTTPConnection, value: bytes) -> tuple[int, str]:
        connection.request("POST", "/v3/kv/put", json.dumps({"key": KEYS[0], "value": b64encode(value).decode()}))
        response = connection.getresponse()
        return response.status, json.load(response).get("message", "")

    def ask(address: Address) -> None:
        with contextlib.closing(HTTPConnection(*address, timeout=120)) as connection:
            assert put(connection, bytes(20 << 20)) == (400, "etcdserver: request is too large")
            assert put(connection, b"small") == (200, "")
        with grpc.insecure_channel(str(address), [("grpc.enable_http_proxy", 0)]) as channel:
            call = channel.unary_unary("/etcdserverpb.KV/Put")
            with pytest.raises(grpc.RpcError, match="request is too large"):
                call(bytes(20 << 20), timeout=120)

    async def main() -> None:
        async with run_system(ours := EtcdPortSystem()):
            await asyncio.to_thread(ask, ours.door(NodeId(1)))

    asyncio.run(main())


def test_locks_and_elections_get_the_responses_of_etcd(run_system: Any) -> None:
    name, key, value = (b64encode(text).decode() for text in (b"n", b"n/1a", b"v"))
    leader = {"name": name, "key": key, "rev": 4, "lease": 26}
    steps = [
        ("lease/grant", {"ID": 26, "TTL": 9000}),
        ("lock/lock", {"name": name, "lease": 7}),
        *[("lock/lock", {"name": name, "lease": 26})] * 2,
        *[("lock/unlock", {"key": key})] * 2,
        ("lock/unlock", {}),
        ("election/leader", {"name": name}),
        ("election/campaign", {"name": name, "lease": 26, "value": name}),
        ("election/campaign", {"name": name, "lease": 26, "value": value}),
        ("election/proclaim", {"leader": leader, "value": key}),
        ("election/proclaim", {"leader": leader | {"rev": 3}, "value": value}),
        ("election/proclaim", {"value": value}),
        ("election/leader", {"name": name}),
        ("election/observe", {"name": name}),
        ("election/resign", {}),
        ("election/resign", {"leader": leader | {"rev": 3}}),
        ("election/resign", {"leader": leader}),
        ("election/proclaim", {"leader": leader, "value": value}),
        ("kv/range", {"key": ZERO, "range_end": ZERO}),
    ]

    def post(address: Address, path: str, body: Any) -> tuple[int, Any]:
        with contextlib.closing(HTTPConnection(*address, timeout=120)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            response = connection.getresponse()
            return response.status, json.loads(response.readline(), object_hook=comparable)

    async def main() -> None:
        systems = EtcdPortSystem(), EtcdSystem()
        async with run_system(systems[0]), run_system(systems[1]):
            ours, theirs = ([(step, post(one.door(NodeId(1)), *step)) for step in steps] for one in systems)
            assert [pair for pair in zip(ours, theirs, strict=True) if pair[0] != pair[1]] == []

    asyncio.run(main())

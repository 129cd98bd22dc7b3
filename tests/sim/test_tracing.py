"""Traces of the production server, in simulation."""

import asyncio
from collections import Counter

import dns.edns
import dns.message
import pytest
from msgspec.structs import replace
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from quorate.base.env import Address, TraceContext, Tracer
from quorate.client import Connection, LocalExecutor
from quorate.kernel import seconds
from quorate.node.doors.dns import DNSServer
from quorate.node.doors.http import HttpServer
from quorate.node.doors.http.request import RequestReader
from quorate.node.doors.resp.table import DOOR_COMMANDS
from quorate.node.server.config.schema import Tracing
from quorate.races.cluster import SimCluster
from quorate.services import Catalog
from quorate.sim import World, make_env

pytestmark = pytest.mark.slow
PARENT = f"00-{7:032x}-{9:016x}-01"
TRACE = f"QUORATE.TRACE {PARENT} a=1"
PEER = "replicate(apply log.sync)"
AT_LEADER = f"(apply commit(log.sync {PEER} {PEER}) queue)"
AT_FOLLOWER = f"(apply forward(apply commit(log.sync {PEER} replicate(log.sync))) queue)"


class Traced(SimCluster):
    async def ask(self, *lines, offset=0):
        """Send a pipeline to the leader, or to a node after it."""
        place = (self.leader() - 1 + offset) % len(self.hosts)
        connection = await Connection.open(make_env(self.world.lab).streams, self.address_of(place))
        replies = await asyncio.gather(*(connection.send(line.encode().split()) for line in lines))
        await asyncio.sleep(0.2)
        return replies

    def tree(self, parent=9):
        children = [one for one in self.spans if one.parent_id == parent]
        texts = [f"{one.name}{one.error and ':' + one.error}({self.tree(one.context.span_id)})" for one in children]
        return " ".join(sorted(texts)).replace("()", "")


def traced(*, design="raft", node_count=3, group_count=1, untraced=0):
    def run(program):
        with World(1) as world:
            cluster = Traced(world, node_count=node_count, design=design, group_count=group_count)
            cluster.spans = []
            cluster.make_tracer = lambda env: None if env.node <= untraced else Tracer(env, cluster.spans.append)
            cluster.start()
            world.run(asyncio.sleep(2), timeout=seconds(3))
            cluster.spans.clear()
            world.run(program(cluster), timeout=seconds(100))

    return run


def test_each_request_has_its_tree_and_no_data():
    @traced()
    async def _(cluster):
        for lines, offset, expected in [
            (["SET a 1", TRACE, "set secret secret", "SET b 1"], 0, f"SET{AT_LEADER}"),
            (["GET a", TRACE, "SET a 2", TRACE, "DEL b"], 1, f"DEL{AT_FOLLOWER} SET{AT_FOLLOWER}"),
            ([TRACE, "MULTI", "INCR a", "EXEC", "GET a"], 0, f"EXEC{AT_LEADER}"),
            (["MULTI", TRACE, "INCR a", "EXEC", "GET a"], 0, f"EXEC{AT_LEADER}"),
            ([TRACE, "EVAL return{err='SECRET\\32x'} 0"], 0, f"EVAL:ERR{AT_LEADER}"),
            (["LLEN a", TRACE, "QUORATE.READ linearizable get a"], 1, "GET"),
            ([TRACE, "secret", TRACE, "AUTH secret", "PING"], 0, "AUTH:ERR unknown:ERR"),
            ([TRACE.replace("-01", "-00"), "DEL x", "QUORATE.TRACE x", "DEL x", "QUORATE.TRACE"], 0, ""),
        ]:
            await cluster.ask(*lines, offset=offset)
            assert cluster.tree() == expected, lines
            for span in cluster.spans:
                assert (span.context.trace_id, span.context.state) == (7, "a=1")
                assert "secret" not in str(vars(span)).lower()
                assert span.duration_ns > 0 or span.name not in ("replicate", "forward", "commit", "log.sync")
            cluster.spans.clear()
        assert await cluster.ask("MULTI", TRACE, "INCR a", "EXEC") == [b"OK", b"QUEUED", b"QUEUED", [b"OK", 5]]
        assert not any(server.node.tracer.open for server in cluster.servers.values())


@pytest.mark.parametrize(
    "options",
    [{"design": "multipaxos"}, {"design": "chain"}, {"group_count": 3}, {"untraced": 1}],
    ids=str,
)
def test_every_tracing_node_reports_one_sync_and_one_apply(options):
    @traced(**options)
    async def _(cluster):
        await cluster.ask("SET k 0")
        await cluster.ask(TRACE, "SET k 1", offset=3 - cluster.leader())
        nodes = list(range(1 + options.get("untraced", 0), 4))
        for name in ("log.sync", "apply"):
            assert sorted(one.node for one in cluster.spans if one.name == name) == nodes, cluster.tree()
        assert not any(server.node.tracer and server.node.tracer.open for server in cluster.servers.values())


def test_the_span_of_the_slower_peer_ends_with_its_answer():
    @traced()
    async def _(cluster):
        for _ in range(5):
            await cluster.ask(TRACE, "SET k 1")
        assert max(one.duration_ns for one in cluster.spans if one.name == "replicate") < seconds(0.005)


def test_failures_end_all_spans():
    @traced()
    async def _(cluster):
        leader = cluster.leader()
        cluster.hosts[leader % 3].crash()
        await cluster.ask(TRACE, "SET k 1")
        cluster.hosts[(leader + 1) % 3].crash()
        await cluster.ask(TRACE, "DEL k")
        await asyncio.sleep(16)
        lost = "replicate:UNFINISHED"
        assert cluster.tree() == (
            f"DEL:TIMEDOUT(commit:TIMEDOUT(log.sync {lost} {lost}) queue) SET(apply commit(log.sync {PEER} {lost}) queue)"
        )
        group = cluster.servers[leader].node.first.group
        assert not (group._writes or group._requests or group._awaited or group._unplaced)


def test_both_kinds_of_traces_have_their_own_limit():
    @traced()
    async def _(cluster):
        table = Tracing(sample=1, own_per_second_max=2, joined_per_second_max=3)
        for server in cluster.servers.values():
            server.reconfigure(replace(server.node.config, tracing=table))
        await asyncio.sleep(3)
        assert (await cluster.ask(*[TRACE, "INCR n"] * 50, *["GET n"] * 200, *["DEL n", "GET n"] * 5))[99] == 50
        assert Counter(one.parent_id for one in cluster.spans if one.kind == "SERVER") == {9: 3, 0: 2}
        assert cluster.servers[cluster.leader()].node.tracer.limited_count == 47
        await asyncio.sleep(1)
        cluster.spans.clear()
        await cluster.ask("GET n", "INCRBY n x", offset=1)
        assert cluster.tree(0).startswith(f"INCRBY:ERR{AT_FOLLOWER} read(")
        tracer = Tracer(make_env(cluster.world.lab), print)
        tracer.configure(0.01, own_per_second=10_000, joined_per_second=1)
        assert 340 < sum(tracer.pick(4) is not None for _ in range(10_000)) < 460


def test_http_and_dns_accept_a_context():
    @traced(node_count=1)
    async def _(cluster):
        node, env = cluster.servers[1].node, make_env(cluster.world.lab)
        http, names = HttpServer(env, node.info), DNSServer(env, Catalog(LocalExecutor(node, env)), node.tracer)
        http.tracer = node.tracer
        head = f"HTTP/1.0\r\nTraceParent: {PARENT}\r\ntracestate: a=1\r\ntracestate: b=2\r\n"
        for text in (f"/health {head}", f"/secret {head}", f"/ {head}traceparent: {PARENT}\r\n"):
            http.answer(RequestReader().feed(f"GET {text}\r\n".encode()))
        await names.start(Address("0.0.0.0", 53))
        data = bytes.fromhex("00" + PARENT.replace("-", ""))
        for option in (data + b"a=1,b=2", data[:26] + b"\0", data[:20]):
            options = [dns.edns.GenericOption(12, b"pad"), dns.edns.GenericOption(65_500, option)]
            assert names._respond(dns.message.make_query("quorate", "SOA", options=options).to_wire(), is_udp=True)
        assert cluster.tree() == "DNS GET /health GET"
        assert {one.context.state for one in cluster.spans} == {"a=1,b=2"}


class Echo:
    async def state(self) -> str:
        return trace.get_current_span().get_span_context().trace_state.to_header()


@pytest.mark.parametrize("is_old", [False, True])
def test_the_client_passes_its_context_if_the_node_knows_the_command(monkeypatch, is_old):
    exported, provider = InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exported))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    if is_old:
        monkeypatch.delitem(DOOR_COMMANDS, b"QUORATE.TRACE")
    parent = trace.SpanContext(7, 9, True, trace.TraceFlags(1), trace.TraceState([("a", "1")]))

    @traced(node_count=1)
    async def _(cluster):
        db = cluster.connect(make_env(cluster.world.lab))
        await db.put("k", 1)
        with trace.use_span(trace.NonRecordingSpan(parent)), provider.get_tracer("").start_as_current_span("outer"):
            assert [await db.increment("k"), await db.get("k")] == [2, b"2"]
            assert cluster.servers[1]._resp.error_count == is_old
            with pytest.raises(Exception, match="secret"):
                await db.execute("EVAL", "error('secret')", 0)
            write, _read, failed = exported.get_finished_spans()
            async with db.expose("echo", Echo(), drain=0, sigterm=False):
                assert await db.service("echo").client(Echo).state() == "a=1"
        assert cluster.tree(write.context.span_id) == ("" if is_old else "INCRBY(apply commit(log.sync) queue)")
        assert not failed.status.is_ok
        assert "secret" not in failed.to_json()


def test_invalid_headers_are_ignored():
    for parent in ("", PARENT + "-x", "ff" + PARENT[2:], *(PARENT.replace(*pair) for pair in ("70", "90", "7A"))):
        assert TraceContext.parse(parent.encode()) is None
    for state in (b"A=1", b"a=1=2", b"a=\xff", b"a=1," * 33, b"a=1" + b" " * 1_024):
        assert TraceContext.parse(f" cc{PARENT[2:]}-later".encode(), state) == (7, 9, 1, "")


def test_a_batch_that_never_arrives_has_no_spans():
    @traced(node_count=1)
    async def _(cluster):
        group = cluster.servers[1].node.first.group
        group.on_trace(bytes(4) + group._origin.to_bytes(8) + (999).to_bytes(8) + PARENT.encode())
        await cluster.ask("SET k 1")
        await asyncio.sleep(2)
        assert not (cluster.spans or group._writes)

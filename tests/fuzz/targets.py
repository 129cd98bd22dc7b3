"""The parsers that we wrote, as functions of any bytes. A target raises only if its parser has a bug.

`test_parsers.py` runs them on seeded mutations. For a search that is guided by coverage, with atheris:

    python -m tests.fuzz.search edn -max_total_time=60
"""

import asyncio
import contextlib
import io
import json
import sqlite3
import struct
import zlib
from collections.abc import Callable
from functools import cache, partial
from types import SimpleNamespace
from typing import NamedTuple

import dns.message
import h2.config
import h2.connection
import h2.events
import h2.exceptions
import msgspec

from quorate.check import BadHistory, History
from quorate.check.formats import format_edn, parse_edn, read_etcd_log, read_jepsen, read_jepsen_json
from quorate.kernel import GroupId, LogIndex, NodeId
from quorate.kernel.errors import Corrupt, ForeignData, UsageError
from quorate.node.backups.node_files import MAGIC, Header, read_snapshot
from quorate.node.doors.dns.messages import UDP_BYTES_MAX, respond, trace_of
from quorate.node.doors.dns.zone import Zone
from quorate.node.doors.etcd.codec import Decoder, to_json, to_protobuf
from quorate.node.doors.etcd.gateway import GatewaySession
from quorate.node.doors.etcd.grpc import PREFACE, GRPCSession, frame
from quorate.node.doors.http import HttpRequest, RequestReader
from quorate.node.doors.resp import RequestParser
from quorate.node.storage import MemoryDisk, blocks, chunks, inspect
from quorate.node.store import Command, KeyValueStore, MemoryBase, ReplyError, etcd, rdb
from quorate.node.store.state.checkpoint_format import Meta, encode_meta
from quorate.node.transfer.importer import open_file
from quorate.services import Catalog
from quorate.sqlbase.core import POSTGRESQL, SQLITE, TYPED_SOURCE, lex, split_script
from quorate.sqlbase.syntax.plain_statements import plain_statements
from quorate.sqlbase.values.forms import form_of
from quorate.sqlbase.values.library import IMPLEMENTATIONS
from tests.costs import assert_linear, assert_within
from tests.fuzz import postgresql_port
from tests.fuzz.rdb_samples import JSON_LINES, RDB_FILE, VALUES

m = etcd.messages
# Separates the parts of an input for the formats with checksums.
GAP = b"|~|"
STRETCHED_BYTES = 32 << 10
COST_FACTOR_MAX = 30


class Target(NamedTuple):
    run: Callable[[bytes], object]
    # Valid inputs. For each, `run` returns something true.
    seeds: list[bytes]
    words: list[bytes]


def check(target, data):
    """Run a target, and require that an input costs not much more than the valid ones do for the same length."""
    factor = COST_FACTOR_MAX * max(1, len(data) / sum(map(len, target.seeds)))
    assert_within(factor, lambda: target.run(data), lambda: list(map(target.run, target.seeds)), repr(data[:200]))


def check_stretched(target, data):
    """Repeat a short part of an input many times, because more than linear time shows only on long inputs."""
    number = zlib.adler32(data)
    start = (number >> 16) % (len(data) + 1)
    part = data[start : start + 1 + number % 13] or b" "
    assert_linear(target.run, lambda size: data[:start] + part * (size // len(part)) + data[start:], STRETCHED_BYTES)


def pieces(data):
    size = max(1 + zlib.crc32(data) % 23, len(data) // 50)
    return [data[start : start + size] for start in range(0, len(data), size)]


# -- Redis, HTTP/1 and DNS --------


def resp(data):
    def read(parts, native):
        parser = RequestParser(bulk_bytes_max=1 << 16, count_max=1 << 20, request_bytes_max=1 << 16, native=native)
        return [request for part in parts for request in parser.feed(part)], parser.error

    exact = read([data], native=False)
    assert read([data], native=True) == exact
    assert read(pieces(data), native=True) == exact
    return exact[0]


def http(data):
    def read(parts):
        found = next(filter(None, map(RequestReader().feed, parts)), None)
        return found if isinstance(found, HttpRequest) else None

    whole = read([data])
    assert (read(pieces(data)) is None) == (whole is None)
    return whole


@cache
def zone():
    async def read(args, _consistency):
        row = (b"quorate:service:{web}:a", b'{"host": "10.0.0.1", "port": 80, "meta": {"v": "7"}}', 1)
        return [row] if row[0] >= args[1] else []

    catalog = Catalog(SimpleNamespace(read=read))
    asyncio.run(catalog.load())
    return Zone(catalog, "10.0.0.9")


def dns_query(data):
    trace_of(data)
    if response := respond(zone(), data, 0.5, is_udp=True):
        assert len(response) <= UDP_BYTES_MAX
        assert response[:2] == data[:2]
        # dnspython reads the body according to the opcode, which an error repeats.
        return response[2] & 0x78 or dns.message.from_wire(response).answer
    return None


# -- etcd --------

SHAPES = sorted({method.request for method in etcd.METHODS.values() if method.path}, key=lambda shape: shape.__name__)


def protobuf(data):
    shape = SHAPES[sum(data[:1]) % len(SHAPES)]
    try:
        message = Decoder().protobuf(shape, data[1:])
    except ValueError, IndexError:
        return None
    assert Decoder().protobuf(shape, to_protobuf(message)) == message
    return True


class Wire:
    """The connection of a session. It keeps the calls and the output."""

    def __init__(self, kind):
        self.server, self.running, self.is_writable, self.is_held = self, {}, True, False
        self.calls, self.output, self.is_closed = [], bytearray(), False
        self.begin, self.write = self.calls.extend, self.output.extend
        self.session = kind(self)

    def data_received(self, data):
        if not self.is_closed:
            self.session.feed(data)

    def hold_input(self, *, is_held):
        self.is_held = is_held

    def close(self):
        self.is_closed = True

    def note_bytes(self, _count):
        pass

    def try_pace(self, _count):
        return True

    async def pace(self, _count):
        pass

    async def answer(self):
        """Answer every complete call, and return the requests."""
        found = []
        for call in self.calls:
            if call.is_complete and call.name in etcd.METHODS and not self.is_closed:
                try:
                    peeked = call.peek()
                    found += (requests := await call.receive())
                    assert peeked is None or call.is_closed or requests == [peeked]
                    call.respond(etcd.METHODS[call.name].response())
                except etcd.EtcdError as error:
                    assert peeked is None
                    call.finish(error)
        return found


def h2_side(*, is_client):
    settings = {"validate_inbound_headers": False, "normalize_inbound_headers": False}
    side = h2.connection.H2Connection(h2.config.H2Configuration(client_side=is_client, **settings))
    side.initiate_connection()
    return side


def calls_by_h2(data):
    """Return stream → headers, body and whether it is complete, as h2 reads them; None if h2 refuses the input."""
    try:
        events = h2_side(is_client=False).receive_data(PREFACE + data)
    except h2.exceptions.H2Error, ValueError, IndexError:
        return None
    calls = {}
    for event in events:
        if isinstance(event, h2.events.RequestReceived):
            calls[event.stream_id] = [dict(event.headers), b"", False]
        elif isinstance(event, h2.events.DataReceived):
            calls[event.stream_id][1] += event.data
        elif isinstance(event, h2.events.StreamEnded):
            calls[event.stream_id][2] = True
        elif isinstance(event, h2.events.StreamReset | h2.events.ConnectionTerminated):
            return None
    return calls


def http2(data):
    async def main():
        wire = Wire(GRPCSession)
        for part in pieces(data):
            wire.data_received(part)
            while wire.is_held and not wire.is_closed:
                await asyncio.sleep(0)
        ours = {call._number: [call.headers, call.input, call.is_complete] for call in wire.calls}
        # h2 is too slow for long inputs.
        if not wire.is_closed and len(data) < 2_000 and (theirs := calls_by_h2(data)) is not None:
            assert ours == theirs
        return await wire.answer()

    return asyncio.run(main())


def json_gateway(data):
    async def main():
        wire = Wire(GatewaySession)
        wire.data_received(data)
        return await wire.answer()

    return asyncio.run(main())


PUT = m.Put(b"key", b"value", 7)
TXN = Decoder().json(
    etcd.METHODS["Txn"].request,
    {
        "compare": [{"key": "YQ==", "target": "VALUE", "value": "Yg=="}],
        "success": [{"request_put": {"key": "YQ=="}}, {"request_txn": {"failure": [{"request_range": {"limit": -1}}]}}],
    },
)


def http2_seed():
    client = h2_side(is_client=True)
    for number, name, request in ((1, "Put", PUT), (3, "Txn", TXN), (5, "Put", PUT)):
        headers = {":method": "POST", ":scheme": "http", ":authority": "a", ":path": f"/etcdserverpb.KV/{name}"}
        client.send_headers(number, headers.items(), priority_weight=9 if number == 3 else None)
        client.send_data(number, len(body := to_protobuf(request)).to_bytes(5) + body[:3], pad_length=4)
        client.send_data(number, body[3:], end_stream=True)
    client.ping(bytes(8))
    client.increment_flow_control_window(1_000)
    return client.data_to_send().removeprefix(PREFACE)


def gateway_seeds():
    body, head = msgspec.json.encode(to_json(TXN)), b"POST /v3/kv/txn HTTP/1.1\r\nHost: a\r\n"
    chunked = head + b"Transfer-Encoding: chunked\r\n\r\n%x; a\r\n%b\r\n0\r\nA: b\r\n\r\n" % (len(body), body)
    return [2 * (head + b"Content-Length: %d\r\n\r\n%b" % (len(body), body)), chunked]


# -- histories --------


def edn(data):
    text = data.decode(errors="replace")
    with contextlib.suppress(BadHistory):
        values = [value for _, value in parse_edn(text)]
        written = " ".join(map(format_edn, values))
        written.encode()
        assert len(written) < 50 * (len(text) + 1)
    return usable(read_jepsen, text.splitlines(keepends=True))


def sql_documents(data: bytes) -> bool:
    text, read_count = data.decode(errors="replace"), 0
    readers = [form_of(name).parse for name in ("jsonb", "text[]", "tsvector", "tsquery")]
    for name, first in [("to_tsvector", "simple"), ("websearch_to_tsquery", "simple"), ("jsonb_path_query", "[1]")]:
        readers.append(partial(IMPLEMENTATIONS[f"pg_{name}"].function, first))
    for read in readers:
        with contextlib.suppress(sqlite3.Error):
            read_count += read(text) is not None
    return read_count > 2  # two of them take any text


def sql_text(data: bytes) -> bool:
    text = data.decode(errors="replace")
    for rules in (SQLITE, POSTGRESQL):
        whole = list(split_script([text], rules))
        assert "".join(whole) == text
        assert list(split_script(iter(text), rules)) == whole, "the size of the pieces does not matter"
    try:
        statements = plain_statements(text)
    except sqlite3.Error:
        return False
    kinds = {token.kind for one in statements for token in lex(one.text, TYPED_SOURCE, with_comments=True)}
    assert kinds.isdisjoint(["comment", "open_comment", "open_quote"])
    return True


def histories(data):
    text = data.decode(errors="replace")
    readers = ((History.from_lines, data.splitlines()), (read_jepsen_json, text), (read_etcd_log, text.splitlines()))
    return [found for read, content in readers if (found := usable(read, content))]


def usable(read, content):
    """Return the operations of a history as the checkers print them, or None if it is refused with a line."""
    try:
        history = read(content)
    except BadHistory as cause:
        line = cause.line
    else:
        with contextlib.suppress(BadHistory):
            return [str(operation) for operation in history]
        return None
    assert line is not None
    return None


EVENTS = [
    {"process": 1, "type": "invoke", "f": "write", "key": "x", "value": [1.5, {"a": [True]}]},
    {"process": 1, "type": "ok", "f": "write", "key": "x", "value": None},
]
EDN = b"""[{:process 1, :type :invoke, :f :write, :value "a"} ; note
#op{:process 1 :type :ok :f :write #_ 3 :value [1N 2.5M \\a "\\u00e9\\n" #{nil} {[1] (true)}]}]"""


# -- files --------


def log(data):
    """Read the input as a file, and also as the parts of blocks, which get valid checksums."""
    sealed = blocks.encode_segment_header(number=1, first_ordinal=1, node=NodeId(1), cluster="c")
    for part in data.split(GAP)[:50]:
        first, last, durable = struct.unpack_from("<3Q", part.ljust(24, b"\0"))
        ordinals = {"first_ordinal": first, "last_ordinal": last, "durable_ordinal": durable}
        sealed += blocks.encode_block_header(part[24:], number=1, offset=len(sealed), **ordinals) + part[24:]
    count = 0
    for content in (data, sealed[: blocks.HEADER_BYTES] + data, sealed[:-1], sealed):
        disk = MemoryDisk()
        disk.open("log/0000000000000001.wal", create=True).write(0, content)
        with contextlib.suppress(Corrupt, ForeignData):
            count = inspect(disk).record_count
    return count


def log_block(ordinal):
    return struct.pack("<3Q", ordinal, ordinal, ordinal - 1) + b"".join(
        blocks.encode_frame(GroupId(1), ordinal, [b"one", b"", b"three"])
    )


def snapshot(data):
    """Read the input as a file, as the payloads of chunks, and as the metadata of streams with valid checksums."""
    parts = data.split(GAP)[:50]
    as_chunks = [chunks.encode_chunk(sum(part[:1]) % 4, ordinal, part[1:]) for ordinal, part in enumerate(parts)]
    as_streams = [chunk for part in parts for chunk in chunks.chunks_of(part, [], 64)]
    found = None
    for content in (data, b"".join(as_chunks), b"".join(as_streams)):
        with contextlib.suppress(Corrupt, ForeignData):
            found = read_snapshot(
                SimpleNamespace(name="file", is_file=bool, read_bytes=lambda content=content: content)
            )
    return found


SNAPSHOT = GAP.join(
    [
        MAGIC + msgspec.msgpack.encode(Header("c", NodeId(1), 3, [])),
        encode_meta(
            Meta(2, 3, 1, 2, 1_000, [0] * 16, [(7, 1, [4, "OK"]), (8, 1, [0, [1, [1, [b"a", 2]]]])], b"", {1: 2})
        ),
    ]
)
STREAM = list(chunks.chunks_of(b"meta", [(b"a", b"1"), (b"b", b"2" * 30)], 16))


def import_file(data):
    with contextlib.suppress(UsageError):
        return list(open_file(io.BytesIO(data), "file", {}).pieces())
    return None


def restore(data):
    """A value that RESTORE accepts can be dumped, and its dump is accepted too."""
    store = KeyValueStore(MemoryBase())

    def run(*args):
        (reply,) = store.apply(LogIndex(store.applied_index + 1), 1_000, [Command(0, list(args))])
        assert not (isinstance(reply, ReplyError) and "internal error" in reply.text), reply
        return reply

    body = data + b"\x0e\0"
    if isinstance(run(b"RESTORE", b"k", b"0", body + rdb.crc64(body).to_bytes(8, "little")), ReplyError):
        return False
    run(b"PFCOUNT", b"k")
    dumped = run(b"DUMP", b"k")
    assert isinstance(dumped, ReplyError) or not isinstance(run(b"RESTORE", b"copy", b"0", dumped), ReplyError)
    return True


RDB_WORDS = [
    b"\x81" + b"\xff" * 8,
    b"\x80\0\1\0\0",
    b"\xc3",
    b"\xff",
    b"\xf0",
    b"\xf4",
    b"\xfe",
    b"\x13",
    b"\x1b",
    b"\x80",
]
BLANKS = [b" ", b"\t", b"\r\n", b"\n", b"\0", b"\x0b", b"9" * 20]
TARGETS = {
    "resp": Target(
        resp,
        [b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*1\r\n$4\r\nPING\r\n", b"set 'a b' \"\\x41\"\r\n"],
        [*BLANKS, b"*999\r\n", b"*9999\r\n", b"*0\r\n", b"*-1\r\n", b"$0\r\n\r\n", b"$-1\r\n", b"'", b'"']
        + [b"%c1\r\n" % kind for kind in b":+-%~>|(,=!"],
    ),
    "http": Target(
        http,
        [
            b"GET /ready?a HTTP/1.1\r\nHost: a\r\ntraceparent: 00-%b-%b-01\r\ntracestate: a=1\r\n\r\n"
            % (b"1" * 32, b"2" * 16),
            b"POST /v3/discovery:endpoints HTTP/1.0\r\nContent-Length: 2\r\n\r\n{}",
        ],
        [*BLANKS, b"A:", b"Transfer-Encoding: chunked\r\n", b"Content-Length: 1\r\n"],
    ),
    "dns": Target(
        dns_query,
        [
            dns.message.make_query(name, kind, id=1, options=options).to_wire()
            for name, kind, options in (
                ("_web._tcp.service.quorate", "SRV", None),
                ("a.web.service.quorate", "TXT", [dns.edns.GenericOption(65_500, bytes(2) + b"\1" * 25 + b"a=1")]),
            )
        ],
        [b"\xc0\x0c", b"\0\0\x29", b"\x3f", b"\x01a", b"\0\xff"],
    ),
    "protobuf": Target(
        protobuf,
        [bytes([SHAPES.index(type(one))]) + to_protobuf(one) for one in (PUT, TXN)],
        [b"\xff" * 9 + b"\1", b"\x12\x02\x22\0", b"\x79", b"\x7d", b"\x08\1"],
    ),
    "http2": Target(http2, [http2_seed()], [frame(kind, 0, 1, bytes(4 * (kind % 2))) for kind in range(11)]),
    "json-gateway": Target(json_gateway, gateway_seeds(), [*BLANKS, b"[", b'{"a":', b"1e999", b"Expect: 100-continue"]),
    "edn": Target(edn, [EDN], [*BLANKS, b"[", b"{", b"}", b"#_", b"#a ", b'"', b"\\", b"\\ud83d", b" 1}", b":a "]),
    "histories": Target(
        histories,
        [
            "\n".join(map(json.dumps, EVENTS)).encode(),
            json.dumps(EVENTS, indent=1).encode(),
            b"INFO jepsen.util - 4\t:invoke\t:cas\t[1 2]\nINFO jepsen.util - 4\t:ok\t:cas\t[1 2]\n",
        ],
        [*BLANKS, b"[", b"]", b'{"a":', b"\\ud83d", b'{"b64":"YQ=="}', b"NaN", b"1e999", b"jepsen.util - 1 :"],
    ),
    "sql-text": Target(
        sql_text,
        [
            b"SELECT $a$;$$;$a$, E'\\';\\u00e9' -- ;\r 'b;'; /* ; /* ; */ */ SELECT U&\"!0061;\" UESCAPE '!'",
            b"CREATE TRIGGER t AFTER INSERT ON [a;] BEGIN SELECT N'a'';', x'00', `;`, ?1, :b; END; VALUES (1.e3)",
        ],
        [*BLANKS, *b"' \" ` $$ $a$ E' U&' /* */ /*; -- ; ( [ \\ \\ud83d".split(), b"\r", b"'\n'"],
    ),
    "sql-documents": Target(
        sql_documents,
        [
            b'{"a": [1.5, "x"]}',
            b'{{a,"b c"},{NULL,d}}',
            b"a:1A,2 b",
            b"!a:* <-> (b | c)",
            b"<i>a-b</i> a@b.org/c",
            b"$.a[0] ? (@ > 1)",
        ],
        [b" ", b"[", b"{", b"(", b'"', b"\\", b"\\ud83d", b"1e999999", b"<!--", b"a_", b"./", b" or "],
    ),
    "postgresql-port": Target(postgresql_port.opening, postgresql_port.SEEDS, postgresql_port.WORDS),
    "rdb": Target(import_file, [RDB_FILE], RDB_WORDS),
    "restore": Target(restore, [data for data, _ in VALUES.values()], RDB_WORDS),
    "json-lines": Target(
        import_file, [JSON_LINES], [*BLANKS, b"[", b"null", b"{}", b"\\ud83d", b"1e999", b"-1", b'"more":true,']
    ),
    "log": Target(log, [GAP.join(map(log_block, (1, 2, 3)))], [GAP, blocks.BLOCK_MAGIC, b"\xff" * 4, bytes(8)]),
    "snapshot": Target(
        snapshot,
        [SNAPSHOT, b"".join(STREAM), GAP.join(one[6:7] + one[chunks.HEADER_BYTES :] for one in STREAM)],
        [GAP, b"\x91", b"\x92\0", b"\x90", b"\x80", b"\xc0", b"\xa1a", b"\xff", b"\xdd\xff\xff\xff\xff"],
    ),
}
# For each target, the prefixes of the modules whose coverage guides the search.
MODULES = {
    "resp": ("node.doors.resp.parser", "node.doors.resp.inline"),
    "http": ("node.doors.http.request", "node.doors.http.framing", "base.env.trace_context", "h11"),
    "dns": ("node.doors.dns", "base.env.trace_context"),
    "protobuf": ("node.doors.etcd.codec",),
    "http2": ("node.doors.etcd.grpc", "node.doors.etcd.call", "node.doors.etcd.headers"),
    "json-gateway": ("node.doors.etcd.gateway", "node.doors.etcd.codec", "node.doors.http.framing", "h11"),
    "edn": ("check.formats",),
    "histories": ("check.formats", "check.history"),
    "sql-text": (
        "sqlbase.core.lexer",
        "sqlbase.core.statement_ends",
        "sqlbase.syntax.plain_statements",
        "sqlbase.syntax.quotes",
    ),
    "sql-documents": ("sqlbase.values",),
    "postgresql-port": ("postgresql.port.messages", "postgresql.port.opening", "postgresql.port.link"),
    "rdb": ("node.store.rdb", "node.transfer.rdb_files", "node.transfer.pieces"),
    "restore": ("node.store.rdb", "node.store.commands.dumps"),
    "json-lines": ("node.transfer.json_lines", "node.transfer.pieces", "node.store.rdb.elements"),
    "log": ("node.storage.blocks", "node.storage.scan"),
    "snapshot": (
        "node.backups.node_files",
        "node.storage.chunks",
        "node.store.state.checkpoint",
        "node.server.leaderless.layout",
    ),
}

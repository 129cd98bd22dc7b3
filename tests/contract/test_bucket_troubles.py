"""A bucket that is slow, stalls or lacks a feature: only a lack of progress is a failure, and errors name the cause."""

import os
import re
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest

from quorate.kernel.errors import Corrupt
from quorate.node.backups import Repository, open_objects
from tests.contract.test_backup_buckets import URL, log_in

pytestmark = [pytest.mark.real, pytest.mark.slow]

STALL_S = 0.3
CHUNK_BYTES = 128 << 10
ROW = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2026-06-01T00:00:00Z</LastModified></Contents>"


class Handler(BaseHTTPRequestHandler):
    """`server.trouble(kind, name)` returns None, "stall", "mute", "garble", a status with a code, or how many bytes to send."""

    def log_message(self, *_):
        pass

    def serve(self):
        server, url = self.server, urlsplit(self.path)
        name, query = url.path.removeprefix("/acme/quorate/"), dict(parse_qsl(url.query))
        kind = "LIST" if "list-type" in query else self.command
        body, left = b"", int(self.headers.get("Content-Length", 0))
        while left and (chunk := self.rfile.read(min(left, CHUNK_BYTES))):
            body, left = body + chunk, left - len(chunk)
            server.over.wait(server.chunk_s)
        with server.lock:
            server.counts[kind] += 1
            trouble = server.trouble(kind, name)
            if isinstance(trouble, tuple):
                status, data, headers = trouble[0], f"<Error><Code>{trouble[1]}</Code></Error>".encode(), {}
            elif trouble != "stall":
                status, data, headers = self.answer(kind, name, query, body)
        if trouble in ("stall", "mute"):
            server.over.wait()
            return
        if trouble == "garble":
            data = data[: len(data) // 2]
        with suppress(ConnectionError):
            self.send_response(status)
            for header in (headers | {"Content-Length": len(data), "ETag": '"1"'}).items():
                self.send_header(*header)
            self.end_headers()
            data = data[:trouble] if isinstance(trouble, int) else data
            for offset in range(0, len(data), CHUNK_BYTES):
                server.sent_bytes += self.wfile.write(data[offset : offset + CHUNK_BYTES])
                server.over.wait(server.chunk_s)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def answer(self, kind, name, query, body):
        objects = self.server.objects
        if kind == "LIST":
            return 200, self.page(query), {}
        if kind == "PUT":
            return (200 if objects.setdefault(name, body) is body else 412), b"", {}
        if kind in ("POST", "DELETE"):
            names = re.findall("<Key>quorate/(.*?)</Key>", body.decode()) or [name]
            for name in names:
                objects.pop(name, None)
            rows = "".join(f"<Deleted><Key>quorate/{name}</Key></Deleted>" for name in names)
            return 200, f"<DeleteResult>{rows}</DeleteResult>".encode(), {}
        if name not in objects:
            return 404, b"", {}
        data, headers = objects[name], {"Last-Modified": "Mon, 01 Jun 2026 00:00:00 GMT"}
        if offset := int(self.headers.get("Range", "bytes=0-")[6:-1]):
            return 206, data[offset:], headers | {"Content-Range": f"bytes {offset}-{len(data) - 1}/{len(data)}"}
        return 200, b"" if kind == "HEAD" else data, headers

    def page(self, query):
        keys = self.server.order(f"quorate/{name}" for name in self.server.objects)
        keys = [key for key in keys if key.startswith(query["prefix"]) and key > query.get("start-after", "")]
        start = keys.index(query["continuation-token"]) if "continuation-token" in query else 0
        rows = [ROW.format(key, len(self.server.objects[key[8:]])) for key in keys[start : start + 1000]]
        rows += [f"<NextContinuationToken>{key}</NextContinuationToken>" for key in keys[start + 1000 :][:1]]
        return f"<ListBucketResult>{''.join(rows)}</ListBucketResult>".encode()


class Server(ThreadingHTTPServer):
    request_queue_size = 64


@pytest.fixture
def bucket(monkeypatch):
    monkeypatch.setattr("quorate.node.backups.s3_requests.STALL_S", STALL_S)
    monkeypatch.setattr("quorate.node.backups.s3_uploads._FIRST_BYTES_PER_S", 1 << 30)
    with Server(("127.0.0.1", 0), Handler) as server:
        server.objects, server.counts, server.sent_bytes, server.chunk_s = {}, Counter(), 0, 0
        server.trouble, server.order = lambda _kind, _name: None, sorted
        server.lock, server.over = threading.Lock(), threading.Event()
        log_in(monkeypatch, f"127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.over.set()
        server.shutdown()


def once(bucket, kind, trouble, *, number=1):
    bucket.trouble = lambda asked, _name: trouble if asked == kind and bucket.counts[kind] == number else None


def fill(bucket, count):
    bucket.objects = {f"wal/{number:05}": b"x" for number in range(count)}
    return list(bucket.objects)


@pytest.mark.parametrize("kind", ["GET", "LIST", "POST", "DELETE"])
def test_a_stalled_request_is_repeated(bucket, kind):
    objects, names = open_objects(URL), fill(bucket, 3)
    once(bucket, kind, "stall")
    assert (objects.read(names[0]), len(objects.names("wal"))) == (b"x", 3)
    objects.delete(names[0])
    objects.delete_all(names[1:])
    assert (bucket.objects, bucket.counts[kind] >= 2) == ({}, True)


@pytest.mark.parametrize("size", [10, 1 << 20])
@pytest.mark.parametrize("trouble", ["stall", "mute"])
def test_a_stalled_upload_is_stored_and_one_whose_answer_is_lost_looks_like_an_existing_object(bucket, size, trouble):
    once(bucket, "PUT", trouble)
    data = os.urandom(size)
    assert open_objects(URL).create("blocks/a", data) == (trouble == "stall")
    assert bucket.objects == {"blocks/a": data}


def test_transfers_may_take_longer_than_the_patience_and_few_are_sent_twice(bucket):
    objects, data, bucket.chunk_s = open_objects(URL, patience_s=1), os.urandom(2 << 20), 0.08
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda number: objects.create(f"blocks/{number}", data), range(8)))
    assert bucket.counts["PUT"] < 16
    assert list(bucket.objects.values()) == [data] * 8
    assert objects.read("blocks/0") == data


def test_a_download_that_breaks_again_and_again_continues_where_it_was(bucket):
    data = bucket.objects["blocks/a"] = os.urandom(4 << 20)
    bucket.trouble = lambda _kind, _name: 4 * CHUNK_BYTES
    assert open_objects(URL, patience_s=0.2).read("blocks/a") == data
    assert bucket.sent_bytes < 1.5 * len(data)


@pytest.mark.parametrize("size", [10, 1 << 20])
def test_a_bucket_that_answers_nothing_fails_and_the_error_blames_no_login(bucket, size):
    bucket.trouble = lambda _kind, _name: "stall"
    with pytest.raises(OSError, match=r"No answer came in time.*the network"):
        open_objects(URL, patience_s=0.2).create("blocks/a", bytes(size))


def test_a_closed_port_is_reported_as_a_failed_connection(monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        log_in(monkeypatch, f"127.0.0.1:{closed.getsockname()[1]}")
        with pytest.raises(OSError, match="The connection failed"):
            open_objects(URL, patience_s=0.1).read("a/b")


@pytest.mark.parametrize(
    ("refusal", "cause"), [((501, "NotImplemented"), "refuse conditional uploads"), ((507, "Full"), "bucket is full")]
)
def test_a_refused_upload_names_its_cause_at_once(bucket, refusal, cause):
    bucket.trouble = lambda _kind, _name: refusal
    with pytest.raises(OSError, match=cause):
        open_objects(URL).create("a/b", b"c")
    assert bucket.counts["PUT"] <= 3


def test_a_thousand_objects_are_deleted_with_one_request(bucket):
    open_objects(URL).delete_all(iter(fill(bucket, 2_500)))
    assert (bucket.objects, bucket.counts) == ({}, {"POST": 3})


@pytest.mark.parametrize("refusal", [(403, "AccessDenied"), (501, "NotImplemented"), (405, "No"), (404, "NoSuchKey")])
def test_a_provider_without_bulk_deletion_is_asked_for_it_only_once(bucket, refusal):
    objects, names = open_objects(URL), fill(bucket, 50)
    bucket.trouble = lambda kind, _name: refusal if kind == "POST" else None
    objects.delete_all(names[:25])
    objects.delete_all(names[25:])
    assert (bucket.objects, bucket.counts) == ({}, {"POST": 1, "DELETE": 50})


def test_one_protected_object_keeps_no_other_and_a_login_without_the_right_gives_up_soon(bucket):
    objects, names = open_objects(URL), fill(bucket, 50)
    bucket.trouble = lambda _kind, _name: (403, "AccessDenied")
    with pytest.raises(OSError, match="rights"):
        objects.delete_all(names)
    assert bucket.counts == {"POST": 1, "DELETE": 20}
    bucket.trouble = lambda kind, name: (403, "AccessDenied") if kind == "POST" or name == names[3] else None
    with pytest.raises(OSError, match="rights"):
        objects.delete_all(names)
    assert list(bucket.objects) == [names[3]]


def test_a_scan_asks_only_for_the_pages_that_are_read(bucket):
    objects, _names = open_objects(URL), fill(bucket, 3_500)
    assert next(objects.scan("wal")) == "00000"
    assert list(objects.scan_sizes("wal", "03497")) == [("03498", 1), ("03499", 1)]
    assert bucket.counts == {"LIST": 2}


@pytest.mark.parametrize("trouble", ["stall", (500, "InternalError"), 100])
def test_a_listing_continues_after_its_last_name(bucket, trouble):
    names = fill(bucket, 3_500)
    once(bucket, "LIST", trouble, number=3)
    assert [f"wal/{name}" for name in open_objects(URL).scan("wal")] == names
    assert bucket.counts["LIST"] >= 5


def test_a_provider_that_lists_in_another_order_loses_no_name(bucket):
    names, bucket.order = fill(bucket, 1_500), lambda keys: sorted(keys, reverse=True)
    assert [f"wal/{name}" for name in open_objects(URL).scan("wal", "00009")] == names[10:]


def test_a_directory_scans_and_deletes_like_a_bucket(bucket, tmp_path):
    names = ["1", "10", "2-x", "2/a", "2/b", "20", "3/a/b"]
    for objects in open_objects(URL), open_objects(str(tmp_path)):
        for name in reversed(names):
            objects.create(f"wal/{name}", name.encode())
        for after in ("", "2", "2/", "3/a", "4", *names):
            assert list(objects.scan_sizes("wal", after)) == [(name, len(name)) for name in names if name > after]
        objects.delete_all(f"wal/{name}" for name in ("absent", *names[1:]))
        assert (list(objects.scan("wal")), list(objects.scan("none"))) == (["1"], [])


def test_an_overloaded_provider_is_not_taken_for_one_without_bulk_deletion(bucket):
    objects, names = open_objects(URL, patience_s=0.1), fill(bucket, 50)
    bucket.trouble = lambda kind, _name: (503, "SlowDown") if kind == "POST" else None
    with pytest.raises(OSError, match="SlowDown"):
        objects.delete_all(names)
    bucket.trouble = lambda _kind, _name: None
    objects.delete_all(names)
    assert (bucket.objects, bucket.counts["DELETE"]) == ({}, 0)


def test_a_listing_or_a_deletion_whose_xml_ends_early_is_repeated(bucket):
    names, objects = fill(bucket, 10), open_objects(URL)
    once(bucket, "LIST", "garble")
    assert [f"wal/{name}" for name in objects.names("wal")] == names
    once(bucket, "POST", "garble")
    objects.delete_all(names)
    assert (bucket.objects, bucket.counts["POST"], bucket.counts["DELETE"]) == ({}, 2, 0)


def test_an_object_counts_as_damaged_only_if_a_second_download_is_wrong_too(bucket):
    repository = Repository(open_objects(URL))
    repository.write("blocks/1-a", b"rows")
    once(bucket, "GET", "garble")
    assert repository.read("blocks/1-a", bytes) == b"rows"
    bucket.objects["blocks/1-a"] += b"!"
    with pytest.raises(Corrupt, match="damaged"):
        repository.read("blocks/1-a", bytes)
    assert bucket.counts["GET"] == 4

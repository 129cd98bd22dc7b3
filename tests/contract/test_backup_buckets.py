"""Backups in S3: MinIO has the documented rights and Object Lock, and a small server has cold storage."""

import asyncio
import json
import os
import re
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

import quorate.sync
from quorate.base.runtime import free_address
from quorate.base.runtime.encryption import add_key
from quorate.lab.processes.programs import program
from quorate.node import backups
from quorate.node.backups.objects import Unreadable
from quorate.node.process.backup_process import _Readiness
from quorate.node.server import Backups
from tests.acceptance.test_backups import QUORATE, fetch, until
from tests.contract.test_own_backups import archive, run, status_of

pytestmark = [pytest.mark.real, pytest.mark.slow]

URL = "s3://acme/quorate"
SECRET = "only-for-tests"


def log_in(monkeypatch, address):
    settings = {"ENDPOINT_URL": f"http://{address}", "ALLOW_HTTP": "true", "ACCESS_KEY_ID": "node"}
    for name, value in (settings | {"SECRET_ACCESS_KEY": SECRET}).items():
        monkeypatch.setenv(f"AWS_{name}", value)
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")


class Handler(BaseHTTPRequestHandler):
    """A bucket that deletes nothing."""

    def answer(self, status, text=b""):
        data = b"<Error><Code>%s</Code></Error>" % text if status >= 400 else text
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Mon, 01 Jun 2026 00:00:00 GMT")
        self.end_headers()
        self.wfile.write(data)

    def maybe_fail(self):
        """Give the next planned error, if any; None breaks the connection."""
        self.server.requests.append((self.command, "x-amz-checksum-sha256" in self.headers))
        if not self.server.errors:
            return False
        if (error := self.server.errors.pop(0)) is not None:
            self.answer(*error)
        return True

    def do_PUT(self):
        body, name = self.rfile.read(int(self.headers["Content-Length"])), self.path.removeprefix("/acme/")
        if self.maybe_fail():
            return
        if "Credential=node/" not in self.headers["Authorization"]:
            self.answer(403, b"InvalidAccessKeyId")
        elif self.server.wants_checksum not in (None, "x-amz-checksum-sha256" in self.headers):
            self.answer(400, b"InvalidRequest")
        elif name in self.server.objects:
            self.answer(412, b"PreconditionFailed")
        else:
            self.server.objects[name] = body
            self.answer(200)

    def do_GET(self):
        name = self.path.removeprefix("/acme/")
        if self.maybe_fail():
            return
        if prefix := parse_qs(urlsplit(self.path).query).get("prefix"):
            row = "<Contents><Key>{}</Key><Size>1</Size><LastModified>2026-06-01T00:00:00Z</LastModified></Contents>"
            rows = "".join(row.format(one) for one in self.server.objects if one.startswith(prefix[0]))
            self.answer(200, f"<ListBucketResult>{rows}</ListBucketResult>".encode())
        elif name in self.server.cold:
            self.answer(403, b"InvalidObjectState")
        elif name in self.server.objects:
            self.answer(200, self.server.objects[name])
        else:
            self.answer(404, b"NoSuchKey")

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        if not self.maybe_fail():
            self.answer(403, b"AccessDenied")

    def do_DELETE(self):
        if not self.maybe_fail():
            self.answer(403, b"AccessDenied")

    def do_HEAD(self):
        self.answer(200 if self.path.removeprefix("/acme/") in self.server.objects else 404)


@pytest.fixture
def bucket(monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.objects, server.cold, server.wants_checksum = {}, set(), True
        server.errors, server.requests = [], []
        log_in(monkeypatch, f"127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.shutdown()


def test_cold_objects_are_named_by_a_restore_and_not_needed_by_the_next_backup(bucket, tmp_path):
    def rehearse():
        asyncio.run(backups.rehearse(backups.Timeline(backups.Repository(backups.open_objects(URL))), print))

    with quorate.sync.open(tmp_path / "data") as db:
        db.put("large", os.urandom(2 << 20))
        db.put("small", 1)
        quorate.sync.create_backup(db, URL)
        bucket.cold = {name for name in bucket.objects if "/blocks/" in name}
        with pytest.raises(Unreadable, match="Thaw these") as caught:
            rehearse()
        assert len(bucket.cold) > 1
        assert {f"quorate/{line.strip()}" for line in str(caught.value).splitlines()[1:]} == bucket.cold
        for _ in range(2):
            quorate.sync.create_backup(db, URL, keep="7d")
            rehearse()
            bucket.cold = set(bucket.objects)


def test_a_provider_need_not_know_checksums(bucket):
    bucket.wants_checksum = False
    objects = backups.open_objects(URL)
    assert [objects.create("a/b", b"c"), objects.create("a/b", b"d"), objects.read("a/b")] == [True, False, b"c"]


@pytest.mark.parametrize(
    "error",
    [
        (400, b"BadDigest"),
        (400, b"XAmzContentSHA256Mismatch"),
        (400, b"IncompleteBody"),
        (400, b"RequestTimeout"),
        (400, b"KMS.ThrottlingException"),
        (409, b"ConditionalRequestConflict"),
        (409, b"OperationAborted"),
        (503, b"SlowDown"),
        None,
    ],
)
def test_an_upload_is_repeated_with_its_checksum_after_a_temporary_error(bucket, error):
    bucket.wants_checksum, bucket.errors = None, [error] * 3
    objects = backups.open_objects(URL)
    assert [objects.create("a/b", b"c"), objects.create("a/d", b"e")] == [True, True]
    assert bucket.requests == [("PUT", True)] * 5
    assert bucket.objects == {"quorate/a/b": b"c", "quorate/a/d": b"e"}


def test_an_upload_that_is_always_damaged_fails_and_never_goes_without_its_checksum(bucket):
    bucket.wants_checksum, bucket.errors = None, [(400, b"BadDigest")] * 100
    with pytest.raises(OSError, match=r"BadDigest.*repeated without success"):
        backups.open_objects(URL, patience_s=0.3).create("a/b", b"c")
    assert (set(bucket.requests), bucket.objects) == ({("PUT", True)}, {})


def test_an_unexplained_refusal_does_not_turn_checksums_off(bucket):
    bucket.wants_checksum, bucket.errors = None, [(400, b"InvalidRequest")]
    objects = backups.open_objects(URL)
    assert objects.create("a/b", b"c")
    bucket.errors = [(400, b"InvalidRequest")] * 2
    with pytest.raises(OSError, match="InvalidRequest"):
        objects.create("a/d", b"e")
    assert bucket.requests == [("PUT", True)] * 3


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        ((400, b"ExpiredToken"), "AWS_SESSION_TOKEN"),
        ((400, b"AuthorizationHeaderMalformed"), "AWS_REGION"),
        ((403, b"RequestTimeTooSkewed"), "clock"),
        ((404, b"NoSuchBucket"), "Create the bucket"),
        ((409, b"InvalidBucketState"), "InvalidBucketState"),
    ],
)
def test_a_lasting_error_is_reported_at_once_and_not_as_a_missing_or_existing_object(bucket, error, advice):
    objects = backups.open_objects(URL)
    calls = (objects.create, "a/b", b"c"), (objects.read, "a/b"), (objects.names, "a"), (objects.delete, "a/b")
    for call, *args in calls:
        bucket.errors = [error]
        with pytest.raises(OSError, match=advice) as caught:
            call(*args)
        assert not isinstance(caught.value, FileNotFoundError)
    assert len(bucket.requests) == len(calls)


def test_a_conflict_means_an_existing_object_only_if_there_is_one(bucket):
    objects = backups.open_objects(URL)
    assert objects.create("a/b", b"c")
    for error in (409, b"ConditionalRequestConflict"), (409, b"FileAlreadyExists"):
        bucket.errors = [error]
        assert not objects.create("a/b", b"d")
    assert objects.read("a/b") == b"c"


def test_reads_and_deletions_are_repeated_after_a_temporary_error(bucket):
    objects = backups.open_objects(URL)
    bucket.objects["quorate/a/b"], bucket.errors = b"c", [(400, b"RequestTimeout")]
    assert objects.read("a/b") == b"c"
    refused = b"<Error><Key>quorate/a/b</Key><Code>InternalError</Code><Message>again</Message></Error>"
    deleted = b"<Deleted><Key>quorate/a/b</Key></Deleted>"
    bucket.errors = [(200, b"<DeleteResult>%s</DeleteResult>" % result) for result in (refused, deleted)]
    objects.delete_all(["a/b"])
    assert bucket.errors == []


def test_a_profile_gives_the_login(bucket, monkeypatch, tmp_path):
    (tmp_path / "profiles").write_text(f"[shop]\naws_access_key_id = node\naws_secret_access_key = {SECRET}\n")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")  # the secret stays, so the client never looks for the role of a machine
    monkeypatch.setenv("AWS_PROFILE", "shop")
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
        monkeypatch.setenv(name, str(tmp_path / "profiles"))
    assert backups.open_objects(URL).create("a/b", b"c")


def test_a_standby_tries_its_login_but_not_each_time(bucket):
    readiness = _Readiness(2)
    with pytest.raises(OSError, match="InvalidAccessKeyId"):
        readiness.require(Backups(URL, environment={"AWS_ACCESS_KEY_ID": "former"}), 1)
    readiness.require(Backups(URL), 1)
    del bucket.objects["quorate/nodes/2"]
    readiness.require(Backups(URL), 1)
    assert not bucket.objects


@pytest.fixture
def mc(tmp_path, monkeypatch):
    """Start MinIO, and return a function that runs its client as the administrator."""
    address, client = free_address(), program("mc", package="minio-client")
    log_in(monkeypatch, address)
    env = os.environ | {"MINIO_ROOT_USER": "admin", "MINIO_ROOT_PASSWORD": SECRET, "MINIO_BROWSER": "off"}
    env |= {"MINIO_UPDATE": "off", "MC_HOST_own": f"http://admin:{SECRET}@{address}", "HOME": str(tmp_path)}
    env["MINIO_PROMETHEUS_AUTH_TYPE"] = "public"
    words = [program("minio", package="minio-server"), "server", "--quiet", "--address", str(address), tmp_path / "s3"]
    with subprocess.Popen(words, env=env) as server:
        try:
            until(lambda: fetch(f"http://{address}/minio/health/cluster") == b"")
            yield lambda line: subprocess.run([client, *line.split()], env=env, check=True, timeout=60)
        finally:
            server.kill()


@pytest.mark.long
@pytest.mark.parametrize("may_delete", [True, False])
def test_the_documented_rights_suffice_with_object_lock(mc, make_cluster, tmp_path, may_delete):
    page = (Path(__file__).parents[2] / "docs/operations/backup-storage.md").read_text()
    policy = json.loads(re.search(r"```json(.*?)```", page, re.DOTALL)[1])
    if not may_delete:
        policy["Statement"][1]["Action"].remove("s3:DeleteObject")
    (tmp_path / "policy").write_text(json.dumps(policy))
    mc("mb --with-lock own/acme")
    mc("retention set --default compliance 1d own/acme")
    mc(f"admin user add own node {SECRET}")
    mc(f"admin policy create own backups {tmp_path}/policy")
    mc("admin policy attach own backups --user node")
    cluster = make_cluster(1)
    add_key(cluster.directory / "key")
    table = f'[backups]\nrepository = "{URL}"\nkey = "key"\nlog_every = "0.5s"'
    cluster.write_config(cluster.nodes[1], extra=table)
    cluster.start()
    cluster.wait(lambda: "restore tested at" in status_of(cluster).get("backups", ""), "restore test", 240)
    with quorate.sync.connect(cluster.url, timeout=60) as db:
        db.put("order:1", "paid")
        db.objects("uploads").put("video", (bytes([at]) * (1 << 20) for at in range(100)))
        archive(cluster, db)
        run(cluster, f"backup create {URL}")
        archive(cluster, db)
        assert "gap" not in run(cluster, f"backup list {URL}")
        pruned = subprocess.run(
            [*QUORATE, "backup", "prune", URL, "--keep", "0s", "--backup-key", cluster.directory / "key"], check=False
        )
        assert (pruned.returncode == 0) == may_delete
        assert "passed" in run(cluster, f"backup test {URL}")
        run(cluster, f"backup copy {URL} --prefix order: --to again:")  # the archive rests by now
        assert (db.get("again:1"), status_of(cluster)["backup_problems"]) == (b"paid", [])

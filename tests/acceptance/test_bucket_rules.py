"""The rules that docs/operations/backup-storage.md calls safe, on a real MinIO. `curl` signs the requests."""

import base64
import hashlib
import os
import re
import subprocess
import time
from datetime import UTC, datetime

import pytest

from quorate.base.runtime import free_address
from quorate.kernel.errors import UsageError
from quorate.lab.processes.programs import program
from quorate.node.backups import Repository, Timeline, open_objects
from quorate.node.backups.pruning import remove_before
from tests.contract.supervisor.rig import wait_until
from tests.unit.node.backups.test_continuous_archive import Writer
from tests.unit.node.backups.test_object_ages import aged_history, require_whole

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

SECRET = "only-for-tests"
EXPIRY = """<LifecycleConfiguration><Rule><ID>old</ID><Status>Enabled</Status><Filter><Prefix></Prefix></Filter>
<Expiration><Days>{}</Days></Expiration></Rule></LifecycleConfiguration>"""
LOCK = """<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>
<Mode>COMPLIANCE</Mode><Days>3</Days></DefaultRetention></Rule></ObjectLockConfiguration>"""


@pytest.fixture
def s3(tmp_path, monkeypatch):
    """Return a function that sends a request, and returns the answer with its status at the end."""
    address = free_address()
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"):
        monkeypatch.setenv(name, SECRET)
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{address}")
    monkeypatch.setenv("AWS_ALLOW_HTTP", "true")

    def request(method, path, body=b"", *headers):
        headers += (f"Content-MD5: {base64.b64encode(hashlib.md5(body).digest()).decode()}",)
        headers += (f"x-amz-content-sha256: {hashlib.sha256(body).hexdigest()}",)
        command = ["curl", "-s", "--noproxy", "*", "-w", "%{http_code}", "-X", method, "--data-binary", "@-"]
        command += ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{SECRET}:{SECRET}", f"http://{address}/{path}"]
        command += [word for header in headers for word in ("-H", header)]
        return subprocess.run(command, input=body, capture_output=True, timeout=60, check=False).stdout.decode()

    command = [program("minio", package="minio-server"), "server", "--quiet", "--address", str(address), tmp_path]
    variables = os.environ | {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "MINIO_SCANNER_SPEED": "fastest"}
    with subprocess.Popen(command, env=variables) as minio:
        try:
            wait_until(lambda: request("PUT", "plain").endswith("200"), "MinIO", 60)
            yield request
        finally:
            minio.kill()


def test_an_expiry_after_five_times_keep_harms_no_backup_but_one_after_keep_does(s3):
    writer, ages_us = aged_history(day_count=8)
    for name, data in writer.repository.objects.items():
        date = datetime.fromtimestamp(time.time() - ages_us[name] / 1e6 - 86_400, UTC)  # S3 rounds up to the next day
        assert s3("PUT", f"plain/site/{name}", data, f"X-Minio-Source-Mtime: {date:%Y-%m-%dT%H:%M:%SZ}") == "200"
    objects = open_objects("s3://plain/site")
    writer.repository, block_count = Repository(objects), len(objects.names("blocks"))

    assert s3("PUT", "plain?lifecycle=", EXPIRY.format(5).encode()) == "200"
    wait_until(lambda: not objects.names("cluster"), "the expiry", 180)
    require_whole(writer)

    assert s3("PUT", "plain?lifecycle=", EXPIRY.format(1).encode()) == "200"
    wait_until(lambda: len(objects.names("blocks")) < block_count, "the expiry", 180)
    with pytest.raises((AssertionError, UsageError)):
        require_whole(writer)


def test_a_locked_repository_is_pruned_and_returns_after_its_deletion(s3):
    def versions(kind):
        entries = re.findall(rf"<{kind}>(.*?)</{kind}>", s3("GET", "locked?versions="))
        return {
            "{}?versionId={}".format(*re.search(r"<Key>(.*?)<.*<VersionId>(.*?)<", one).groups()) for one in entries
        }

    assert s3("PUT", "locked", b"", "x-amz-bucket-object-lock-enabled: true") == "200"
    assert s3("PUT", "locked?object-lock=", LOCK.encode()) == "200"
    objects = open_objects("s3://locked/site")
    writer = Writer(Repository(objects)).fill("NsNs")
    assert remove_before(writer.repository, 3) == 2
    require_whole(writer.fill("N"))

    pruned, stored = versions("DeleteMarker"), versions("Version")
    objects.delete_all(name.removeprefix("site/").partition("?")[0] for name in stored)
    assert {s3("DELETE", f"locked/{name}")[-3:] for name in stored} == {"400"}
    with pytest.raises(UsageError, match="no backups"):
        Timeline(Repository(objects))
    assert {s3("DELETE", f"locked/{name}") for name in versions("DeleteMarker") - pruned} == {"204"}
    require_whole(writer)

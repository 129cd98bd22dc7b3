"""What happens to a repository, and the mistakes that it undoes. Each function gets the drill and the leader."""

import contextlib
import itertools
import os
import re
import shutil
import signal
import time
from pathlib import Path

import pytest

import quorate.sync
from quorate.base.runtime.encryption import KeyRing
from quorate.node import backups
from tests.acceptance.test_backups import fetch
from tests.contract.drill.rig import STRANGER, compare, database_of
from tests.contract.test_own_backups import status_of


def backup_numbers(drill):
    return backups.Repository(backups.open_objects(drill.repository)).numbers()


def wait_for_backups(drill, count):
    last = backup_numbers(drill)[-1]
    drill.until(lambda: backup_numbers(drill)[-1] >= last + count, "new backups")


def tell_all(drill, number):
    for node in drill.nodes:
        node.tell(number)


def image(drill):
    """Return a cluster with copies of all disks and the same [backups]. The original must not run meanwhile."""
    staging = drill.make_cluster(3, name="staging", extra=drill.cluster.extra)
    for node in drill.nodes:
        shutil.copytree(node.data, staging.nodes[node.number].data)
    return staging


def archive_an_order(staging):
    staging.start()
    with database_of(staging) as database:
        database.execute("INSERT INTO shop_order (name) VALUES (?)", [STRANGER])
    now_ms = time.time() * 1_000
    with quorate.sync.connect(staging.url, timeout=60) as db:

        def is_archived():
            db.put(STRANGER, 1)
            return status_of(staging).get("restorable_ms", 0) > now_ms

        staging.wait(is_archived, "archive of the copy", 150)


def copied_machines(drill, _leader):
    tell_all(drill, signal.SIGSTOP)
    staging = image(drill)
    tell_all(drill, signal.SIGCONT)
    archive_an_order(staging)
    drill.wait(lambda status: status["counters"]["backup_is_forked"], "alert")
    drill.operate(f"backup detach {drill.repository} --at {staging.at}")
    staging.stop()


def copy_that_is_first(drill, _leader):
    """The copy continues the log while its original is down."""
    for node in drill.nodes:
        node.end(signal.SIGKILL)
    staging = image(drill)
    archive_an_order(staging)
    staging.stop()
    drill.cluster.start()
    drill.wait(lambda status: status["counters"]["backup_is_forked"], "alert")


def clocks_ahead(drill, _leader):
    """All clocks are a month ahead for 15 s, which is long enough for the nodes to believe them."""
    drill.reload("backups", keep="7d", every="5s")
    acknowledged = drill.acknowledged()
    wait_for_backups(drill, 2)
    earlier = backup_numbers(drill)
    flags = [node.data.with_suffix(".ahead") for node in drill.nodes]
    for flag in flags:
        flag.touch()
    time.sleep(15)
    wait_for_backups(drill, 1)
    for flag in flags:
        flag.unlink()
    wait_for_backups(drill, 2)
    assert set(earlier) <= set(backup_numbers(drill))
    with drill.restored(f"{drill.repository} --backup {earlier[-1]}") as restored:
        compare(restored, acknowledged)


def large_upload(drill, _leader):
    drill.reload("backups", log_every="20s")
    video = b"".join(bytes([number]) * (1 << 20) for number in range(250))
    with quorate.sync.connect(drill.cluster.url, timeout=120) as db:
        db.objects("uploads").put("video", video)
    drill.wait_for_archive()
    assert "gap" not in drill.operate(f"backup list {drill.repository}")
    with drill.restored(drill.repository) as restored, quorate.sync.connect(restored.url, timeout=120) as db:
        is_same = db.objects("uploads").get("video") == video
    assert is_same


def refused_deletes(drill, _leader):
    drill.bucket.deny("s3:DeleteObject", ["*"])
    drill.reload("backups", keep="1s", every="5s")
    drill.wait(lambda status: "were not removed" in str(status["backup_problems"]), "alert")
    wait_for_backups(drill, 2)


def unreadable_objects(drill, _leader):
    """No block of the earlier backups can be read, as in cold storage."""
    objects = backups.open_objects(drill.repository)
    names = objects.names("blocks")
    drill.bucket.deny("s3:GetObject", [f"*{name}" for name in names])
    with pytest.raises(OSError, match="403"):
        objects.read(f"blocks/{names[0]}")
    drill.reload("backups", every="5s")
    wait_for_backups(drill, 2)


def idle_cluster(drill, _leader):
    def request_count():
        text = fetch(f"{os.environ['AWS_ENDPOINT_URL']}/minio/metrics/v3/api/requests").decode()
        return sum(map(float, re.findall(r"^minio_api_requests_total\S* (\S+)", text, re.MULTILINE)))

    def is_quiet():
        before = request_count()
        assert before
        time.sleep(86_400 / 2_000)
        return request_count() <= before + 1

    drill.stop_load()
    drill.until(is_quiet, "rate of 2,000 requests a day")
    drill.start_load()


def last_commit(drill, what):
    """Return the time of the last change of the reviews."""
    drill.wait_for_archive()
    found = drill.operate(f"backup search {drill.repository} --table shop_review --database shop").splitlines()[-1]
    assert what in found
    return found.split()[0]


def dropped_table(drill, _leader):
    drill.shop("drop")
    before = last_commit(drill, "table dropped")
    drill.operate(f"backup copy {drill.repository} --database shop --to before --before {before}")
    drill.shop("fill", input=drill.shop("dump", database="before"))


def deleted_rows(drill, _leader):
    with database_of(drill.cluster) as database:
        database.execute("DELETE FROM shop_review WHERE id > 60")
    before = last_commit(drill, "40 rows deleted")
    undo = f"backup undo {drill.repository} --database shop --table shop_review --before {before} --yes"
    assert "40 to add" in drill.operate(undo)


def replaced_database(drill, _leader):
    new_invoice = "INSERT INTO invoices DEFAULT VALUES RETURNING id"
    with database_of(drill.cluster, "billing") as database:
        database.execute("CREATE TABLE invoices (id bigserial PRIMARY KEY)")
        drill.operate("backup copy --database billing --to earlier")
        [(undone,)] = database.execute(new_invoice)
        assert "discarded: 1" in drill.operate("backup copy --database earlier --to billing --replace")
        [(later,)] = database.execute(new_invoice)
    assert later > undone
    drill.wait_for_archive()
    with drill.restored(drill.repository) as restored, database_of(restored, "billing") as database:
        assert database.execute("SELECT id FROM invoices").fetchall() == [(later,)]


def rotated_key(drill, _leader):
    drill.operate("backup key --rotate")
    key_id = KeyRing(drill.key).current
    drill.until(lambda: key_id in drill.operate(f"backup list {drill.repository}"), "backup with the new key")


def unmounted_repository(drill, _leader):
    """The mount goes and returns. No node restarts, and each directory has a backup with the number 1."""
    mount = Path(drill.repository)
    away = mount.rename(mount.with_name("away"))
    drill.wait(lambda status: "is mounted everywhere" in str(status["backup_problems"]), "report of the mount")
    drill.wait_for_archive()
    # The archiver may create the directory again between the two renames.
    for attempt in itertools.count():
        mount.rename(mount.with_name(f"local-{attempt}"))
        with contextlib.suppress(OSError):
            away.rename(mount)
            break
    drill.wait_for_archive()
    drill.wait(lambda status: "take over" not in str(status["backup_problems"]), "end of the report")

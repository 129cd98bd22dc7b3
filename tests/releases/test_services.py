"""A store with bundles of jobs, a large payload, an object and wide rows keeps opening.

`python -m tests.releases.test_services DIRECTORY` writes it, and packs it.
"""

import queue
import shutil
import sys
from pathlib import Path

import pytest

import quorate.sync
from tests.releases.trees import HERE

KEYSPACES = {"web": {"placement": {"by": "range"}}}
PAYLOADS = [*range(70), "x" * 2_000_000]
CONTENT = b"0123456789" * 150_000


def pages_of(db):
    return db.wide_rows("pages", keyspace="web", families={"html": 2})


def write(home):
    with quorate.sync.open(home, keyspaces=KEYSPACES) as db:
        db.queue("mail").put_many(PAYLOADS[:-1])
        db.queue("mail").put(PAYLOADS[-1])
        db.objects("files").put("logs/monday", CONTENT)
        for text in "abc":
            pages_of(db).put("org.example", {"html:body": text})


@pytest.mark.real
@pytest.mark.slow
def test_data_of_services_opens(tmp_path):
    shutil.unpack_archive(HERE / "services-3.tar.xz", tmp_path, filter="data")
    with quorate.sync.open(tmp_path, keyspaces=KEYSPACES) as db:
        assert db.execute("KEYS", "quorate:*bundle:*")
        assert db.objects("files").get("logs/monday") == CONTENT
        assert [cell.value for cell in pages_of(db).scan("html", "org.", str, versions=5)] == ["c", "b"]
        seen = queue.SimpleQueue()
        db.queue("mail").worker(concurrency=1)(lambda job: seen.put(job.payload))
        assert [seen.get(timeout=60) for _ in PAYLOADS] == PAYLOADS


if __name__ == "__main__":
    write(Path(sys.argv[1]))
    shutil.make_archive(str(HERE / "services-3"), "xztar", sys.argv[1])

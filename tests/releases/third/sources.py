"""Store the kinds of data that are new in release b6904740, or check that the installed Quorate still reads them.

    python -m tests.releases.third.sources write DIR     # an embedded store, a cluster and a backup
    python -m tests.releases.third.sources files DIR     # adds DIR/files: snapshot files and JSON lines of that data
    python -m tests.releases.third.sources verify DIR SOURCE     # changes DIR; prints each failure, and the counts last

The phases are those of `stored.py`. The checks also write, because old data must mix with new.
"""

import argparse
import base64
import contextlib
import json
import logging
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import quorate.sql
import quorate.sync
from tests.releases.stored import (
    PASSWORD,
    PHASES,
    Checks,
    Kinds,
    Site,
    Verifier,
    checkpoints_of,
    cluster,
    deadline,
    free_hundred,
    left_unchanged,
    run,
    url_of,
    write_configs,
)
from tests.releases.third.common import KEYSPACES, PARCEL, TEXT, WAIT_S, Parcel, login
from tests.releases.third.databases import check_sql, write_sql
from tests.releases.third.django_project import run_django
from tests.releases.third.mappers import check_alchemy, write_alchemy
from tests.releases.third.pages import (
    check_events,
    check_export,
    check_pages,
    check_sketches,
    check_streams,
    write_pages,
    write_sketches,
    write_streams,
)
from tests.releases.third.server import (
    check_moves,
    check_older,
    check_replicas,
    check_server,
    etcd,
    write_moves,
    write_older,
    write_server,
)
from tests.releases.third.services import (
    check_actors,
    check_jobs,
    check_objects,
    check_running_job,
    check_schedules,
    check_workflows,
    write_actors,
    write_jobs,
    write_objects,
    write_running_job,
    write_schedules,
    write_workflows,
)

EMBEDDED: Kinds = {
    write_moves: check_moves,
    write_sql: check_sql,
    write_alchemy: check_alchemy,
    write_pages: check_pages,
    write_streams: check_events,
    write_sketches: check_sketches,
    write_objects: check_objects,
    write_jobs: check_jobs,
    write_schedules: check_schedules,
    write_workflows: check_workflows,
    write_actors: check_actors,
    write_older: check_older,
    write_running_job: check_running_job,
}
CLUSTER: Kinds = {write_server: check_server, **EMBEDDED}  # a change of users causes a checkpoint, so it is first


def connect(url: str) -> Any:
    return quorate.sync.connect(url, user="admin", password=PASSWORD, timeout=WAIT_S)


def django_url(root: Path) -> str:
    return f"quorate:///app?directory={root / 'django'}"


def fill(root: Path, phase: str, port: int, url: str) -> None:
    """Write one phase to a cluster, or without a URL to the embedded store. After "log" the process just ends."""
    logging.disable()  # workers log the failures that are stored
    with connect(url) if url else quorate.sync.open(root / "embedded", keyspaces=KEYSPACES) as db:
        site, name = Site(db, phase, port, {}), "cluster" if url else "embedded"
        for write_kind in CLUSTER if url else EMBEDDED:
            if write_kind is write_running_job:
                run_django("write", [phase], f"{url}/app" if url else django_url(root), root / f"{name}-django")
                if url:
                    after = ("--after", root / f"{PHASES[0]}.export") if phase == "log" else ()
                    run("backup", "export", "shop", root / f"{phase}.export", *after, "--at", f"127.0.0.1:{port + 1}")
            with deadline(120):
                write_kind(site)
        (root / f"{name}-{phase}.json").write_text(json.dumps(site.notes))
        if phase == "log":
            os._exit(0)


def fill_in_child(*args: object) -> None:
    child = multiprocessing.get_context("spawn").Process(target=fill, args=args)
    child.start()
    child.join()
    if child.exitcode:
        raise SystemExit("the data was not stored")


def write(root: Path, port: int) -> None:
    root.mkdir(parents=True)
    write_configs(root / "cluster" / "data", 3, KEYSPACES)
    back_up = ("backup", "create", root / "backup", *login(port))
    for phase in PHASES:
        with checkpoints_of(phase):
            fill_in_child(root, phase, port, "")
        with checkpoints_of(phase), cluster(3, root / "cluster") as process:
            fill_in_child(root, phase, port, url_of(port, 1, 2, 3))
            if phase == "log":
                os.killpg(process.pid, signal.SIGKILL)
            else:
                run(*back_up)
    with left_unchanged(root / "cluster"), cluster(3, root / "cluster"):  # a backup causes a checkpoint
        run(*back_up)
    for file in [*root.rglob("*.log"), *root.rglob("lock.mdb"), *root.glob("django/shared.*")]:  # logs name paths
        file.unlink(missing_ok=True)


@contextlib.contextmanager
def copy_of(directory: Path) -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as scratch:
        yield shutil.copytree(directory, Path(scratch) / "copy")


def transfer_options(port: int) -> tuple[str, ...]:
    return f"--at=127.0.0.1:{port + 1}", f"--etcd=http://127.0.0.1:{port + 31}"


def write_files(root: Path, port: int) -> None:
    """The snapshots of the killed nodes have format 2. Django's store has no ranges, so its snapshot has format 1."""
    (files := root / "files").mkdir()
    with copy_of(root) as copy:
        for directory in (copy / "django", *(copy / "cluster" / "data" / f"node-{node}" for node in (1, 2))):
            run("snapshot", "save", directory, files / f"{directory.name}.snapshot")
        with cluster(3, copy / "cluster"):
            try:
                run("export", files / "keys.jsonl", *transfer_options(port))
            except RuntimeError as cause:
                # The two long index entries of `write_older` are too long for a command once they have their prefix.
                if "incomplete: 2 not copied" not in str(cause):
                    raise


def check_lines(site: Site) -> Checks:
    """Check the other keys of the JSON lines, which have no services and no SQL databases."""
    db, p, carts = site.db, site.phase, site.db.keyspace("carts")
    yield "typed value", repr(db.get(f"{p}:parcel", Parcel)), repr(PARCEL)
    yield "moved keys", db.get_many([f"moved-{p}:{n}" for n in ("000", "007", "199")]), [b"changed", b"7", None]
    yield "leaderless", (carts.get(p), carts.get(f"{p}:count")), (TEXT.encode() * 20, b"5")
    yield "etcd", base64.b64decode(etcd(site, "kv/range", key=p)["kvs"][0]["value"]).decode(), TEXT


class Sources(Verifier):
    """Each method `verify_SOURCE` opens the data in one way."""

    def check_django(self, writer: str, url: str) -> None:
        self.count(f"{writer}, Django", run_django("verify", PHASES, url, self.root / f"{writer}-django"))

    @contextlib.contextmanager
    def new_node(self, *restore: object) -> Iterator[Any]:
        """Run one new node, after a command that restores its directory if one is given."""
        directory = Path(tempfile.mkdtemp(dir=self.root))
        write_configs(directory / "data", 1, KEYSPACES)
        if restore:
            run(*restore, "--config", directory / "data" / "node-1.toml")
        with cluster(1, directory), connect(url_of(self.port, 1)) as db:
            yield db

    def verify_embedded(self) -> None:
        with quorate.sync.open(self.root / "embedded", keyspaces=KEYSPACES) as db:
            self.check("embedded", db, EMBEDDED.values())
        self.check_django("embedded", django_url(self.root))

    def verify_cluster(self, *, is_finalized: bool = False) -> None:
        with cluster(3, self.root / "cluster"), connect(url := url_of(self.port, 1, 2, 3)) as db:
            self.check("cluster", db, [check_replicas])
            if is_finalized:
                run("rollout", "finalize", *login(self.port))
            self.check("cluster", db, CLUSTER.values())
            self.check_django("cluster", f"{url}/app")

    def verify_finalized(self) -> None:
        self.verify_cluster(is_finalized=True)

    def verify_backup(self) -> None:
        with self.new_node("backup", "restore", self.root / "backup", "--release-jobs") as db:
            self.check("restored", db, CLUSTER.values())
            self.check_django("cluster", f"{url_of(self.port, 1)}/app")
            exports = [self.root / f"{phase}.export" for phase in PHASES]
            run("backup", "import", "spare", *exports, "--at", f"127.0.0.1:{self.port + 1}")
            self.check("imported", db, [check_export])

    def verify_snapshots(self) -> None:
        restore = ("cluster", "snapshot", "restore")
        with self.new_node(*restore, *sorted(self.root.glob("files/node-*.snapshot"))) as db:
            self.check("restored", db, CLUSTER.values())
        with self.new_node(*restore, self.root / "files" / "django.snapshot"):
            self.check_django("embedded", f"{url_of(self.port, 1)}/app")

    def verify_lines(self) -> None:
        with self.new_node() as db:
            run("import", self.root / "files" / "keys.jsonl", *transfer_options(self.port))
            self.check("imported", db, [check_pages, check_streams, check_sketches, check_lines])


def main() -> int:
    sources = [name.removeprefix("verify_") for name in vars(Sources) if name.startswith("verify_")]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("action", choices=("write", "files", "verify"))
    parser.add_argument("directory", type=Path)
    parser.add_argument("source", nargs="?", choices=sources, default="embedded")
    arguments = parser.parse_args()
    root, port = arguments.directory.resolve(), free_hundred()
    os.environ["STORED_PORTS"] = str(port // 100)
    if arguments.action != "verify":
        (write if arguments.action == "write" else write_files)(root, port)
        return 0
    logging.disable(logging.WARNING)
    getattr(verifier := Sources(root, port), f"verify_{arguments.source}")()
    return verifier.report()


if __name__ == "__main__":
    sys.exit(main())

"""Store the kinds of data that are new in release f88801c7, or check that the installed Quorate still reads such data.

    python -m tests.releases.fourth.sources store DIR     # also needs PostgreSQL 15
    python -m tests.releases.fourth.sources verify DIR SOURCE     # changes DIR; prints each failure, and the counts last

Each kind is stored twice: before a clean stop ("checkpoint"), and before a kill ("log"). It is checked in an embedded
store, in a cluster of three nodes of which one was rebuilt, and in the restore of an encrypted repository. The checks
also write, because old data must mix with new. `store` puts the questions of the `ask_…` functions to PostgreSQL, and
keeps its answers in answers.json; so no wrong answer of this release becomes a promise.

Nothing expires before 2100, and there are no certificates. The key file was made for this data only.
"""

import argparse
import contextlib
import json
import logging
import multiprocessing
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import redis

import quorate.sql
import quorate.sync
from tests.releases.fourth.common import (
    KEYSPACES,
    QUOTAS,
    WAIT_S,
    Site,
    connect,
    error_of,
    run,
    shown,
)
from tests.releases.fourth.databases import (
    THEIR_TRIGGER,
    ask_raw,
    check_raw,
    fill_raw,
    write_raw,
)
from tests.releases.fourth.django_project import (
    django_database,
    run_django,
)
from tests.releases.fourth.mappers import (
    ask_alchemy,
    check_alchemy,
    check_others,
    fill_alchemy,
    write_alchemy,
    write_others,
)
from tests.releases.fourth.server import (
    check_quotas,
    check_replicas,
    check_repository,
    wait_for_archive,
    write_quotas,
    write_repository,
)
from tests.releases.fourth.services import (
    check_commands,
    check_jobs,
    check_long,
    check_workflows,
    write_commands,
    write_jobs,
    write_long,
    write_workflows,
)
from tests.releases.stored import (
    LONG,
    PASSWORD,
    PHASES,
    QUORATE,
    Verifier,
    checkpoints_of,
    deadline,
    free_hundred,
    toml,
)
from tests.releases.third.common import login

EMBEDDED = {
    write_long: check_long,
    write_raw: check_raw,
    write_others: check_others,
    write_alchemy: check_alchemy,
    write_commands: check_commands,
    write_workflows: check_workflows,
    write_jobs: check_jobs,
}


def write_configs(directory: Path, count: int, **more: object) -> None:
    """Write the files of the nodes. They hold no path, and take their ports from the environment."""
    directory.mkdir(parents=True, exist_ok=True)
    nodes, host = range(1, count + 1), "127.0.0.1:${env:STORED_PORTS}"
    for node in nodes:
        settings = {
            "node": node,
            "data": f"${{dir}}/node-{node}",
            "admin_password": PASSWORD,
            "listen": {name: f"{host}{tens}{node}" for tens, name in enumerate(("redis", "peer", "http"))},
            "redis": {other: f"{host}0{other}" for other in nodes},
            "peers": {other: f"{host}1{other}" for other in nodes},
            "timing": {"election_timeout_ms": 3000, "request_timeout_ms": 60_000},
            "keyspaces": KEYSPACES,
            "quotas": QUOTAS,
            **more,
        }
        (directory / f"node-{node}.toml").write_text("".join(f"{k} = {toml(v)}\n" for k, v in settings.items()))


@contextlib.contextmanager
def serving(data: Path, port: int) -> Iterator[list[int]]:
    """Run the nodes of a directory during a block, and yield their process ids."""
    nodes: list[Any] = []
    try:
        with (log := data / "nodes.log").open("a") as out:
            for config in sorted(data.glob("*.toml")):
                command = [*QUORATE, "serve", "--config", config]
                nodes.append(subprocess.Popen(command, stdout=out, stderr=out))
        with deadline(2 * WAIT_S):
            for node in range(len(nodes)):
                while error_of(redis.Redis("127.0.0.1", port + node + 1).delete, "is-it-up"):
                    if any(one.poll() is not None for one in nodes):
                        raise RuntimeError(f"a node has ended: {log.read_text()[-300:]}")
                    time.sleep(0.5)
        yield [one.pid for one in nodes]
    finally:
        for end in ("terminate", "wait"):
            for one in nodes:
                getattr(one, end)()


def open_embedded(root: Path) -> Any:
    return quorate.sync.open(root / "embedded", keyspaces=KEYSPACES)


def fill(root: Path, phase: str, port: int, group: list[int]) -> None:
    """Write one phase to the cluster with these processes, or else to the embedded store. "log" ends with a kill."""
    socket.gethostname = lambda: "worker"
    with connect(port) if group else open_embedded(root) as db, deadline(10 * WAIT_S):
        site = Site(db, phase, port, root, {})
        if group and phase == PHASES[0]:
            write_repository(site)
        for write_kind in EMBEDDED:
            if group and write_kind is write_raw:
                write_quotas(site)
                site.notes |= run_django(django_database(port, phase, "quorate.django"), "store", phase, root)
            write_kind(site)
        db.put(f"{phase}:end", 1)
        (root / f"{'cluster' if group else 'embedded'}-{phase}.json").write_text(json.dumps(site.notes))
        if phase == "log":
            if group:
                wait_for_archive(port)
            for pid in group:
                os.kill(pid, signal.SIGKILL)
            os._exit(0)


def fill_in_child(*args: object) -> None:
    child = multiprocessing.get_context("spawn").Process(target=fill, args=args)
    child.start()
    child.join()
    if child.exitcode:
        raise SystemExit("the data was not stored")


def store_answers(root: Path) -> None:
    import psycopg
    import sqlalchemy as sa

    from tests.contract.postgresql.server import new_database

    with new_database() as url, psycopg.connect(url, options="-c TimeZone=UTC") as sql:
        fill_raw(sql, THEIR_TRIGGER)
        answers = {"raw": [shown(answer) for _, answer in ask_raw(sql)]}
    with new_database() as url:
        fill_alchemy(engine := sa.create_engine(url.replace("://", "+psycopg://"), poolclass=sa.NullPool))
        answers["alchemy"] = [shown(answer) for _, answer in ask_alchemy(engine)]
    with new_database() as url:
        options = psycopg.conninfo.conninfo_to_dict(url)
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
        answers["django"] = run_django(database, "ask", "", root)
    (root / "answers.json").write_text(json.dumps(answers, indent=0))


def store_cluster(root: Path, port: int) -> None:
    run("backup", "key", root / "backup-key")
    write_configs(data := root / "cluster" / "data", 3)
    with serving(data, port):
        time.sleep(5)
    shutil.rmtree(data / "node-3")  # it rejoins, which leaves an admission
    files = {"repository": "${dir}/../../backup", "key": "${dir}/../../backup-key"}
    write_configs(data, 3, backups={**files, "keep": LONG, "log_every": "3s", "test_every": ""})
    for phase in PHASES:
        with checkpoints_of(phase), serving(data, port) as nodes:
            fill_in_child(root, phase, port, nodes)
            if phase == PHASES[0]:
                run("backup", "create", root / "backup", "--backup-key", root / "backup-key", *login(port))


def store(root: Path, port: int) -> int:
    root.mkdir(parents=True)
    store_answers(root)
    for phase in PHASES:
        with checkpoints_of(phase):
            fill_in_child(root, phase, port, [])
    store_cluster(root, port)
    for file in [*root.glob("cluster/data/*.log"), *root.rglob("lock.mdb")]:
        file.unlink()  # logs name paths
    assert not any(b"raw-log" in file.read_bytes() for file in root.rglob("data.mdb")), "only the logs have that phase"
    print(f"stored by quorate {quorate.__version__}")
    return 0


class Sources(Verifier):
    """The methods `embedded`, `cluster` and `restored` each open the data in one way."""

    def site(self, name: str, db: Any, phase: str) -> Site:
        notes = self.root / f"{'embedded' if name == 'embedded' else 'cluster'}-{phase}.json"
        return Site(db, phase, self.port, self.root, json.loads(notes.read_text()))

    def check(self, name: str, db: Any, *kinds: Any) -> None:
        for phase in PHASES:
            site = self.site(name, db, phase)
            for check_kind in kinds:
                self.count(f"{name}, {phase}, {check_kind.__name__}", check_kind(site))
            if name != "embedded":
                with self.attempt(f"{name}, {phase}, Django"):
                    passed, failed = run_django(django_database(self.port, phase), name, phase, self.root, site.notes)
                    self.passed, self.failed = self.passed + passed, self.failed + failed

    def embedded(self) -> None:
        with open_embedded(self.root) as db:
            self.check("embedded", db, *EMBEDDED.values())

    def restored(self) -> None:
        write_configs(data := self.root / "restored" / "data", 1)
        key = ("--backup-key", self.root / "backup-key")
        run("backup", "restore", self.root / "backup", *key, "--release-jobs", "--config", data / "node-1.toml")
        with serving(data, self.port), connect(self.port) as db:
            self.check("restored", db, *EMBEDDED.values(), check_quotas)
            self.count("repository", check_repository(self.site("restored", db, PHASES[0])))

    def cluster(self) -> None:
        with serving(self.root / "cluster" / "data", self.port), connect(self.port) as db:
            self.check("cluster", db, check_replicas, *EMBEDDED.values(), check_quotas)
            with deadline(WAIT_S):
                wait_for_archive(self.port)  # it continues the old repository


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("action", choices=("store", "verify"))
    parser.add_argument("directory", type=Path)
    parser.add_argument("source", nargs="?", choices=("embedded", "cluster", "restored"), default="embedded")
    arguments = parser.parse_args()
    root, port = arguments.directory.resolve(), free_hundred()
    os.environ["STORED_PORTS"] = str(port // 100)
    if arguments.action == "store":
        return store(root, port)
    logging.disable(logging.WARNING)
    verifier = Sources(root, port, timeout_s=2 * WAIT_S)
    getattr(verifier, arguments.source)()
    return verifier.report()


if __name__ == "__main__":
    sys.exit(main())

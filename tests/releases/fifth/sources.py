"""Store the kinds of data that are new in release 0.4.0, or check that the installed Quorate still reads such data.

    python -m tests.releases.fifth.sources store DIR     # the record of the repository's owner names that path
    python -m tests.releases.fifth.sources verify DIR SOURCE     # changes DIR; prints each failure, and the counts last

Each kind is stored twice: before a clean stop ("checkpoint"), and before a kill ("log"). The sources are:

    embedded   an embedded store: SQL format 3, parked commands, read-write locks and barriers
    cluster    three nodes with the same; and dumps of PostgreSQL with tickets and receipts of Django and SQLAlchemy. Their
               tasks, jobs, events and runs are open, so the installed version must migrate the tables and finish the work
    restored   the owner's history of a repository, and the history of a copy that has written to it too

The checks also write, because old data must mix with new. `store` puts the questions of `QUESTIONS` to PostgreSQL, and keeps
its answers in answers.json; so no wrong answer of this release becomes a promise. Nothing expires before 2100.
"""

import argparse
import contextlib
import json
import logging
import multiprocessing
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg

import quorate.sql
import quorate.sync
from tests.releases.fifth.common import LONG, WAIT_S, Site, admin, error_of, require
from tests.releases.fifth.databases import DEFINITIONS, QUESTIONS, answer, check_sql, statements, write_sql
from tests.releases.fifth.locks import check_locks, write_locks
from tests.releases.fifth.parked_commands import check_parked, park_endless, write_parked
from tests.releases.fifth.tickets import (
    FRAMEWORKS,
    SHOPS,
    check_tickets,
    postgresql,
    postgresql_tool,
    run_shop,
    write_new_tickets,
    write_tickets,
)
from tests.releases.stored import PASSWORD, PHASES, QUORATE, Verifier, free_hundred, toml

KINDS = {write_sql: check_sql, write_parked: check_parked, write_locks: check_locks}
# Only `store` runs this. A node would soon take a checkpoint, and leave little for the log to restore.
NO_CHECKPOINTS = "import quorate.server.checkpoints as c; c.Checkpoints._is_due = lambda *_: False"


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
            "timing": {"election_timeout_ms": 5000, "request_timeout_ms": 120_000},
            **more,
        }
        (directory / f"node-{node}.toml").write_text("".join(f"{k} = {toml(v)}\n" for k, v in settings.items()))


@contextlib.contextmanager
def serving(data: Path, port: int, phase: str = "") -> Iterator[list[int]]:
    """Run the nodes of a directory during a block, and yield their process ids."""
    nodes: list[Any] = []
    command = [sys.executable, "-c", f"{NO_CHECKPOINTS}; import quorate.cli; quorate.cli.main()"]
    command = command if phase == "log" else QUORATE

    def is_up() -> bool:
        if any(one.poll() is not None for one in nodes):
            raise RuntimeError(f"a node has ended: {log.read_text()[-300:]}")
        return not any(error_of(admin(port, node + 1).delete, "is-it-up") for node in range(len(nodes)))

    try:
        with (log := data / "nodes.log").open("a") as out:
            options = {"stdout": out, "stderr": out, "start_new_session": True}
            configs = sorted(data.glob("*.toml"))
            nodes.extend(subprocess.Popen([*command, "serve", "--config", config], **options) for config in configs)
        require(is_up)
        yield [one.pid for one in nodes]
    finally:
        for end in ("terminate", "wait"):
            for one in nodes:
                getattr(one, end)()


def run(*words: object) -> str:
    done = subprocess.run([*QUORATE, *map(str, words)], capture_output=True, text=True, timeout=600, check=False)
    if done.returncode:
        raise RuntimeError(f"quorate {words[0]} {words[1]}: {(done.stdout + done.stderr)[-300:]}")
    return done.stdout + done.stderr


def login(port: int) -> tuple[str, ...]:
    return "--at", f"127.0.0.1:{port + 1}", "--admin-password", PASSWORD


def connect(port: int) -> Any:
    return quorate.sync.connect(f"quorate://127.0.0.1:{port + 1}", timeout=WAIT_S)


def wait_for_archive(port: int) -> None:
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    command = [*QUORATE, "status", *login(port)[:2]]

    def is_archived() -> bool:
        time.sleep(5)
        return (
            subprocess.run(command, capture_output=True, text=True, check=False).stdout.partition("restorable up to ")[
                2
            ][:20]
            > now
        )

    require(is_archived)


def fill(root: Path, phase: str, port: int, group: list[int]) -> None:
    """Write one phase to the cluster with these processes, or else to the embedded store. The holders of locks die."""
    os.setsid()
    socket.gethostname = lambda: "worker"
    if phase == "log" and not group:
        exec(NO_CHECKPOINTS)
    db = connect(port) if group else quorate.sync.open(root / "embedded")
    site = Site(db, phase, port if group else 0, root)
    for write_kind in KINDS:
        write_kind(site)
    os._exit(0)


def fill_in_child(*args: object) -> None:
    child = multiprocessing.get_context("spawn").Process(target=fill, args=args)
    child.start()
    child.join()
    if child.exitcode:
        raise RuntimeError("the data was not stored")


def store_embedded(root: Path) -> None:
    fill_in_child(root, PHASES[0], 0, [])
    with quorate.sync.open(root / "embedded"):  # its end takes a checkpoint
        pass
    fill_in_child(root, PHASES[1], 0, [])


def store_phase(root: Path, phase: str, port: int, pool: ThreadPoolExecutor) -> list[Any]:
    """Return the futures of the tickets that the cluster never sees."""
    with serving(root / "cluster" / "data", port, phase) as nodes:
        site = Site(None, phase, port, root)
        shops = [pool.submit(run_shop, write_tickets, framework, phase, root, port) for framework in FRAMEWORKS]
        fill_in_child(root, phase, port, nodes)
        if phase == PHASES[0]:
            run("backup", "create", root / "backup", *login(port))
            run("backup", "copy", root / "backup", "--database", f"typed-{phase}", "--to", "copied", *login(port)[:2])
        for shop in shops:
            shop.result()
        shops = [pool.submit(run_shop, write_new_tickets, framework, phase, root, port) for framework in FRAMEWORKS]
        park_endless(site, "killed")
        admin(port).script_kill()
        if phase == "log":
            admin(port).set("history", "owner")
            wait_for_archive(port)
        park_endless(site, "cut-off")
        for pid in nodes if phase == "log" else ():
            os.kill(pid, signal.SIGKILL)
    print(f"stored the phase {phase}", flush=True)
    return shops


def store_fork(root: Path, port: int) -> None:
    """Start a copy of the cluster in another directory, so that it gets history 2."""
    copy = Path(shutil.copytree(root / "cluster", root / "copy"))
    with serving(copy / "data", port):
        admin(port).set("history", "fork")
        require(lambda: any(root.glob("backup/histories/2/backups/*")))
        wait_for_archive(port)
    shutil.rmtree(copy)


def store_cluster(root: Path, port: int) -> None:
    (root / "postgresql").mkdir()
    backups = {"repository": "${dir}/../../backup", "keep": LONG, "log_every": "5s", "test_every": ""}
    write_configs(root / "cluster" / "data", 3, backups=backups)
    with postgresql(port) as url:
        with psycopg.connect(f"{url}/postgres", autocommit=True) as sql:
            for statement in statements(DEFINITIONS):
                sql.execute(statement)
        with psycopg.connect(f"{url}/postgres", autocommit=True) as sql:
            (root / "answers.json").write_text(
                json.dumps([answer(sql, one) for one in statements(QUESTIONS)], indent=0)
            )
        with ThreadPoolExecutor(8) as pool:
            for shop in [shop for phase in PHASES for shop in store_phase(root, phase, port, pool)]:
                shop.result()
        for name in map("_".join, SHOPS):
            dump = postgresql_tool("pg_dump", "--no-owner", f"{url}/{name}")
            (root / "postgresql" / f"{name}.sql").write_text(re.sub(r"(?m)^\\(un)?restrict .*\n", "", dump))
    store_fork(root, port)


def store(root: Path, port: int) -> int:
    root.mkdir(parents=True)
    store_embedded(root)
    store_cluster(root, port)
    for file in [*root.glob("cluster/data/*.log"), *root.rglob("lock.mdb")]:
        file.unlink()  # logs name paths
    for word in (b"typed-log", b"django_log", b"parked-log"):
        assert not any(word in file.read_bytes() for file in root.rglob("data.mdb")), "only the logs have that phase"
    print(f"stored by quorate {quorate.__version__}")
    return 0


class Sources(Verifier):
    def check(self, name: str, db: Any) -> None:
        port = 0 if name == "embedded" else self.port
        for phase in PHASES:
            for check_kind in KINDS.values():
                if check_kind is check_locks and name == "owner":  # a restore releases all locks
                    continue
                self.count(f"{name}, {phase}, {check_kind.__name__}", check_kind(Site(db, phase, port, self.root)))
        if port:
            self.count(f"{name}, copied database", check_sql(Site(db, "", port, self.root), "copied"))

    def embedded(self) -> None:
        with quorate.sync.open(self.root / "embedded") as db:
            self.check("embedded", db)

    def cluster(self) -> None:
        with postgresql(self.port) as url, serving(self.root / "cluster" / "data", self.port), connect(self.port) as db:
            for name in map("_".join, SHOPS):
                postgresql_tool(
                    "psql", "-v", "ON_ERROR_STOP=1", "-f", self.root / "postgresql" / f"{name}.sql", f"{url}/{name}"
                )
            with ThreadPoolExecutor(len(SHOPS)) as pool:
                shops = [pool.submit(run_shop, check_tickets, *shop, self.root, self.port) for shop in SHOPS]
                self.check("cluster", db)
            for shop in shops:
                with self.attempt("tickets"):
                    passed, failed = shop.result()
                    self.passed, self.failed = self.passed + passed, self.failed + failed
            for node in (1, 2, 3):
                local = admin(self.port, node).execute_command(
                    "QUORATE.READ", "local", "LLEN", "parked-checkpoint:sums"
                )
                self.count("cluster", iter([(f"the copy of node {node}", local, 1)]))

    def restored(self) -> None:
        repository = self.root / "backup"
        histories = re.findall(r"history (\d) \((\w+)", run("backup", "owner", repository))
        self.count("repository", iter([("histories", sorted(set(histories)), [("1", "owner"), ("2", "fork")])]))
        for name, source in {"owner": repository, "fork": repository / "histories" / "2"}.items():
            write_configs(data := self.root / name / "data", 1)
            run("backup", "restore", source, "--release-jobs", "--config", data / "node-1.toml")
            with serving(data, self.port), connect(self.port) as db:
                self.count(name, iter([("its last write", db.get("history"), name.encode())]))
                if name == "owner":
                    self.check(name, db)
                else:
                    self.count(name, check_sql(Site(db, PHASES[1], self.port, self.root)))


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

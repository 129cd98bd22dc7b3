"""A cluster of processes with a Django application, and the comparison of its acknowledged rows with a restore."""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import quorate.sync
from quorate import sql
from tests.contract.test_backup_buckets import SECRET
from tests.contract.test_own_backups import run
from tests.releases.trees import ROOT, environment_of, run_python

HERE = Path(__file__).parent
KEYSPACES = """
[keyspaces.wide]
placement = { by = "range" }
prefix = "wide:"
[keyspaces.carts]
replication = { by = "leaderless" }
prefix = "cart:"
"""
KEYS = ("cold", "wide:cold", "cart:cold")
STRANGER = "staging"
"""The name of a key and of an order that only copies of the cluster write."""


def is_healthy(status):
    has_peers = all(peer["reachable"] for peer in status["peers"])
    return has_peers and status["leader"] and not (status["ailments"] or status["repairs"] or status["write_refusal"])


def lines_of(log, kind):
    lines = (line.split(" ", 2) for line in log.read_text().split("\n")[:-1] if line.startswith(kind))
    return [(float(at), text) for _kind, at, text in lines]


@contextlib.contextmanager
def database_of(cluster, name="shop"):
    with (
        quorate.sync.connect(cluster.url, timeout=60) as db,
        contextlib.closing(sql.open(db, name, dialect="postgresql", isolation_level=None, timeout=60)) as database,
    ):
        yield database


class Bucket:
    """A bucket of MinIO with Object Lock, and the rights of the nodes in it."""

    def __init__(self, mc, directory):
        self._mc = mc
        self._policy = directory / "policy"
        mc("mb --with-lock own/acme")
        mc("retention set --default compliance 1d own/acme")
        mc(f"admin user add own node {SECRET}")
        self.deny("s3:GetObject", ["nothing"])
        mc("admin policy attach own backups --user node")

    def deny(self, action, names):
        """Grant the documented rights, except one action on some objects."""
        page = (ROOT / "docs/operations/backup-storage.md").read_text()
        policy = json.loads(page.split("```json")[1].split("```")[0])
        resources = [f"arn:aws:s3:::acme/quorate/{name}" for name in names]
        policy["Statement"].append({"Effect": "Deny", "Action": [action], "Resource": resources})
        self._policy.write_text(json.dumps(policy))
        self._mc(f"admin policy create own backups {self._policy}")


class Drill:
    """Three nodes, which run the source tree behind the link `installed`."""

    def __init__(self, make_cluster):
        self.make_cluster = make_cluster
        self.cluster = make_cluster(3)
        self.key = self.cluster.directory / "key"
        self.tables = {"storage": {"reserve_bytes": 65536}}
        self.bucket = None
        # The source tree of the application, and its database.
        self.tree = ROOT
        self.database = "shop"
        # The output of the application's processes, by database.
        self._logs = {}
        self._load = contextlib.ExitStack()
        self._restores = itertools.count()

    # -- nodes --------

    @property
    def nodes(self):
        return list(self.cluster.nodes.values())

    @property
    def repository(self):
        return self.tables["backups"]["repository"]

    def configure(self, table, **settings):
        """Change the files of all nodes."""
        self.tables.setdefault(table, {}).update(settings)
        lines = [KEYSPACES]
        for name, values in self.tables.items():
            lines += [f"[{name}]", *(f"{key} = {json.dumps(value)}" for key, value in values.items())]
        self.cluster.extra = "\n".join(lines)
        for node in self.nodes:
            self.cluster.write_config(node, join=node.number > 3)

    def reload(self, table, **settings):
        self.configure(table, **settings)
        self.operate("cluster reload")

    def install(self, tree):
        link = self.cluster.directory / "installed"
        link.unlink(missing_ok=True)
        link.symlink_to(tree)

    def start(self, node):
        node.prefix = ["env", f"PYTHONPATH={self.cluster.directory}/installed/src:{HERE}", f"DRILL_DISK={node.data}"]
        node.start()

    def found(self, tree):
        self.install(tree)
        self.configure("storage")
        for node in self.nodes:
            self.start(node)
        self.wait(lambda status: status["leader"] and status["format"] >= 3, "cluster")
        with quorate.sync.connect(self.cluster.url, timeout=60) as db:
            for key in KEYS:
                db.execute("SET", key, "rarely read")

    def add_backups(self, repository):
        self.operate("backup key key")
        self.reload("backups", repository=str(repository), key=str(self.key), log_every="2s", test_every="")
        self.wait(lambda status: status["restorable_ms"], "backup")

    def operate(self, line):
        """Run a command, as a person would."""
        return run(self.cluster, line)

    def until(self, is_so, what):
        return self.cluster.wait(lambda: time.sleep(0.5) or is_so(), what, 150)

    def wait(self, is_so, what):
        """Wait until a condition holds for the status of every node."""
        self.until(lambda: all((one := node.status()) and is_so(one) for node in self.nodes), what)

    # -- the application --------

    def shop(self, *args, database=None, **options):
        url = f"{self.cluster.url}/{database or self.database}"
        return run_python(self.tree, HERE / "shop.py", url, *args, timeout=120, **options)

    def start_load(self):
        if self.database not in self._logs:
            self.shop("create")
            self._logs[self.database] = [self.cluster.directory / f"{self.database}-{at}.log" for at in range(3)]
        command = [sys.executable, HERE / "shop.py", f"{self.cluster.url}/{self.database}"]
        env = os.environ | environment_of(self.tree)
        for log in self._logs[self.database]:
            with log.open("a") as output:
                self._load.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, env=env))
        self.wait_for_orders()

    def stop_load(self):
        self._load.close()

    def wait_for_orders(self):
        since = time.time()
        logs = self._logs[self.database]
        self.until(lambda: all(any(at > since for at, _ in lines_of(log, "ordered")) for log in logs), "orders")

    def acknowledged(self):
        """Return the name and id of each acknowledged order, by database."""
        return {
            name: {tuple(text.split()) for log in logs for _, text in lines_of(log, "ordered")}
            for name, logs in self._logs.items()
        }

    def summary(self, since):
        """The outage is the longest time in which one process of the application completed no request."""
        logs = self._logs[self.database]
        pairs = (pair for log in logs for pair in itertools.pairwise(at for at, _ in lines_of(log, "ordered")))
        gaps = [later - earlier for earlier, later in pairs if later > since]
        failed_count = sum(at > since for log in logs for at, _ in lines_of(log, "failed"))
        return f"longest outage {max(gaps):4.1f} s, {len(gaps):5} requests, {failed_count} failed"

    # -- restores --------

    def wait_for_archive(self):
        """Wait until the status says that the present can be restored. A date in the future does not count."""
        now_ms = time.time() * 1_000
        self.wait(lambda status: now_ms < status["restorable_ms"] <= time.time() * 1_000, "archived log")

    def restore_into(self, cluster, source):
        """Fill the data directories of a stopped cluster. The source is a repository, and options."""
        out = self.cluster.directory / f"out-{next(self._restores)}"
        configs = " ".join(f"--config {node.path}" for node in cluster.nodes.values())
        self.operate(f"backup restore {source} {configs} --dir {out} --release-jobs")
        for node in cluster.nodes.values():
            (out / node.data.name).rename(node.data)

    @contextlib.contextmanager
    def restored(self, source):
        """Yield a cluster of one node."""
        keyspaces = KEYSPACES.replace('"leaderless"', '"leaderless", replicas = 1')
        cluster = self.make_cluster(1, name=f"restored-{next(self._restores)}", cluster="restored", extra=keyspaces)
        self.restore_into(cluster, source)
        cluster.start()
        yield cluster
        cluster.nodes[1].end(signal.SIGKILL)

    def cause_and_check(self, accident):
        """Cause an accident, compare the cluster and a plain restore with what was acknowledged, and return a report."""
        since = time.time()
        accident(self, self.cluster.wait_for_leader())
        self.wait(is_healthy, f"health after the {accident.__name__}")
        self.wait_for_orders()
        summary = self.summary(since)
        acknowledged = self.acknowledged()
        self.wait_for_archive()
        compare(self.cluster, acknowledged)
        with self.restored(self.repository) as restored:
            compare(restored, acknowledged)
        return f"\n{accident.__name__:20} {summary}; {sum(map(len, acknowledged.values()))} orders restored"


def compare(cluster, acknowledged):
    """Assert that a cluster has every acknowledged row and key, only whole transactions, and nothing of a copy."""
    with quorate.sync.connect(cluster.url, timeout=60) as db:
        assert [db.execute("GET", key) for key in KEYS] == [b"rarely read"] * 3
        assert db.get(STRANGER) is None
        for name, orders in acknowledged.items():
            with contextlib.closing(sql.open(db, name, isolation_level=None)) as database:
                database.execute("BEGIN")
                rows = set(database.execute("SELECT name, CAST(id AS text) FROM shop_order"))
                assert not orders - rows, "acknowledged orders are lost"
                assert STRANGER not in dict(rows)
                assert database.execute("SELECT sold FROM shop_product").fetchall() == [(len(rows),)]
                reviews = database.execute("SELECT id, text FROM shop_review ORDER BY id").fetchall()
                assert reviews == [(number + 1, f"review {number}") for number in range(100)]
            assert db.execute("EXISTS", *(f"django:{{{name}:}}::1:{order}" for order, _id in orders)) == len(orders)

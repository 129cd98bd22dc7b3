"""The image and the Compose files, as docs/operations/containers.md uses them.

It needs root, the packages of `test_deploy.py`, and podman, runc, netavark, aardvark-dns, iptables and docker-compose.
"""

import contextlib
import re
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import psycopg
import pytest
import redis

from quorate import __version__
from tests.acceptance.deploy.engines import IMAGE, Engine, build_images
from tests.acceptance.deploy.machines import ROOT, image_in
from tests.acceptance.deploy.shell import Operator, bucket
from tests.acceptance.deploy.shop import Shop
from tests.contract.supervisor.names import own_names
from tests.contract.supervisor.network import Host, host_of, ip, own_network
from tests.releases.trees import PREVIOUS, PREVIOUS_VERSION
from tests.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.real]

NODES = (1, 2, 3)
NAME = "db.test"
EARLIER_IMAGE = f"""FROM {IMAGE}
COPY . /earlier
ENV PYTHONPATH=/earlier/src CACHE_DIRECTORY=
ENTRYPOINT ["quorate"]
CMD ["serve", "--log-json"]
"""


@pytest.fixture(scope="module")
def images():
    with tempfile.TemporaryDirectory(prefix="quorate-images-") as directory:
        yield build_images(image_in(Path(directory)))


def new_place(stack):
    """Enter a network and mounts of its own, and return a folder that is deleted after them."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-containers-")))
    directory.chmod(0o755)  # PostgreSQL runs as another user
    stack.enter_context(own_network())
    return directory, stack.enter_context(own_names())


def check_confinement(engine, container):
    assert engine.inside(container, "id -u; cat /proc/1/comm; grep CapEff /proc/self/status").split() == [
        *("10001", "tini", "CapEff:", "0" * 16)
    ]
    assert re.match(r"\S+ / \S+ ro,", engine.inside(container, "grep ' / ' /proc/mounts"))


def test_one_service_replaces_postgres_and_redis_for_the_shop(images):
    file, container = ROOT / "examples/django_shop/compose.yaml", "django_shop-db-1"
    variables = dict(re.findall(r"export (\w+)=(\S+)", file.read_text()))
    with contextlib.ExitStack() as stack:
        stack.callback((engine := Engine(new_place(stack)[0], images=images)).close)
        engine.compose(file, "up", "--detach")
        engine.wait_for_health(container)
        check_confinement(engine, container)

        (shop := Shop(stack, variables)).order("tea")
        shop.check()
        with redis.Redis.from_url("redis://:development@127.0.0.1:6379") as client:
            assert client.set("key", "value")
        with pytest.raises(redis.AuthenticationError), redis.Redis("127.0.0.1") as client:
            client.get("key")
        with pytest.raises(psycopg.OperationalError, match="password"):
            psycopg.connect("postgresql://app:wrong@127.0.0.1/app")
        neighbour = ["run", "--rm", "--network=django_shop_default", "--entrypoint=psql", IMAGE]
        engine.podman(*neighbour, "postgresql://app:development@db/app", "-c", "CREATE DATABASE test_app")
        engine.inside(container, "quorate postgresql shell app -c 'CREATE EXTENSION pg_trgm'")

        engine.compose(file, "down")
        engine.compose(file, "up", "--detach")
        shop.order("coffee")
        shop.check()


def test_three_nodes_on_one_machine_still_run_without_postgresql(images):
    file = ROOT / "deploy/compose.yaml"
    with contextlib.ExitStack() as stack:
        stack.callback((engine := Engine(new_place(stack)[0], images=images)).close)
        engine.compose(file, "up", "--detach")
        for node in NODES:
            engine.wait_for_health(f"quorate-node-{node}-1")

        printed = engine.inside(
            "quorate-node-1-1", ". /etc/quorate/env; quorate status; quorate cluster health --check in-sync"
        )

        assert (printed.count("follower"), "PostgreSQL" in printed) == (2, False)


def test_the_volumes_of_the_last_release_keep_their_data(images):
    """Its own base image is out of reach, so its source runs in ours, as the same user and with the same paths."""
    with contextlib.ExitStack() as stack:
        directory = new_place(stack)[0]
        stack.callback((engine := Engine(directory, images=images)).close)
        (earlier := directory / "earlier").mkdir(mode=0o755)
        archive = subprocess.check_output(["git", "archive", PREVIOUS, "src", "monitoring", "deploy"], cwd=ROOT)
        subprocess.run(["tar", "-x", "-C", earlier], input=archive, check=True)
        (earlier / "Dockerfile").write_text(EARLIER_IMAGE)
        tag = IMAGE.replace(__version__, PREVIOUS_VERSION)
        engine.podman("build", "--format=docker", "--pull=never", "--network=host", "--tag", tag, earlier)

        def start(tree, version):
            engine.compose(tree / "deploy/compose.yaml", "up", "--detach")
            for node in NODES:
                engine.wait_for_health(f"quorate-node-{node}-1")
            assert version in engine.inside("quorate-node-1-1", "quorate --version")
            password = engine.inside("quorate-node-1-1", "cat /etc/quorate/password").strip()
            return redis.Redis("127.0.0.1", 6380, password=password, ssl=True, ssl_cert_reqs="none")

        with start(earlier, PREVIOUS_VERSION) as client:
            assert client.set("key", "value")
        engine.compose(earlier / "deploy/compose.yaml", "down")
        with start(ROOT, __version__) as client:
            assert client.get("key") == b"value"


class Writer(threading.Thread):
    """Commits one row after the other, each on a new connection."""

    def __init__(self, url):
        super().__init__(daemon=True)
        self.url, self.committed, self.errors, self.is_wanted = url, [], [], True
        self.start()

    def run(self):
        while self.is_wanted:
            try:
                with psycopg.connect(self.url, autocommit=True) as sql:
                    self.committed.append(sql.execute("INSERT INTO orders DEFAULT VALUES RETURNING id").fetchone()[0])
            except psycopg.Error as cause:
                self.errors.append(str(cause))
            time.sleep(0.1)

    def wait_for_commits(self):
        count = len(self.committed)
        wait_until(lambda: len(self.committed) > count + 3, "commits", timeout_s=180)


class Cluster:
    """Three hosts, each with an engine and the files of its node."""

    def __init__(self, stack, images):
        self.directory, self.names = new_place(stack)
        stack.enter_context(bucket(self.directory))
        self.operator, self.hosts, self.engines, self.url = Operator(self.directory), {}, {}, ""
        self.names.records[NAME] = list(NODES)
        for node in NODES:
            self.hosts[node] = host = stack.enter_context(contextlib.closing(Host(node)))
            self.engines[node] = Engine(self.directory / f"engine-{node}", prefix=host.prefix, images=images)
            stack.callback(self.engines[node].close)

    def install(self, node):
        names = f"cluster/node-{node}.* cluster/ca.pem cluster/backup-key cluster/postgresql.* cluster/s3-env"
        self.operator.run(f"install -D -g 10001 -m 640 -t host-{node} {names}")

    def file(self, node):
        return self.directory / f"host-{node}/node-{node}.compose.yaml"

    def compose(self, node, *words, **options):
        return self.engines[node].compose(self.file(node), *words, **options)

    def up(self, *nodes):
        for node in nodes:
            self.compose(node, "up", "--detach")
        for node in nodes:
            self.engines[node].wait_for_health(container_of(node))

    def quorate(self, words, status=0):
        return self.operator.run(f". cluster/env; quorate {words}", status)

    def primary(self):
        return int(
            wait_until(lambda: re.search(r"primary is on node (\d)", self.quorate("postgresql status", None)))[1]
        )

    def rows(self, query):
        with psycopg.connect(self.url, autocommit=True) as sql:
            return [row[0] for row in sql.execute(query)]

    @contextlib.contextmanager
    def under_load(self):
        """Commits go on after the block, and none is lost."""
        writer = Writer(self.url)
        try:
            writer.wait_for_commits()
            yield writer
            writer.wait_for_commits()
        finally:
            writer.is_wanted = False
        writer.join()
        print(f"{len(writer.committed)} commits, and these errors:", *writer.errors, sep="\n")
        assert set(writer.committed) <= set(self.rows("SELECT id FROM orders"))


def container_of(node):
    return f"quorate-{node}-node-1"


@pytest.fixture(scope="module")
def cluster(images):
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack, images)
        options = f"--run-postgresql --dns-name {NAME} --backups s3://acme/quorate --copy-s3-keys"
        cluster.operator.run(f"quorate init cluster --hosts db1,db2,db3 {options}")
        for node in NODES:
            cluster.install(node)
        cluster.up(*NODES)
        cluster.primary()
        cluster.up(*NODES)
        cluster.url = re.search(r"(?m)^postgresql://\S+", cluster.quorate("postgresql create shop"))[0]
        with psycopg.connect(cluster.url, autocommit=True) as sql:
            sql.execute("CREATE TABLE orders (id serial)")
        yield cluster


def test_a_node_is_confined_and_has_shared_memory(cluster):
    check_confinement(cluster.engines[1], container_of(1))
    assert cluster.engines[1].inside(container_of(1), "df --output=size -BG /dev/shm").split()[-1] == "4G"


def test_the_orphans_of_a_killed_server_are_reaped(cluster):
    engine, container = cluster.engines[node := cluster.primary()], container_of(node)
    with cluster.under_load():
        engine.inside(container, "kill -9 $(head -1 postgresql/data/postmaster.pid)")
    engine.wait_for_health(container)
    wait_until(lambda: not engine.inside(container, "grep -ls '^State:.Z' /proc/*/status || true"), "no zombie")


def test_the_container_of_the_primary_is_killed(cluster):
    node = cluster.primary()
    with cluster.under_load():
        cluster.compose(node, "kill")
    assert cluster.primary() != node
    cluster.up(node)


def test_the_image_is_updated_in_turn_under_load(cluster):
    streams = "postgresql shell -At -c \"SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'\""
    cluster.up(*NODES)
    with cluster.under_load() as writer:
        for node in NODES:
            text = cluster.file(node).read_text()
            cluster.file(node).write_text(text.replace(f"quorate:{__version__}", f"quorate:{__version__}-next"))
            cluster.up(node)
            wait_until(lambda: cluster.quorate(streams, None).strip() == "2", "both standbys")
            writer.wait_for_commits()
    cluster.quorate("postgresql shell shop -c 'CREATE EXTENSION ip4r'")


def test_all_containers_are_replaced_and_get_new_addresses(cluster):
    with cluster.under_load():
        for node in NODES:
            cluster.compose(node, "down")
        for node, host in cluster.hosts.items():
            ip("addr flush dev eth0", f"addr add {host_of(node + 10)}/24 dev eth0", prefix=host.prefix)
            cluster.names.records[f"db{node}"] = [node + 10]
        cluster.names.records[NAME] = [node + 10 for node in NODES]
        cluster.up(*NODES)


def test_a_restore_fills_new_volumes(cluster):
    saved = cluster.rows("SELECT id FROM orders")
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 1))

    def is_archived():
        span = re.search(r"PostgreSQL: restorable from \S+ to (\S{19})", cluster.quorate("status", None))
        return span and span[1] > now

    with cluster.under_load():
        wait_until(is_archived, "the archive", timeout_s=240, interval_s=2)
    for node in NODES:
        cluster.compose(node, "down", "--volumes", "--timeout=0")

    cluster.operator.run("quorate init cluster --for-restore 1,2,3")
    cluster.quorate("backup restore --config=cluster/node-{1,2,3}.toml --dir out --stop-old-nodes")
    for node in NODES:
        cluster.operator.run(
            f"install -g 10001 -m 640 cluster/node-{node}.toml host-{node}; tar -cf out.tar -C out/node-{node} ."
        )
        with (cluster.directory / "out.tar").open("rb") as archive:
            cluster.compose(node, "run", "--rm", "-T", "--entrypoint=tar", "node", "-x", stdin=archive)
    cluster.up(*NODES)

    with cluster.under_load():
        assert set(saved) <= set(cluster.rows("SELECT id FROM orders"))

"""The processes of the demo: three nodes as `quorate up` configures them, gunicorn, and the workers."""

import asyncio
import fcntl
import json
import os
import random
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import msgspec

from quorate.base.common.backend import PostgresqlInfo
from quorate.base.env import parse_address
from quorate.kernel import NodeId, errors
from quorate.lab.demo.postgres import ShopPostgres, reachable, shop_postgres
from quorate.lab.demo.rows import Rows
from quorate.lab.demo.web import request
from quorate.lab.processes import Children, Links, free_address, supervised
from quorate.lab.systems import Leadership
from quorate.lab.systems.postgresql_proxies import open_proxies, postgresql_table, primary_of, require_programs
from quorate.lab.systems.process_system import newest_leader
from quorate.node.process.config_file import load_config
from quorate.node.process.local_configs import write_local_configs
from quorate.postgresql.programs import Programs
from quorate.postgresql.server import remove_shared_memory

NODES: Final = (NodeId(1), NodeId(2), NodeId(3))
NAMES: Final = {NodeId(1): "node-1", NodeId(2): "node-2", NodeId(3): "node-3", NodeId(4): "web", NodeId(5): "workers"}
_SHOP: Final = "quorate.lab.demo.shop"
_LOCK_FILE: Final = ".quorate-demo"
_POSTGRES_DATA: Final = "postgresql"
_PASSWORD_FILE: Final = "postgresql-password"


class Deployment:
    """Starts and asks the processes."""

    def __init__(
        self, *, cluster: Path, logs: Path, holds: Path, rows: Rows, postgres: ShopPostgres | None, has_bug: bool
    ) -> None:
        self.rows, self.postgres = rows, postgres
        self.cluster, self.logs, self.holds = cluster, logs, holds
        self.logs.mkdir(exist_ok=True)
        if not (cluster / "node-1.toml").exists():
            _write_configs(cluster, rows)
        self._configs = {node: load_config(cluster / f"node-{node}.toml") for node in NODES}
        self.listen = {node: config.listen for node, config in self._configs.items()}
        # Only the connections of the nodes' PostgreSQL pass these. Drills cut those of the nodes themselves.
        self.links = Links(NODES, rng=random.Random(0))
        self.token = (self.cluster / "http-password").read_text(encoding="utf-8").strip()
        self.shop = str(free_address())
        self.children = Children(with_families=True)
        self._environment = {
            # Workers would use the login of another cluster, as after `. cluster/env`.
            **{name: "" for name in os.environ if name.startswith("QUORATE_")},
            "DJANGO_SETTINGS_MODULE": f"{_SHOP}.settings",
            "SHOP_DATABASE": f"quorate://{','.join(one.redis for one in self.listen.values())}/shop",
            "SHOP_HAS_BUG": "1" if has_bug else "",
            "SHOP_HOLDS": str(holds),
            "SHOP_POSTGRESQL": json.dumps(self._postgresql_settings()),
        }

    def _postgresql_settings(self) -> dict[str, Any]:
        """Return how Django reaches PostgreSQL, as `quorate postgresql create` prints it; nothing without one."""
        if self.postgres is not None:
            return {"HOST": str(self.postgres.host), "NAME": "shop", "USER": "shop"}
        if self.rows is Rows.EMBEDDED:
            return {}
        ports = [parse_address(config.postgresql.listen, "postgresql.listen") for config in self._configs.values()]
        return {
            "HOST": ",".join(address.host for address in ports),
            "PORT": ",".join(str(address.port) for address in ports),
            "NAME": "app",
            "USER": "app",
            "PASSWORD": (self.cluster / _PASSWORD_FILE).read_text(encoding="utf-8"),
            "OPTIONS": {"connect_timeout": 5},
            "CONN_HEALTH_CHECKS": True,
        }

    async def start(self) -> None:
        """Start everything, and wait until the shop shows its page."""
        if self.rows is Rows.CLUSTER_POSTGRESQL:
            await open_proxies(self.links, self._configs, self.children)
        for node in NODES:
            self.start_node(node)
        if self.postgres is not None:
            await self.start_postgres(self.postgres)
        await self.wait_until_healthy()
        web = f"gunicorn {_SHOP}.wsgi --bind {self.shop} --workers 2 --threads 8 --preload --no-control-socket"
        for number, command in ((4, web), (5, "django quorate_worker --processes 2")):
            self._start(NodeId(number), supervised([sys.executable, "-m", *command.split()]))
        while (await request(self.shop, "/")).status != 200:
            await self.pause()

    def start_node(self, node: NodeId) -> None:
        """Start one node."""
        self._start(node, [sys.executable, "-m", "quorate", "serve", "--config", f"node-{node}.toml"])

    async def switch_over(self) -> None:
        """Move the primary with the operator's command. Raise Unreachable if that fails."""
        login = ("--at", self.listen[NODES[0]].redis, "--admin-password", f"@{self.cluster / 'admin-password'}")
        command = [sys.executable, "-m", "quorate", "postgresql", "switchover", *login]
        variables = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        done = await asyncio.to_thread(subprocess.run, command, env=variables, capture_output=True, text=True)
        if done.returncode:
            raise errors.Unreachable(f"the switchover has failed: {done.stderr.strip()}")

    def kill_node(self, node: NodeId) -> None:
        """Kill a node and all its processes at once, as if its machine had died."""
        self.children.send(node, signal.SIGKILL)
        remove_shared_memory(self.cluster / f"node-{node}" / "postgresql" / "data")

    def close(self) -> None:
        """Kill all processes."""
        for node in NODES:
            self.kill_node(node)
        self.children.close()

    async def start_postgres(self, postgres: ShopPostgres) -> None:
        """Start PostgreSQL, and wait for the end of its recovery."""
        postgres.start()
        while not postgres.is_ready():
            await self.pause()

    def _start(self, number: NodeId, command: list[str]) -> None:
        log = self.logs / f"{NAMES[number]}.log"
        self.children.start(number, command, log=log, directory=self.cluster, environment=self._environment)

    async def pause(self) -> None:
        """Wait between two polls. Raise Unreachable if a process has ended by itself."""
        if trouble := self.children.trouble():
            _word, number, cause = trouble.split(" ", 2)
            raise errors.Unreachable(f"{NAMES[NodeId(int(number))]} {cause}; see {self.logs}")
        await asyncio.sleep(0.2)

    async def statuses(self) -> dict[NodeId, Any]:
        """Return the status of each node that answers."""
        asked = (request(one.http, "/status", token=self.token, timeout_s=5) for one in self.listen.values())
        answers = zip(NODES, await asyncio.gather(*asked), strict=True)
        return {node: json.loads(answer.body)["node"] for node, answer in answers if answer.status == 200}

    async def leadership(self) -> Leadership:
        """Return the newest leader."""
        found = await self.statuses()
        leaders = [node for node, status in found.items() if status["role"] == "leader"]
        return newest_leader({node: status["term"] for node, status in found.items()}, leaders)

    async def primary(self) -> Leadership:
        """Return the primary of the PostgreSQL that the nodes run."""
        found = {node: status["postgresql"] for node, status in (await self.statuses()).items()}
        return primary_of(msgspec.convert(found, dict[NodeId, PostgresqlInfo], str_keys=True))

    async def wait_for_copies(self) -> NodeId:
        """Wait until both standbys stream from the primary, and count for its commits; return the primary."""
        while (primary := await self.primary()).node is None or len(primary.answered) < len(NODES):
            await self.pause()
        return primary.node

    async def wait_until_healthy(self) -> NodeId:
        """Wait until all nodes vote, need no repair, and follow one leader; return that leader."""
        if self.rows is Rows.CLUSTER_POSTGRESQL:
            await self.wait_for_copies()
        while True:
            found = (await self.statuses()).values()
            leaders = [one["leader"] for one in found if one["role"] in {"leader", "follower"} and not one["repairs"]]
            if leaders and leaders[0] and leaders == leaders[:1] * len(NODES):
                return NodeId(leaders[0])
            await self.pause()


def _write_configs(cluster: Path, rows: Rows) -> None:
    paths, password = write_local_configs(len(NODES), cluster, 1), secrets.token_hex(16)
    if rows is Rows.CLUSTER_POSTGRESQL:
        (cluster / _PASSWORD_FILE).touch(mode=0o600)
        (cluster / _PASSWORD_FILE).write_text(password, encoding="utf-8")
    for path, text in _with_free_ports(paths):
        table = postgresql_table(password) if rows is Rows.CLUSTER_POSTGRESQL else ""
        path.write_text(text + table, encoding="utf-8")


def _with_free_ports(paths: list[Path]) -> Iterator[tuple[Path, str]]:
    """Replace the client ports 1, 2 and 3 in configurations, so that the demo can run beside `quorate up`."""
    addresses = {node: free_address() for node in NODES}
    for path in paths:
        text = path.read_text(encoding="utf-8")
        for node, address in addresses.items():
            text = text.replace(f'"127.0.0.1:{node}"', f'"{address}"')
        yield path, text


def _stored_rows(directory: Path, wanted: Rows) -> Rows:
    """Return where the last demo has left its rows. Raise UsageError if an option names another place."""
    stored = Rows.EMBEDDED
    if (directory / _POSTGRES_DATA).exists():
        stored = Rows.PRIVATE_POSTGRESQL
    elif (directory / "cluster" / _PASSWORD_FILE).exists():
        stored = Rows.CLUSTER_POSTGRESQL
    if wanted not in (stored, Rows.EMBEDDED):
        raise errors.UsageError(
            f"the shop in {directory} has its rows in {stored.place}; omit {wanted.value} or --serve"
        )
    return stored


@contextmanager
def _reachable_cluster(cluster: Path, programs: Programs) -> Iterator[Path]:
    cluster.mkdir(exist_ok=True)
    cluster.chmod(0o755)
    with reachable(cluster, programs) as folder:
        for data in folder.glob("node-*/postgresql/data"):
            programs.give(data)
        yield folder


@contextmanager
def deployed(directory: Path, *, has_bug: bool, keeps_data: bool, rows: Rows = Rows.EMBEDDED) -> Iterator[Deployment]:
    """Yield a deployment that has not started, and kill its processes afterwards.

    Raises:
        UsageError: an extra or PostgreSQL is missing, or the directory has other files, or another demo uses it.
    """
    if not (find_spec("django") and find_spec("gunicorn") and find_spec("psycopg")):
        raise errors.UsageError("the demo needs Django, gunicorn and psycopg: install Quorate with the extra 'demo'")
    cluster, logs = directory / "cluster", directory / "logs"
    if keeps_data and (cluster / "node-1.toml").exists():
        rows = _stored_rows(directory, rows)
    # These raise before the data of the last demo is removed.
    programs = require_programs() if rows is Rows.CLUSTER_POSTGRESQL else None
    if rows is Rows.PRIVATE_POSTGRESQL:
        Programs()
    directory.mkdir(parents=True, exist_ok=True)
    if not (directory / _LOCK_FILE).exists() and any(directory.iterdir()):
        raise errors.UsageError(f"{directory} contains files that are not from a demo; choose another --output")
    with (directory / _LOCK_FILE).open("w") as lock, tempfile.TemporaryDirectory(prefix="quorate-demo-") as holds:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise errors.UsageError(f"another demo runs in {directory}; stop it, or choose another --output") from None
        if not keeps_data:
            for name in ("cluster", "logs", _POSTGRES_DATA):
                shutil.rmtree(directory / name, ignore_errors=True)
            for name in ("report.html", "history.jsonl", "books.json"):
                (directory / name).unlink(missing_ok=True)
        with ExitStack() as stack:
            postgres = None
            if rows is Rows.PRIVATE_POSTGRESQL:
                postgres = stack.enter_context(shop_postgres(directory / _POSTGRES_DATA, logs / "postgresql.log"))
            if programs is not None:
                cluster = stack.enter_context(_reachable_cluster(cluster, programs))
            deployment = Deployment(
                cluster=cluster, logs=logs, holds=Path(holds), rows=rows, postgres=postgres, has_bug=has_bug
            )
            yield stack.enter_context(closing(deployment))

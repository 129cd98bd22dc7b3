"""The processes of the demo: three nodes as `quorate up` configures them, gunicorn, and the workers."""

import asyncio
import fcntl
import json
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from quorate.kernel import NodeId, errors
from quorate.lab.demo.postgres import ShopPostgres, shop_postgres
from quorate.lab.demo.web import request
from quorate.lab.processes import Children, free_address, supervised
from quorate.lab.systems import Leadership
from quorate.lab.systems.process_system import newest_leader
from quorate.node.process.config_file import load_config
from quorate.node.process.local_configs import write_local_configs
from quorate.postgresql.programs import Programs

NODES: Final = (NodeId(1), NodeId(2), NodeId(3))
NAMES: Final = {NodeId(1): "node-1", NodeId(2): "node-2", NodeId(3): "node-3", NodeId(4): "web", NodeId(5): "workers"}
_SHOP: Final = "quorate.lab.demo.shop"
_LOCK_FILE: Final = ".quorate-demo"
_POSTGRES_DATA: Final = "postgresql"


class Deployment:
    """Starts and asks the processes."""

    def __init__(self, directory: Path, holds: Path, postgres: ShopPostgres | None, *, has_bug: bool) -> None:
        self.postgres = postgres
        self.cluster, self.logs, self.holds = directory / "cluster", directory / "logs", holds
        self.logs.mkdir(exist_ok=True)
        if not self.cluster.exists():
            for path, text in _with_free_ports(write_local_configs(len(NODES), self.cluster, 1)):
                path.write_text(text, encoding="utf-8")
        self.listen = {node: load_config(self.cluster / f"node-{node}.toml").listen for node in NODES}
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
            "SHOP_POSTGRESQL": "" if postgres is None else str(postgres.host),
        }

    async def start(self) -> None:
        """Start everything, and wait until the shop shows its page."""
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

    async def wait_until_healthy(self) -> NodeId:
        """Wait until all nodes vote, need no repair, and follow one leader; return that leader."""
        while True:
            found = (await self.statuses()).values()
            leaders = [one["leader"] for one in found if one["role"] in {"leader", "follower"} and not one["repairs"]]
            if leaders and leaders[0] and leaders == leaders[:1] * len(NODES):
                return NodeId(leaders[0])
            await self.pause()


def _with_free_ports(paths: list[Path]) -> Iterator[tuple[Path, str]]:
    """Replace the client ports 1, 2 and 3 in configurations, so that the demo can run beside `quorate up`."""
    addresses = {node: free_address() for node in NODES}
    for path in paths:
        text = path.read_text(encoding="utf-8")
        for node, address in addresses.items():
            text = text.replace(f'"127.0.0.1:{node}"', f'"{address}"')
        yield path, text


@contextmanager
def deployed(directory: Path, *, has_bug: bool, keeps_data: bool, on_postgresql: bool = False) -> Iterator[Deployment]:
    """Yield a deployment that has not started, and kill its processes afterwards.

    Raises:
        UsageError: an extra or PostgreSQL is missing, or the directory has other files, or another demo uses it.
    """
    if not (find_spec("django") and find_spec("gunicorn") and find_spec("psycopg")):
        raise errors.UsageError("the demo needs Django, gunicorn and psycopg: install Quorate with the extra 'demo'")
    if keeps_data and (directory / "cluster").exists():
        has_postgresql = (directory / _POSTGRES_DATA).exists()
        if on_postgresql and not has_postgresql:
            raise errors.UsageError(f"the shop in {directory} has its rows in Quorate; omit --postgresql or --serve")
        on_postgresql = has_postgresql
    if on_postgresql:  # before the data of the last demo is removed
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
            if on_postgresql:
                log = directory / "logs" / "postgresql.log"
                postgres = stack.enter_context(shop_postgres(directory / _POSTGRES_DATA, log))
            deployment = Deployment(directory, Path(holds), postgres, has_bug=has_bug)
            stack.enter_context(closing(deployment.children))
            yield deployment

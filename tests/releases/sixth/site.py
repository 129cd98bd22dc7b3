"""Runs the nodes, workers and commands of an archive with PostgreSQL, and counts the results of its checks."""

import contextlib
import dataclasses
import json
import logging
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import psycopg

import quorate.sync
from tests.releases.sixth.shop import PASSWORD, PROJECT
from tests.releases.stored import toml

WAIT_S = 150
Checks = Iterator[tuple[str, object, object]]
"""What was checked, what was found, and what was expected."""


def wait_until(condition: Callable[[], Any], seconds: float = WAIT_S) -> Any:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        with contextlib.suppress(psycopg.OperationalError):
            if found := condition():
                return found
        time.sleep(0.5)
    return None


def require(condition: Callable[[], Any]) -> Any:
    if not (found := wait_until(condition)):
        raise TimeoutError(f"the condition in line {condition.__code__.co_firstlineno} stayed false")
    return found


def rows(url: str, statement: str, *parameters: object) -> list[Any]:
    with psycopg.connect(url, autocommit=True, connect_timeout=20) as sql:
        cursor = sql.execute(statement, parameters or None)
        return cursor.fetchall() if cursor.description else []


def output_of(command: list[Any], **options: Any) -> str:
    done = subprocess.run(
        list(map(str, command)), capture_output=True, text=True, timeout=2 * WAIT_S, check=False, **options
    )
    if done.returncode:
        raise RuntimeError(f"{command[1]} {command[2][-40:]}: {(done.stdout + done.stderr)[-400:]}")
    return done.stdout


def stop(
    processes: list[Any],
) -> None:
    """End some children, and all that they have started."""
    family = [inner for one in processes if one.poll() is None for inner in (one, *one.children(recursive=True))]
    for one in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            one.terminate()

    def is_alive(one: Any) -> bool:
        with contextlib.suppress(psutil.NoSuchProcess):
            return one.is_running() and one.status() != psutil.STATUS_ZOMBIE
        return False

    wait_until(lambda: not any(map(is_alive, family)), 40)
    for one in filter(is_alive, family):
        with contextlib.suppress(psutil.NoSuchProcess):
            one.kill()


def write_configs(directory: Path, count: int) -> list[Path]:
    """Write the files of the nodes. They hold no path, and take their ports from the environment."""
    directory.mkdir()
    nodes, host = range(1, count + 1), "127.0.0.1:${env:STORED_PORTS}"
    for node in nodes:
        postgresql = {"listen": f"{host}3{node}", "server": f"{host}4{node}", "app_password": ""}
        settings = {
            "node": node,
            "data": f"${{dir}}/node-{node}",
            "admin_password": PASSWORD,
            "listen": {name: f"{host}{tens}{node}" for tens, name in enumerate(("redis", "peer", "http"))},
            "redis": {other: f"{host}0{other}" for other in nodes},
            "peers": {other: f"{host}1{other}" for other in nodes},
            "timing": {"election_timeout_ms": 3000, "request_timeout_ms": 120_000},
            "postgresql": postgresql | {"suspect_after_ms": 6000, "settings": {"shared_buffers": "32MB"}},
        }
        (directory / f"node-{node}.toml").write_text("".join(f"{k} = {toml(v)}\n" for k, v in settings.items()))
    return sorted(directory.glob("*.toml"))


@dataclasses.dataclass
class Site:
    """The stored data, and a scratch directory with the shop and the log of all programs."""

    root: Path
    scratch: Path
    port: int

    def __post_init__(self) -> None:
        for name, text in PROJECT.items():
            (self.scratch / name).write_text(text, encoding="utf-8")
        self.login = ("--at", f"127.0.0.1:{self.port + 1}", "--admin-password", PASSWORD)
        self.repository = (self.root / "backup", "--backup-key", self.root / "backup-key")

    def url(self, node: int = 1) -> str:
        return f"postgresql://app:{PASSWORD}@127.0.0.1:{self.port + 30 + node}/app"

    def column(self, statement: str, *parameters: object) -> list[Any]:
        return [row[0] for row in rows(self.url(), statement, *parameters)]

    def effects(self) -> list[str]:
        return sorted(self.column("SELECT name FROM effects"))

    def primary(self) -> int:
        return int(require(lambda: self.column("SHOW port"))[0]) % 10

    def notes(self) -> Any:
        return json.loads((self.root / "notes.json").read_text())

    def backup(self, verb: str, *words: object) -> str:
        return output_of(["quorate", "backup", verb, *self.repository, *words])

    def postgresql(self, verb: str, *words: object) -> str:
        return output_of(["quorate", "postgresql", verb, *self.login, *words])

    def connect(self) -> Any:
        return quorate.sync.connect(f"quorate://127.0.0.1:{self.port + 1}", timeout=WAIT_S)

    def call(self, call: str) -> Any:
        """Call a function of the shop."""
        code = f"import settings, django; django.setup(); import shop; shop.answer(shop.{call})"
        return json.loads(output_of([sys.executable, "-c", code], cwd=self.scratch))

    def migrate(self) -> None:
        output_of([sys.executable, "-m", "django", "migrate"], cwd=self.scratch)

    @contextlib.contextmanager
    def running(self, commands: list[list[Any]], is_ready: Callable[[], object] = lambda: True) -> Iterator[list[Any]]:
        def has_started() -> object:
            if any(one.poll() is not None for one in processes):
                raise RuntimeError(f"{commands[0][1]} has ended: {log.read_text()[-400:]}")
            return is_ready()

        with (log := self.scratch / "log").open("a") as out:
            processes = [
                psutil.Popen(list(map(str, one)), cwd=self.scratch, stdout=out, stderr=out) for one in commands
            ]
        try:
            require(has_started)
            yield processes
        finally:
            stop(processes)

    def nodes(self, folder: str) -> Any:
        commands = [["quorate", "serve", "--config", config] for config in sorted((self.root / folder).glob("*.toml"))]
        return self.running(commands, lambda: self.column("SELECT 1"))

    def workers(self) -> Any:
        celery = [sys.executable, "-c", "import settings, celery.__main__ as m; m.main()", "-A", "shop", "worker"]
        options = ["--pool=solo", "--queues=celery,mail", "--without-mingle", "--without-gossip"]
        return self.running([celery + options, [sys.executable, "-m", "django", "quorate_worker"]])

    @contextlib.contextmanager
    def opened(self, *words: str) -> Iterator[str]:
        def urls() -> list[str]:
            return re.findall(rf"(?m)^(postgresql://\S+:{self.port + 50}/app)\n", (self.scratch / "log").read_text())

        (self.scratch / "log").touch()
        count = len(urls())
        command = ["quorate", "backup", "open", *self.repository, "--database", "app", "--port", self.port + 50, *words]
        with self.running([command], lambda: len(urls()) > count):
            yield urls()[-1]

    def wait_for_standbys(self) -> None:
        question = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state <> 'async'"
        require(lambda: self.postgresql("shell", "app", "-Atc", question).strip() == "2")


def difference(found: str, expected: str) -> str:
    """Show two texts from shortly before their first difference."""
    start = max(0, len(os.path.commonprefix([found, expected])) - 40)  # noqa: RUF071  (these are not paths)
    return f"{'…' * bool(start)}{found[start : start + 120]}, not {'…' * bool(start)}{expected[start : start + 120]}"


def verify(source: Path, names: tuple[str, ...], check: Callable[[Path, Path], Checks], port: int) -> int:
    """Check a copy of some folders of an archive. Print each failure, and the counts last. Return the exit status."""
    os.environ.update(STORED_PORTS=str(port // 100), STORED_URL=f"quorate://127.0.0.1:{port + 1}/shop")
    os.environ.update(DJANGO_SETTINGS_MODULE="settings", PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    logging.disable(logging.WARNING)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stops the nodes
    unused = [path.name for path in source.iterdir() if path.name not in (*names, "notes.json")]
    passed = failed = 0
    with tempfile.TemporaryDirectory() as scratch:
        os.chmod(scratch, 0o755)  # under root, PostgreSQL runs as another user
        copy = shutil.copytree(source, Path(scratch, "copy"), ignore=lambda at, _: unused if Path(at) == source else [])
        for what, found, expected in check(copy, Path(scratch)):
            if found == expected:
                passed += 1
            else:
                failed += 1
                print(f"FAILED {what}: {difference(repr(found), repr(expected))}", flush=True)
    print(f"{passed} checks passed, {failed} failed")
    return 1 if failed else 0

"""Runs what only the archive of 0.6.0 has: the source of a move, nodes without PostgreSQL, and the race finder."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import psycopg

from quorate.kernel.errors import QuorateError
from tests.releases.seventh.shop import SETTINGS, SHOP
from tests.releases.sixth import site as former
from tests.releases.sixth.shop import PASSWORD, PROJECT
from tests.releases.sixth.site import output_of, require, rows, wait_until


class Site(former.Site):
    @property
    def source_url(self) -> str:
        return f"postgresql://owner:{PASSWORD}@127.0.0.1:{self.port + 70}/moved"

    @property
    def moved_url(self) -> str:
        return f"postgresql://app:{PASSWORD}@127.0.0.1:{self.port + 31}/moved"

    def __post_init__(self) -> None:
        super().__post_init__()
        for name, more in (("settings.py", SETTINGS), ("shop.py", SHOP)):
            (self.scratch / name).write_text(PROJECT[name] + more, encoding="utf-8")

    def move(self, verb: str, *words: str) -> str:
        return output_of(["quorate", "postgresql", "move", verb, "moved", *self.login, *words])

    def as_superuser(self, statement: str) -> list[str]:
        return self.postgresql("shell", "app", "-Atc", statement).splitlines()

    def slots(self) -> dict[str, tuple[bool, bool]]:
        """Whether each of the writer's slots exists, and whether it is reported as lost."""
        command = ["quorate", "postgresql", "status", "--json", *self.login[:2]]
        text = subprocess.run(command, capture_output=True, timeout=former.WAIT_S, check=False).stdout
        found = [slot for slot in json.loads(text)["slots"] if slot["name"] in ("kept", "lost")]
        return {slot["name"]: (slot["exists"], bool(slot["loss"])) for slot in found}

    def texts(self) -> list[tuple[str, str]]:
        return sorted(rows(self.url(), "SELECT name, text FROM effects"))

    def worker(self, queues: str) -> Any:
        celery = [sys.executable, "-c", "import settings, celery.__main__ as m; m.main()", "-A", "shop", "worker"]
        return self.running([[*celery, "--pool=solo", f"--queues={queues}", "--without-mingle", "--without-gossip"]])

    def key_nodes(self, folder: str, numbers: tuple[int, ...] = (1, 2, 3)) -> Any:
        return self.running(
            [["quorate", "serve", "--config", self.root / folder / f"node-{number}.toml"] for number in numbers]
        )

    def ask(self, *words: str) -> Any:
        """Send a command to nodes without PostgreSQL, which may still be starting."""

        def reply() -> Any:
            with contextlib.suppress(QuorateError), self.connect() as db:
                return [db.execute(*words)]

        return require(reply)[0]

    def source_program(self, name: str, *words: object) -> None:
        program = shutil.which(name, path=f"/usr/lib/postgresql/15/bin:{os.environ['PATH']}")
        owner = {"user": "postgres"} if os.geteuid() == 0 else {}
        if owner:
            output_of(["chown", "-R", "postgres:", self.root / "source"])
        output_of([program, "-D", str(self.root / "source"), *words], cwd="/", **owner)

    @contextlib.contextmanager
    def source(self) -> Iterator[None]:
        self.source_program("pg_ctl", "--log", self.root / "source/source.log", "start")
        try:
            yield
        finally:
            self.source_program("pg_ctl", "stop")

    def find_races(self, *options: str) -> tuple[int, list[str]]:
        """Return the exit status, and the lines for the new findings. Other variables would outdate the memory."""
        command = [sys.executable, "-m", "pytest", "-q", "--ds=settings"]
        variables = {name: os.environ[name] for name in ("PATH", "TMPDIR") if name in os.environ}
        command += ["--find-races", "--races-postgresql", *options]
        done = subprocess.run(
            command, cwd=self.root / "races", env=variables, capture_output=True, text=True, timeout=600, check=False
        )
        if "3 passed" not in done.stdout:
            raise RuntimeError(f"the suite has failed: {(done.stdout + done.stderr)[-400:]}")
        return done.returncode, re.findall(r"listed as +(.*)", done.stdout)


def accounts_at(url: str) -> list[str]:
    return [name for (name,) in rows(url, "SELECT name FROM accounts ORDER BY id")]


def add_account(url: str, name: str) -> bool:
    """Return False if that side accepts no writes."""
    try:
        rows(url, "INSERT INTO accounts (name) VALUES (%s)", name)
    except psycopg.errors.ReadOnlySqlTransaction:
        return False
    return True


def is_refused(site: Site, number: int) -> bool:
    """Return whether an old node fails by itself, and has the file that the manual tells an operator to rename."""
    with site.key_nodes("replaced", (number,)) as [node]:
        has_failed = wait_until(node.poll, 30)
    return bool(has_failed) and any(site.root.glob(f"replaced/node-{number}/replaced-by-*[0-9]"))

"""The user of one application finds its stuck runs and dead letters from the command line."""

import asyncio
import time

import pytest
from typer.testing import CliRunner

import quorate.sync
from quorate.cli.app import app
from quorate.kernel.errors import UsageError
from quorate.node.process.running import serve_real
from quorate.node.server import Config, Listen
from quorate.node.server.config.schema import Access
from quorate.services.workflows import signal, step, workflow

pytestmark = pytest.mark.real

RULES = "on >secret +@read +@write +@connection +@transaction workflow=lend queue=mail queue=unused"


@step(delays=["1h"])
def reserve(book: str) -> None:
    if book == "lost":
        raise ConnectionError("no shelf")


@workflow
async def lend(book: str) -> None:
    await reserve(book)
    await signal("returned")


def check(address):
    def command(*args):
        login = ["--at", address, "--user", "library", "--password", "secret"]
        return CliRunner().invoke(app, [*args, *login], catch_exceptions=False).output

    def waits():
        return dict(line.split("\t")[1:4:2] for line in command("workflows", "list", "lend", "--why").splitlines())

    with quorate.sync.connect(f"quorate://library:secret@{address}") as db:
        db.queue("mail").put("ann")
        db.start(lend, "lost", id="a")
        db.start(lend, "Emma", id="b").signal("retruned")
        assert waits()["a"].startswith("no worker runs the workflow 'lend'")
        db.workflow_worker(lend)
        expected = {"a": "retrying reserve: ConnectionError: no shelf", "b": "signal returned"}
        deadline = time.monotonic() + 30
        while (seen := waits()) != expected and time.monotonic() < deadline:
            time.sleep(0.1)
        assert seen == expected
    assert "signals received: retruned (1)" in command("workflows", "show", "lend", "b")
    assert command("queues", "mail") == ""
    with pytest.raises(UsageError, match="there is no queue 'unused'"):
        command("queues", "unused")
    for args in (["queues"], ["workflows", "list"], ["workflows", "counts"]):
        with pytest.raises(UsageError, match="give the name of one"):
            command(*args)


def test_a_restricted_user_sees_why_its_runs_wait(tmp_path):
    async def main():
        listen, access = Listen(peer="127.0.0.1:0", redis="127.0.0.1:0", http=""), Access(users={"library": RULES})
        config = Config(node=1, data=str(tmp_path), peers={1: "127.0.0.1:1"}, listen=listen, access=access)
        server = await serve_real(config)
        try:
            await asyncio.to_thread(check, str(server.redis_address))
        finally:
            await server.stop()

    asyncio.run(main())

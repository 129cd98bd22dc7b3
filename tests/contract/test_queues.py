"""Synchronous workers and the command line, with real nodes."""

import asyncio
import contextlib
import json
import threading

import pytest
from typer.testing import CliRunner

import quorate.sync
from quorate.cli.app import app
from quorate.kernel import NodeId
from quorate.kernel.errors import Refused
from quorate.lab.bench.comparison import start_cluster

pytestmark = [pytest.mark.slow, pytest.mark.real]


def use(address: str) -> None:
    def command(*args: str) -> str:
        return CliRunner().invoke(app, ["queues", *args, "--at", address], catch_exceptions=False).output

    all_running = threading.Barrier(3, timeout=60)
    with quorate.sync.connect(f"quorate://{address}", timeout=60) as db:
        mail = db.queue("mail", attempts=1)
        with db.transaction() as tx:
            mail.put_in(tx, ["ann"])
            mail.put_in(tx, [])

        @mail.worker()
        def send(job: quorate.sync.SyncJob[set[str]]) -> None:
            all_running.wait()
            job.tx.put("sent", next(iter(job.payload - {"bob"})))

        all_running.wait()
        send.stop()
        assert db.get("sent") == b"ann"
    assert "StopIteration" in json.loads(command("mail"))["error"]
    assert command("mail", "--retry", "2") == ""
    with pytest.raises(Refused, match="job 2 is not a dead letter"):
        command("mail", "--retry", "2")
    assert command().split()[-8:] == ["mail", "1", "0", "0", "0", "0", "1", "0"]


def test_plain_handlers_run_in_threads_and_an_operator_retries_a_dead_letter() -> None:
    async def main() -> None:
        async with contextlib.AsyncExitStack() as stack:
            system = await start_cluster("quorate", stack)
            await asyncio.to_thread(use, str(system.door(NodeId(1))))

    asyncio.run(main())

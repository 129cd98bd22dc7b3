"""A saga in real processes: the synchronous API, kill -9, and the command line."""

import asyncio
import runpy
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

import quorate.sync
from quorate.cli.app import app
from quorate.node.process.running import serve_real
from quorate.node.server import Config, Listen
from quorate.services.workflows import Failed, Paused

pytestmark = [pytest.mark.real, pytest.mark.slow]

PROGRAM = """
import os, sys
import quorate.sync
from quorate.services.workflows import Undo, signal, step, workflow

def refund(amount: int) -> None:
    raise Undo("closed")

@step(undo=refund, delays=[0])
def charge(amount: int) -> None:
    attempt = quorate.sync.current_step()
    attempt.tx.put("paid", int(attempt.tx.get("paid") or 0) + amount)
    if sys.argv[2] == "die":
        os.kill(os.getpid(), 9)

@workflow
async def pay() -> None:
    await charge(await signal("amount", int))
    await signal("never")

if __name__ == "__main__":
    with quorate.sync.connect(sys.argv[1]) as db:
        db.workflow_worker(pay, lease=3)
        sys.stdin.read()
"""


def check_saga(address: str, program: Path) -> None:
    def command(*args: str) -> str:
        result = CliRunner().invoke(app, ["workflows", *args, "--at", address], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.output

    def worker(fate: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen([sys.executable, program, f"quorate://{address}", fate], stdin=subprocess.PIPE)

    program.write_text(PROGRAM)
    pay = runpy.run_path(str(program))["pay"]
    with quorate.sync.connect(f"quorate://{address}") as db:
        run = db.start(pay, id="p")
        command("signal", "pay", "p", "amount", "7")
        with worker("die") as first:
            assert first.wait(60) == -signal.SIGKILL
        with worker("live"):
            assert next(db.follow("paid")).value == b"7"
            command("cancel", "pay", "p")
            with pytest.raises(Paused):
                run.result()
            assert command("list", "--status", "paused").startswith("pay\tp\tpaused\tUndoFailed")
            assert "2-undo undo refund failed 1 Undo: closed" in " ".join(command("show", "pay", "p").split())
            assert "pay\tpaused\t1\n" in command("counts")
            assert (command("list", "--until", "1h"), command("list", "--since", "2020-01-01", "--limit", "1")[:5]) == (
                "",
                "pay\tp",
            )
            assert "Interrupted" in command("show", "pay", "p", "--times")
            command("resume", "pay", "p", "--skip")
            with pytest.raises(Failed, match="Cancelled"):
                run.result()
        assert command("restart", "pay", "p", "charge") == "restarted from step 2\n"
        pay.replay(command("export", "pay"))


def test_a_saga_survives_its_worker_and_is_controlled_from_the_command_line(tmp_path: Path) -> None:
    async def main() -> None:
        listen = Listen(peer="127.0.0.1:0", redis="127.0.0.1:0", http="")
        server = await serve_real(Config(node=1, data=str(tmp_path / "data"), peers={1: "127.0.0.1:1"}, listen=listen))
        try:
            await asyncio.to_thread(lambda: check_saga(str(server.redis_address), tmp_path / "shop.py"))
        finally:
            await server.stop()

    asyncio.run(main())

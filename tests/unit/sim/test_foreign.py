# These programs deliberately use calls that the project itself avoids.
# ruff: noqa: TID251, DTZ005, DTZ011, SIM115, ICN001
"""Programs that do not use `Env` get the clocks, randomness, files and sockets of their host, and only there."""

import asyncio
import contextlib
import datetime
import os
import random
import secrets
import signal
import socket
import sqlite3
import ssl
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path
from time import monotonic as clock_of_import
from typing import Any

import pytest

from quorate.kernel import milliseconds, seconds
from quorate.sim import DiskPolicy, ProgramFailed, ScriptFailed, Unsimulated, World
from quorate.sim.foreign import patched

pytestmark = pytest.mark.usefixtures("patched_once")

UNSEEDED = random.Random()
YEAR = 2026


def on_host(program: Any, seed: int = 1, name: str = "a", **options: Any) -> Any:
    with World(seed, patch=True, **options) as world:

        async def lab() -> Any:
            return await world.result(world.host(name).launch(program))

        return world.run(lab(), timeout=seconds(7200))


async def chances() -> list[Any]:
    return [random.random(), random.randint(1, 10**9), random.choice(range(10**6)), os.urandom(8), uuid.uuid4(),
            uuid.uuid1(), secrets.token_hex(8), random.Random().random(), random.SystemRandom().random(),
            UNSEEDED.random()]  # fmt: skip


def test_time_is_the_hosts() -> None:
    """Every way to read the clock, however it was imported, follows virtual time."""

    async def program() -> Any:
        begun = (time.monotonic(), clock_of_import(), time.time(), time.perf_counter_ns())
        await asyncio.sleep(3600)
        ended = (time.monotonic(), clock_of_import(), time.time(), time.perf_counter_ns() - 3600 * 10**9 + 3600)
        naive, aware = datetime.datetime.now(), datetime.datetime.now(datetime.UTC)
        return (
            [round(b - a) for a, b in zip(begun, ended, strict=True)],
            aware,
            naive,
            time.gmtime(),
            datetime.date.today(),
        )

    spans, aware, naive, utc, today = on_host(program)

    assert spans == [3600] * 4
    assert (aware.year, aware.month, aware.day, aware.hour) == (YEAR, 1, 1, 1)
    assert naive.astimezone(datetime.UTC).hour == 1
    assert (utc.tm_year, utc.tm_hour, today) == (YEAR, 1, naive.date())


def test_today_follows_a_mock_of_the_time():
    async def program():
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "time", lambda: 1e9)
            return datetime.date.today()

    assert on_host(program) == datetime.date(*time.localtime(1e9)[:3])


def test_numbered_clocks_are_the_hosts():
    async def program():
        await asyncio.sleep(3600)
        with pytest.raises(OSError, match="Invalid argument"):
            time.clock_gettime(1_000)
        return (
            time.clock_gettime(time.CLOCK_REALTIME) - time.time(),
            time.clock_gettime_ns(time.CLOCK_MONOTONIC) - time.monotonic_ns(),
        )

    assert on_host(program) == (0, 0)


def test_a_blocking_sleep_stalls_its_host_alone() -> None:
    """The timers of the sleeping host are late, those of the other host are not."""
    seen: list[tuple[str, float]] = []

    async def sleeper() -> None:
        loop = asyncio.get_running_loop()
        begun = loop.time()
        loop.call_later(1, lambda: seen.append(("sleeper", loop.time() - begun)))
        time.sleep(5)
        await asyncio.sleep(2)

    async def other() -> None:
        begun = time.monotonic()
        await asyncio.sleep(1)
        seen.append(("other", time.monotonic() - begun))

    with World(1, patch=True) as world:
        world.host("a").launch(sleeper)
        world.host("b").launch(other)
        world.run_for(seconds(10))

    assert [(name, round(span)) for name, span in seen] == [("other", 1), ("sleeper", 5)]


def test_chance_is_a_function_of_seed_and_host() -> None:
    """The same seed repeats all values; another host or seed differs in every source."""
    first, again = on_host(chances), on_host(chances)
    other_host, other_seed = on_host(chances, name="b"), on_host(chances, seed=2)

    assert first == again
    assert all(one != two for one, two in zip(first, other_seed, strict=True))
    assert all(one != two for one, two in zip(first[:-1], other_host[:-1], strict=True))


def test_names_and_numbers_are_the_hosts() -> None:
    """Host name, process id, addresses."""

    async def program() -> Any:
        return socket.gethostname(), os.getpid(), socket.gethostbyname("a"), await asyncio.to_thread(socket.gethostname)

    assert on_host(program) == ("a", 2001, "10.0.0.1", "a")


def test_files_below_the_mount_are_the_hosts() -> None:
    """Text, bytes, appending, seeking, directories, paths; other hosts do not see these files."""

    async def program() -> Any:
        os.makedirs("/disk/data/deep")
        home = Path("/disk/data")
        (home / "note.txt").write_text("first\nsecond\n")
        with open(home / "note.txt", "a") as file:
            file.write("third\n")
        with (home / "bytes").open("wb+") as file:
            file.write(b"0123456789")
            file.seek(20)
            file.write(b"x")
            file.seek(2)
            part = file.read(3)
        os.replace("/disk/data/bytes", "/disk/data/deep/moved")
        with pytest.raises(FileNotFoundError):
            open("/disk/data/bytes")
        with pytest.raises(FileExistsError):
            open("/disk/data/note.txt", "x")
        with open("/disk/data/note.txt") as file:
            lines = [line.strip() for line in file]
        found = sorted(str(path) for path in home.rglob("*"))
        size, exists = os.path.getsize("/disk/data/deep/moved"), (home / "deep").is_dir()
        os.remove("/disk/data/note.txt")
        return lines, part, found, size, exists, os.listdir(home)

    assert on_host(program) == (
        ["first", "second", "third"],
        b"234",
        ["/disk/data/deep", "/disk/data/deep/moved", "/disk/data/note.txt"],
        21,
        True,
        ["deep"],
    )


@pytest.mark.slow
@pytest.mark.parametrize("is_synced", [True, False])
def test_a_power_cut_takes_what_was_not_synced(is_synced: bool) -> None:
    """If file and directory are synced, everything survives in every run; otherwise only sometimes."""

    async def write() -> None:
        with open("/disk/log", "wb") as file:
            file.write(b"x" * 10_000)
            file.flush()
            if is_synced:
                os.fsync(file.fileno())
                directory = os.open("/disk", os.O_RDONLY)
                os.fsync(directory)
                os.close(directory)
        await asyncio.get_running_loop().create_future()

    outcomes = []
    # Patch once for all worlds, as campaigns do.
    with patched():
        for seed in range(12):
            with World(seed, patch=True) as world:
                host = world.host("a")
                host.launch(write)
                world.run_for(seconds(1))
                host.power_cut()

                async def read() -> bytes:
                    return Path("/disk/log").read_bytes() if os.path.exists("/disk/log") else b""

                task = host.launch(read)
                world.run_for(seconds(1))
                outcomes.append(task.result() == b"x" * 10_000)

    assert all(outcomes) is is_synced


def test_a_full_disk_and_a_failing_one_speak_as_the_operating_system() -> None:
    """Writing raises ENOSPC, reading EIO."""

    async def fill() -> Any:
        with pytest.raises(OSError, match="No space left"), open("/disk/big", "wb", buffering=0) as file:
            file.write(b"x" * 5_000)
            file.write(b"x" * 5_000)

    async def sync() -> Any:
        with open("/disk/file", "wb", buffering=0) as file:
            file.write(b"x")
            with pytest.raises(OSError, match="Input/output error"):
                os.fsync(file)

    assert on_host(fill, disk=DiskPolicy(capacity_bytes=8_000)) is None
    assert on_host(sync, disk=DiskPolicy(sync_error=1.0)) is None


def test_a_file_tells_when_it_was_changed() -> None:
    """By the host's wall clock, on which caches, static file servers and log rotation depend."""

    async def program() -> Any:
        Path("/disk/note").write_text("first")
        await asyncio.sleep(5)
        state, age = os.stat("/disk/note"), time.time() - os.path.getmtime("/disk/note")
        with open("/disk/note", "a") as file:
            file.write("second")
        return state.st_mtime == state.st_mtime_ns / 1e9, age, time.time() - os.path.getmtime("/disk/note")

    assert on_host(program) == (True, 5.0, 0.0)


def test_temporary_files_are_the_hosts() -> None:
    """Named, unnamed, by descriptor as for atomic replacement, and in a directory that goes with its content."""

    async def program() -> Any:
        with tempfile.NamedTemporaryFile("w+") as named, tempfile.TemporaryFile("w+b") as unnamed:
            named.write("text")
            named.seek(0)
            unnamed.write(b"bytes")
            unnamed.seek(0)
            seen = [named.name.startswith("/disk/"), named.read(), unnamed.read()]
        descriptor, path = tempfile.mkstemp()
        with os.fdopen(descriptor, "w") as file:
            file.write("new")
        os.replace(path, "/disk/config")
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "below").mkdir()
            Path(directory, "below", "file").write_text("x")
        return [*seen, Path("/disk/config").read_text(), os.listdir("/disk")]

    assert on_host(program) == [True, "text", b"bytes", "new", ["config"]]


def test_a_shared_file_is_refused() -> None:
    """Reading elsewhere is allowed. Writing fails the run, even if the error is caught, because hosts share the files."""

    async def read() -> bool:
        return "def test_a_shared" in Path(__file__).read_text()

    async def write() -> None:
        with contextlib.suppress(Exception):
            open("/tmp/shared-by-hosts", "w")
        await asyncio.sleep(1)

    assert on_host(read)
    with pytest.raises(ProgramFailed, match="write below /disk"):
        on_host(write)


def refused_process() -> None:
    subprocess.run([sys.executable, "-c", "pass"], check=True)


def refused_nested_run() -> None:
    loop = asyncio.get_event_loop()
    loop.run_until_complete(loop.create_future())


@pytest.mark.parametrize(
    ("attempt", "reason"),
    [
        (refused_process, "subprocesses are not simulated"),
        (lambda: sqlite3.connect("shop.db"), "'shop.db' cannot be simulated"),
        (lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(socket.socket()), "only for connected ones"),
        (lambda: socket.socketpair(), "socket pairs are not simulated"),
        (refused_nested_run, "the event loop of a host runs already"),
    ],
)
def test_what_cannot_be_simulated_fails_the_run_with_the_reason(attempt: Any, reason: str) -> None:
    """Even if the program catches the error: a test that skipped the refused part must not pass."""

    async def program() -> None:
        with contextlib.suppress(Exception):
            attempt()
        await asyncio.sleep(1)

    with pytest.raises(ProgramFailed, match=reason) as caught:
        on_host(program)
    assert isinstance(caught.value.__cause__, Unsimulated)


def test_unix_sockets_are_refused_with_the_reason() -> None:
    async def program() -> None:
        await asyncio.start_unix_server(print, "/disk/socket")

    with pytest.raises(ProgramFailed, match="Unix sockets are not simulated"):
        on_host(program)


@pytest.mark.parametrize("is_of_loop", [True, False])
def test_a_host_is_stopped_by_its_signal_handler(*, is_of_loop: bool) -> None:
    """As services shut down; the real handlers are not changed."""
    real = signal.getsignal(signal.SIGTERM)

    async def serve() -> str:
        asked = asyncio.Event()
        if is_of_loop:
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asked.set)
        else:
            assert signal.signal(signal.SIGTERM, lambda *_: asked.set()) == signal.SIG_DFL
        await asked.wait()
        return "stopped cleanly"

    with World(1, patch=True) as world:

        async def lab() -> str:
            task = world.host("a").launch(serve)
            await asyncio.sleep(1)
            world.host("a").stop()
            return await world.result(task)

        assert world.run(lab()) == "stopped cleanly"
    assert signal.getsignal(signal.SIGTERM) == real


def test_sockets_of_the_program_work_through_the_loop() -> None:
    """Accept, receive, send all, half close; the same objects hand over to streams."""

    async def serve() -> None:
        loop = asyncio.get_running_loop()
        with socket.socket() as door:
            door.setblocking(False)
            door.bind(("", 7))
            door.listen()
            taken, _ = await loop.sock_accept(door)
            with taken:
                while data := await loop.sock_recv(taken, 1000):
                    await loop.sock_sendall(taken, data.upper())
                taken.shutdown(socket.SHUT_WR)

    async def call() -> Any:
        loop = asyncio.get_running_loop()
        sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        sock.setblocking(False)
        await loop.sock_connect(sock, ("a", 7))
        reader, writer = await asyncio.open_connection(sock=sock)
        writer.write(b"hello" * 100_000)
        writer.write_eof()
        data = await reader.read()
        writer.close()
        return isinstance(sock, socket.socket), len(data), data[:5]

    with World(1, patch=True) as world:
        world.host("a").launch(serve)
        world.run_for(milliseconds(10))

        async def lab() -> Any:
            return await world.result(world.host("b").launch(call))

        assert world.run(lab(), timeout=seconds(60)) == (True, 500_000, b"HELLO")


def test_completion_comes_in_the_order_of_asking() -> None:
    """`as_completed` with coroutines of equal duration keeps their order."""

    async def program() -> list[int]:
        async def one(number: int) -> int:
            await asyncio.sleep(0.001)
            return number

        return [await done for done in asyncio.as_completed([one(number) for number in range(50)])]

    assert on_host(program) == list(range(50))


def test_a_script_runs_as_it_is(tmp_path: Path) -> None:
    """`asyncio.run`, `__main__`, `sys.argv`, and the host's clock."""
    path = tmp_path / "server.py"
    path.write_text(
        "import asyncio, sys, time\n"
        "async def main(argv):\n"
        "    begun = time.time()\n"
        "    await asyncio.sleep(7200)\n"
        "    return argv, round(time.time() - begun)\n"
        "if __name__ == '__main__':\n"
        "    asyncio.run(main(sys.argv[1:]))\n"
    )
    with World(1, patch=True) as world:

        async def lab() -> Any:
            return await world.result(world.host("a").script(str(path), "--port", "80"))

        assert world.run(lab()) == (["--port", "80"], 7200)


def script_result(tmp_path: Path, text: str, *argv: str) -> Any:
    path = tmp_path / "program.py"
    path.write_text(text, "utf-8")
    with World(1, patch=True) as world:

        async def lab() -> Any:
            return await world.result(world.host("a").script(str(path), *argv))

        return world.run(lab(), timeout=seconds(7200))


def test_what_follows_the_run_of_a_script_is_run(tmp_path: Path) -> None:
    """A script can use the result, call it again, handle its errors and clean up afterwards."""
    text = (
        "import asyncio, time\n"
        "from asyncio import run as go\n"
        "seen = []\n"
        "async def work(number):\n"
        "    await asyncio.sleep(60)\n"
        "    seen.append(number)\n"
        "    if number == 3:\n"
        "        raise LookupError('three')\n"
        "    return number * 10\n"
        "try:\n"
        "    seen.append(asyncio.run(work(1)) + go(work(2)))\n"
        "    go(work(3))\n"
        "except LookupError as error:\n"
        "    seen.append(str(error))\n"
        "finally:\n"
        "    seen.append('clean')\n"
        "async def told():\n"
        "    return seen\n"
        "if __name__ == '__main__':\n"
        "    go(told())\n"
    )
    assert script_result(tmp_path, text) == [1, 2, 30, 3, "three", "clean"]


def test_a_script_has_its_own_arguments_and_path(tmp_path: Path) -> None:
    text = (
        "import asyncio, sys\n"
        "from helper import answer\n"
        "async def work():\n"
        "    await asyncio.sleep(1)\n"
        "    return answer, sys.argv[1:]\n"
        "def main():\n"
        "    asyncio.run(work())\n"
        "main()\n"
    )
    (tmp_path / "helper.py").write_text("answer = 42\n", "utf-8")
    before = (list(sys.argv), list(sys.path), sys.modules["__main__"])
    assert script_result(tmp_path, text, "--port") == (42, ["--port"])
    assert (sys.argv, sys.path, sys.modules["__main__"]) == before
    del sys.modules["helper"]


def test_a_script_that_exits_says_how(tmp_path: Path) -> None:
    assert script_result(tmp_path, "import asyncio, sys\nasync def f(): return 0\nsys.exit(asyncio.run(f()))\n") == 0
    assert script_result(tmp_path, "names = 1\n")["names"] == 1
    with pytest.raises(ScriptFailed, match="exit status 3"):
        script_result(tmp_path, "import asyncio, sys\nasync def f(): return 3\nsys.exit(asyncio.run(f()))\n")

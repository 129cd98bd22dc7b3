"""One process of `quorate worker`: imports the app, and runs it until SIGTERM or until its supervisor is gone."""

import asyncio
import atexit
import contextlib
import importlib
import io
import logging
import os
import signal
import socket
import sys
import threading
import time
import traceback
from concurrent.futures import Future, InvalidStateError
from functools import partial
from typing import Final

import msgspec

from quorate.base.runtime import (
    drain_output,
    has_green_threads,
    keep_from_children,
    kill_children,
    new_loop,
    new_process_mark,
    separate_children,
    unblock_output,
)
from quorate.kernel.errors import QuorateError, UsageError
from quorate.services import Client, attempts, backlog, tickets
from quorate.workers.app import App
from quorate.workers.connection import wait_for_cluster
from quorate.workers.default_log import log_by_default
from quorate.workers.freezes import BoardReader, BoardWriter, store_hangs
from quorate.workers.overseer import Overseer
from quorate.workers.supervisor import KILL_AFTER_S, Report, WorkerOptions, Workload

# The grace time of a stop without `--grace`, and of a process that is no longer needed.
_UNLIMITED: Final = "3650d"

# Set when the process has no work left that could still end by itself.
_drained: Final = threading.Event()


class _ImportFailed(Exception):
    """The code of the user has raised an exception, which is the cause."""


def _load(target: str) -> App:
    module_name, _, path = target.partition(":")
    # The worker of Django has the path of manage.py, whose packages the current directory must not hide.
    sys.path.insert(len(sys.path) if module_name == "quorate.django.worker" else 0, os.getcwd())
    try:
        found = importlib.import_module(module_name)
    except Exception as cause:
        if isinstance(cause, ModuleNotFoundError) and f"{module_name}.".startswith(f"{cause.name}."):
            raise UsageError(f"there is no module {module_name!r} in {os.getcwd()} or on the PYTHONPATH") from None
        raise _ImportFailed(f"importing {module_name!r} failed with {type(cause).__name__}: {cause}") from cause
    app: object = found
    for name in (path or "app").split("."):
        if not hasattr(app, name):
            apps = [f"{module_name}:{key}" for key, value in vars(found).items() if isinstance(value, App)]
            advice = f"try {' or '.join(apps)}" if apps else "it needs a line like `app = quorate.App()`"
            raise UsageError(f"the module {module_name!r} has no attribute {path or 'app'!r}; {advice}")
        app = getattr(app, name)
    if not isinstance(app, App):
        raise UsageError(f"{target} must be a quorate.App, but is a {type(app).__name__}")
    return app


def _names(app: App, options: WorkerOptions) -> list[str]:
    """Return what this process runs. Steps that name their workers run only where that is asked for."""
    names = [*(options.only or (name for kind, name in app._select() if kind != "steps")), *options.steps]
    return [name for _, name in app._select(names)] if names else []


def _prepare(options: WorkerOptions) -> App:
    app = _load(options.target)
    if has_green_threads():
        raise UsageError(
            "a worker needs real threads, but gevent has replaced them, or eventlet; patch only in the web server"
        )
    log_by_default("%(asctime)s %(levelname)s [%(process)d] %(name)s: %(message)s", logging.INFO)
    if options.url:
        app._connection.use_url(options.url)
    if app._connection.directory is not None and options.process_count > 1:
        raise UsageError(
            f"the app has an embedded store, which only one process can use, but --processes is "
            f"{options.process_count}; run `quorate up` and give the app its URL, or pass --url"
        )
    if not _names(app, options):
        raise UsageError(f"{options.target} declares nothing to run; its module must import those with the handlers")
    return app


async def _describe(app: App, db: Client, options: WorkerOptions) -> Workload:
    connection = app._connection
    if connection.directory is not None:
        return Workload("", {}, [], "only that process can read the embedded store")
    actors = [name for kind, name in app._select(options.only) if kind == "actor"]
    anchor = f"calls to actors ({', '.join(actors)}) go directly to a process, and cannot start one" if actors else ""
    if options.is_scaling and await tickets.needs_sweeps(db):
        anchor = "the ticket of a producer that has died cannot start one"
    login = {name: str(value) for name, value in connection.login.items() if value}
    return Workload(connection.cluster_url, login, await backlog.work_sources(db) if options.is_scaling else [], anchor)


async def _follow_supervisor(
    app: App, db: Client, options: WorkerOptions, supervisor: socket.socket, retired: Future[str]
) -> None:
    """Report the start. When the process is no longer needed, finish its work, and then end it."""
    workload = await _describe(app, db, options)
    is_exclusive = app._connection.directory is not None or app._has_fixed_port
    text = ", ".join(_names(app, options))
    _report(supervisor, Report(text, is_ready=True, workload=workload, is_exclusive=is_exclusive))
    if reason := await asyncio.shield(asyncio.wrap_future(retired)):
        with contextlib.suppress(OSError):
            supervisor.sendall(f"{reason}\n".encode())
    await db.stop_workers(_UNLIMITED)
    _stop(supervisor)


def _retire(retired: Future[str], reason: str) -> None:
    with contextlib.suppress(InvalidStateError):
        retired.set_result(reason)


def _stop(supervisor: socket.socket) -> None:
    _drained.set()
    with contextlib.suppress(OSError):
        supervisor.shutdown(socket.SHUT_RD)  # `_outlive` does the rest


async def _serve(
    app: App, options: WorkerOptions, supervisor: socket.socket, retired: Future[str], overseer: Overseer
) -> None:
    stop = asyncio.Event()
    async with app.open() as db:
        await wait_for_cluster(db)
        # Until now a signal ends the process at once. From now on a second one changes nothing, because service
        # managers send it to the supervisor and to its processes.
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        with contextlib.suppress(QuorateError):  # then they count as crashes
            await store_hangs(db, options.hangs)
        db.extensions[attempts.OVERSEER] = overseer
        db.spawn(overseer.run(), "oversee the attempts")
        grace = _UNLIMITED if options.grace_s is None else options.grace_s
        async with app.work(only=_names(app, options), grace=grace):
            db.spawn(_follow_supervisor(app, db, options, supervisor, retired), "report to the supervisor")
            await stop.wait()
        _drained.set()


def _report(supervisor: socket.socket, report: Report) -> None:
    with contextlib.suppress(OSError):  # it is gone
        supervisor.sendall(msgspec.json.encode(report) + b"\n")


def _outlive(supervisor: socket.socket, options: WorkerOptions, retired: Future[str]) -> None:
    """Wait until the supervisor is gone, and then do what it would have done to stop this process."""
    with contextlib.suppress(OSError):
        while supervisor.recv(1):
            _retire(retired, "")
    os.kill(os.getpid(), signal.SIGTERM)
    if options.grace_s is None:
        _drained.wait()
    time.sleep(options.patience_s + KILL_AFTER_S)
    kill_children(options.mark)
    os.killpg(0, signal.SIGKILL)


def _end_children(supervisor_id: int, mark: int) -> None:
    """End the programs that jobs have started, unless the supervisor still lives and will do it."""
    if os.getppid() != supervisor_id and os.getpgrp() == os.getpid():
        drain_output()
        kill_children(mark)
        os.killpg(0, signal.SIGKILL)


def main() -> int:
    """Run with a socket to the supervisor, a board and the options as arguments; return the exit status."""
    supervisor = socket.socket(fileno=int(sys.argv[1]))
    supervisor.set_inheritable(False)
    options = msgspec.json.decode(sys.argv[-1], type=WorkerOptions)
    # A supervisor that still runs from before an upgrade passes neither a mark nor a board.
    options = msgspec.structs.replace(options, mark=options.mark or new_process_mark())
    board = BoardWriter(int(sys.argv[2]) if len(sys.argv) > 3 else BoardReader().descriptor)
    del sys.argv[1:]
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):  # all processes share it, and must not write parts of lines
            stream.reconfigure(line_buffering=True, write_through=False)
    unblock_output()
    atexit.register(_end_children, os.getppid(), options.mark)  # before those of the app, so it runs after them
    retired = Future[str]()
    threading.Thread(target=_outlive, args=(supervisor, options, retired), name="supervisor", daemon=True).start()
    overseer = Overseer(options, board, partial(_retire, retired), partial(_stop, supervisor))
    separate_children(options.mark)
    keep_from_children(supervisor.fileno())
    try:
        app = _prepare(options)
        os.register_at_fork(after_in_child=app._connection.leave_parent)
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(_serve(app, options, supervisor, retired, overseer))
            if overseer.has_abandoned:  # an ordinary exit would wait for the threads
                atexit._run_exitfuncs()
                drain_output()
                os._exit(0)
    except _ImportFailed as error:
        _report(supervisor, Report(str(error), details="".join(traceback.format_exception(error.__cause__))))
    except (QuorateError, OSError) as error:
        _report(supervisor, Report(str(error), code=getattr(error, "code", "ERR")))
    else:
        return 0
    return 1


if __name__ == "__main__":
    sys.exit(main())

"""Start `python -m quorate` by forking a process that has already imported the server.

The imports take most of the processor time of a short-lived node, and tests start hundreds of nodes. After `install`,
`subprocess` and asyncio start such commands in this way. The forked process is adopted by the caller, so pipes, signals
and exit statuses work as usual.

A command gets a fresh interpreter if it has other options or `PYTHON*` variables for the interpreter, if a child
process starts it (as `quorate up` does), in a test's own network, and on systems other than Linux.
"""

import atexit
import ctypes
import gc
import importlib
import inspect
import json
import os
import socket
import subprocess
import sys
import threading
import time
import weakref
from collections.abc import Mapping
from typing import Any

from quorate.lab.processes.children import die_with_parent

_PRELOADED = (
    "quorate.api.asynchronous", "quorate.node.process.running", "quorate.cli.cluster", "quorate.cli.deployment",
    "quorate.lab.maelstrom", "quorate.api.blocking.services", "rich.console", "rich.table",
)  # fmt: skip
_PR_SET_CHILD_SUBREAPER = 36
_REQUEST_BYTES_MAX = 1 << 17
# Processes of one template share a hash seed. Replicas need different ones, or a result that depends on the order of a
# set would be the same on all of them.
_TEMPLATE_COUNT = 3
# The arguments of `Popen._execute_child` that a forked command must leave as they are.
_UNSUPPORTED = {"executable": None, "pass_fds": (), "shell": False, "gid": None, "gids": None, "uid": None, "umask": -1}

_execute_fresh = subprocess.Popen._execute_child
_lock = threading.Lock()
_templates: list["_Template"] = []


class _Template:
    """The process that forks. It ends when its socket is closed."""

    def __init__(self) -> None:
        self._socket, other = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with other:
            command = [sys.executable, "-P", __file__, str(other.fileno())]
            null = subprocess.DEVNULL
            process = subprocess.Popen(command, stdin=null, stdout=null, pass_fds=[other.fileno()], cwd="/")
        self.children: weakref.WeakSet[subprocess.Popen[Any]] = weakref.WeakSet()
        atexit.register(process.wait)
        atexit.register(self._socket.close)

    def running_count(self) -> int:
        return sum(child.returncode is None for child in self.children)

    def fork(self, request: dict[str, Any], descriptors: list[int]) -> int:
        """Return the id of a new child of this process."""
        prctl = ctypes.CDLL(None).prctl
        prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            socket.send_fds(self._socket, [json.dumps(request).encode()], descriptors)
            return int(self._socket.recv(32))
        finally:
            prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def _read_at_start(environment: Mapping[str, str]) -> dict[str, str]:
    prefixes = ("PYTHON", "LD_", "LC_", "LANG", "TZ")
    return {name: value for name, value in environment.items() if name.startswith(prefixes) and value}


def _network() -> str:
    return os.readlink("/proc/thread-self/ns/net") if sys.platform == "linux" else ""


_OWN_PID, _OWN_VARIABLES, _OWN_NETWORK = os.getpid(), _read_at_start(os.environ), _network()


def _execute_child(process: "subprocess.Popen[Any]", *arguments: Any) -> None:
    given = inspect.signature(_execute_fresh).bind(process, *arguments).arguments
    words = list(given["args"]) if isinstance(given["args"], list | tuple) else []
    environment = os.environ if given["env"] is None else given["env"]
    if (
        words[:3] != [sys.executable, "-m", "quorate"]
        or os.getpid() != _OWN_PID
        or _network() != _OWN_NETWORK
        or any(given[name] != value for name, value in _UNSUPPORTED.items())
        or given["preexec_fn"] not in (None, die_with_parent)
        or given["process_group"] != -1
        or not _read_at_start(environment) == _read_at_start(os.environ) == _OWN_VARIABLES
    ):
        _execute_fresh(process, *arguments)
        return
    request = {
        "args": list(map(os.fsdecode, words[3:])),
        "directory": os.path.abspath(given["cwd"] or "."),
        "environment": {name: os.fsdecode(value) for name, value in environment.items()},
        "has_own_session": given["start_new_session"],
        "dies_with_parent": given["preexec_fn"] is not None,
    }
    ends = [given[name] for name in ("p2cread", "c2pwrite", "errwrite")]
    with _lock:
        if len(_templates) < _TEMPLATE_COUNT and all(template.running_count() for template in _templates):
            _templates.append(_Template())
        template = min(_templates, key=_Template.running_count)
        process.pid = template.fork(request, [own if end == -1 else end for own, end in enumerate(ends)])
        process._child_created = True
        template.children.add(process)
    process._close_pipe_fds(
        *(given[name] for name in ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite"))
    )


def install() -> None:
    """Make this process fork the commands that it starts."""
    if hasattr(ctypes.CDLL(None), "prctl"):
        subprocess.Popen._execute_child = _execute_child


def _serve(channel: socket.socket) -> tuple[dict[str, Any], list[int]]:
    """Fork for each request. Return only in a new process, once the sender of the request has adopted it."""
    while True:
        request, descriptors, _, _ = socket.recv_fds(channel, _REQUEST_BYTES_MAX, 3)
        if not request:
            os._exit(0)
        if os.fork() == 0:
            middle = os.getpid()
            if os.fork() != 0:
                os._exit(0)
            while os.getppid() == middle:
                time.sleep(0.001)
            return json.loads(request), descriptors
        for descriptor in descriptors:
            os.close(descriptor)
        os.wait()


def _become(request: dict[str, Any], descriptors: list[int]) -> None:
    for own, descriptor in enumerate(descriptors):
        os.dup2(descriptor, own)
        os.close(descriptor)
        # The old objects remember properties of their files, such as whether they can seek.
        name = ("stdin", "stdout", "stderr")[own]
        old = getattr(sys, name)
        buffering = 1 if own == 2 else -1
        setattr(sys, name, os.fdopen(own, old.mode, buffering, old.encoding, errors=old.errors, closefd=False))
    if request["has_own_session"]:
        os.setsid()
    if request["dies_with_parent"]:
        die_with_parent()
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.argv = ["quorate", *request["args"]]
    sys.orig_argv = [sys.executable, "-m", *sys.argv]  # a node that restarts itself executes this


if __name__ == "__main__":
    import typer

    from quorate.cli import app, main

    gc.disable()
    for module in _PRELOADED:
        importlib.import_module(module)
    # The parser imports pydantic when it first converts a value.
    typer.main.get_command(app).commands["serve"].make_context("serve", ["--config", "node.toml"])
    gc.freeze()
    gc.enable()
    with socket.socket(fileno=int(sys.argv[1])) as own_channel:
        own_request, own_descriptors = _serve(own_channel)
        _become(own_request, own_descriptors)
        own_channel.send(b"%d" % os.getpid())
    os.chdir(own_request["directory"])
    sys.path.insert(0, own_request["directory"])
    main()

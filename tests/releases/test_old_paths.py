"""Modules and names that have moved are found at their old places, without a warning."""

import importlib
import json
import pickle
import socket
import subprocess
import sys

import pytest
from quorate.common.commands import Command
from quorate.common.reply import ReplyError

from quorate.kernel.old_names import MOVED_NAMES
from quorate.moved import MOVED

pytestmark = pytest.mark.filterwarnings("error")


def test_an_old_path_gives_the_same_module():
    for old, new in {**MOVED, "api.apps.app": "workers.app", "store.pages.tree": "base.datatypes.pages.tree"}.items():
        module = importlib.import_module(f"quorate.{old}")

        assert module is importlib.import_module(f"quorate.{new}")
        assert module.__name__ == module.__spec__.name == f"quorate.{new}"


def test_a_package_keeps_the_names_that_have_left_it():
    for package, names in MOVED_NAMES.items():
        assert all(hasattr(importlib.import_module(package), name) for name in names)


def test_old_pickles_load():
    assert pickle.loads(b"cquorate.store.reply\nReplyError\n(VERR\nVno\ntR.") == ReplyError("ERR", "no")
    assert pickle.loads(b"cquorate.store.commands.transactions\nHold\n(C\x01aI7\ntR.").epoch == 7
    assert pickle.loads(b"cquorate.store.command\nCommand\n(I0\n]tR.") == Command(0, [])


def test_a_module_that_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError, match="nothing"):
        importlib.import_module("quorate.api.apps.nothing")


@pytest.mark.real
def test_a_supervisor_from_before_an_upgrade_can_start_a_worker(tmp_path):
    (tmp_path / "shop.py").write_text(
        "import quorate; app = quorate.App(directory='data'); app.queue('q').worker()(lambda job: 1)"
    )
    ours, theirs = socket.socketpair()
    options = json.dumps({"target": "shop:app", "process_count": 1, "grace_s": 1})
    command = [sys.executable, "-P", "-m", "quorate.api.apps.worker_process", str(theirs.fileno()), options]
    with theirs:
        process = subprocess.Popen(command, cwd=tmp_path, pass_fds=[theirs.fileno()], start_new_session=True)
    with process, ours, ours.makefile() as lines:
        report = json.loads(lines.readline())

    assert report["is_ready"], report
    assert process.returncode == 0

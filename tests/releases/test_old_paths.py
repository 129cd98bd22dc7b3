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

import quorate.sql
from quorate.env import Address
from quorate.kernel.old_names import MOVED_NAMES, OLD_NAMES
from quorate.moved import MOVED
from tests.releases.trees import FIFTH, ROOT, run_python, source_tree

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


def test_the_values_and_errors_of_the_api_are_stored_under_names_that_the_last_release_finds():
    modules = [importlib.import_module(f"quorate{name}") for name in ("", ".client", ".services", ".sql", ".sync")]
    exported = [
        getattr(module, name)
        for module in modules
        for name in set(module.__all__) - set(OLD_NAMES.get(module.__name__, ()))
    ]
    classes = [one for one in [*exported, Address, ReplyError] if isinstance(one, type)]

    assert [one for one in classes if one.__module__.startswith(("quorate.base.", "quorate.node."))] == []


@pytest.mark.slow
@pytest.mark.real
def test_the_last_release_loads_what_this_one_pickles():
    values = [Address("db1", 6380), quorate.sql.Deadlock("two transactions"), ReplyError("ERR", "no")]
    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer))"

    assert run_python(source_tree(FIFTH), "-c", program, input=pickle.dumps(values)).decode() == f"{values}\n"


@pytest.mark.parametrize(
    "statement",
    [
        "import quorate; quorate.runtime.server_context",
        "from quorate.store import limits, leaderless; from quorate.store.reply import OK",
        "import quorate.doors.resp.parser; quorate.doors.resp.parser.RequestParser",
        "from quorate import backups, env; from quorate.lab import prove; prove.race",
    ],
)
@pytest.mark.slow
@pytest.mark.real
def test_each_way_to_write_an_old_path_works_in_a_new_process(statement):
    assert run_python(ROOT, "-c", f"{statement}; print('found')") == b"found\n"

"""Stored data names classes by the module that they had in their release."""

import io
import pkgutil

import pytest

from quorate.base.common.commands import Command
from quorate.base.common.reply import ReplyError
from quorate.kernel.stored_names import MOVED, Unpickler, current_path


@pytest.mark.slow
def test_each_earlier_path_leads_to_a_module_or_a_class():
    for old in MOVED:
        path = current_path(f"quorate.{old}")

        assert path.endswith(pkgutil.resolve_name(path).__name__)


@pytest.mark.parametrize(
    ("stored", "current"),
    [
        ("quorate.env.network.Address", "quorate.base.env.network.Address"),
        ("quorate.store.pages.tree", "quorate.base.datatypes.pages.tree"),
        ("quorate.services.queues.worker.Drop", "quorate.services.queues.worker.Drop"),
        ("quorate.environment", "quorate.environment"),
        ("shop.env.Address", "shop.env.Address"),
        ("env", "env"),
        ("quorate", "quorate"),
    ],
)
def test_only_a_path_that_has_moved_is_changed(stored, current):
    assert current_path(stored) == current


def test_pickles_of_earlier_releases_load():
    def loaded(data):
        return Unpickler(io.BytesIO(data)).load()

    assert loaded(b"cquorate.store.reply\nReplyError\n(VERR\nVno\ntR.") == ReplyError("ERR", "no")
    assert loaded(b"cquorate.store.commands.transactions\nHold\n(C\x01aI7\ntR.").epoch == 7
    assert loaded(b"cquorate.store.command\nCommand\n(I0\n]tR.") == Command(0, [])

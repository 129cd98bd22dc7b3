"""`help()` and `inspect.signature` describe the synchronous calls, and not those from which they are derived."""

import inspect
import pickle
import pydoc
import re
from collections.abc import Iterator

import pytest

import quorate.sync
from quorate.api.blocking import services
from quorate.api.blocking.bridge import Twin
from quorate.services import Client, FailedJob, Queue


def twins(base=Twin):
    for kind in base.__subclasses__():
        yield from (kind, *twins(kind))


def calls_of(owner):
    return [(name, call) for name, call in inspect.getmembers(owner, inspect.isfunction) if not name.startswith("_")]


def test_each_call_has_its_own_name_a_text_and_synchronous_types():
    owners = [quorate.sync, quorate.sync.SyncDatabase, quorate.sync.SyncEvent, *twins()]
    replaced = "|".join(kind.__name__.removeprefix("Sync") for kind in twins())
    foreign = re.compile(rf"AsyncIter|AsyncGen|Awaitable|Coroutine|\*args, \*\*|\b({replaced})\b")
    calls = [(owner, name, call) for owner in owners for name, call in calls_of(owner)]
    assert len(calls) > 200
    for owner, name, call in calls:
        _, _, line, text = pydoc.plain(pydoc.render_doc(call, "%s")).split("\n", 3)
        assert line.startswith(f"{name}(")
        assert owner is quorate.sync or next(iter(inspect.signature(call).parameters)) == "self", line
        assert not foreign.search(str(inspect.signature(call))), line
        assert text.strip(), line
        assert not re.search("`async (with|for)|await ", text), line
        assert pickle.loads(pickle.dumps(call)) is call


def test_results_have_their_exact_types():
    assert inspect.signature(Client.queue).return_annotation is Queue
    assert inspect.signature(quorate.sync.SyncDatabase.queue).return_annotation is services.SyncQueue
    assert inspect.signature(services.SyncQueue.failed).return_annotation == Iterator[FailedJob]


@pytest.mark.real
def test_a_first_argument_can_be_given_by_the_name_that_is_shown(tmp_path):
    with quorate.sync.open(":memory:", keyspaces={"rows": {"placement": {"by": "range"}}}) as db:
        with db.transaction() as tx:
            db.queue("mail").put_in(tx=tx, payload=1)
        assert db.queue("mail").counts().ready == 1
        quorate.sync.save_backup(keyspace=db.ranges("rows"), file=tmp_path / "rows")
        assert (tmp_path / "rows").exists()

"""Background work that raises an exception is shown, and runs again or stops its node."""

import asyncio
import errno
from operator import attrgetter

import msgspec
import pytest

from quorate.kernel.errors import Corrupt
from quorate.node.doors.http.health import probe
from quorate.node.doors.http.metrics import render_metrics
from quorate.node.server import Keyspace
from quorate.sim import ProgramFailed
from tests.sim.test_rollout import operate as operate

pytestmark = pytest.mark.slow
KEYSPACES = msgspec.convert(
    {"shop": {"placement": {"by": "range"}}, "carts": {"replication": {"by": "leaderless", "replicas": 1}}},
    dict[str, Keyspace],
)
WORK = {
    "disk": (attrgetter("env.disk"), "free_bytes"),
    "members": (attrgetter("members"), "look"),
    "group": (attrgetter("first.state"), "tidy"),
    "part": (attrgetter("first"), "look"),
    "balancer": (lambda node: node.keyspaces["shop"]._steward, "look"),
    "sweep": (lambda node: node.keyspaces["shop"].copies, "maybe_erase"),
    "leaderless": (lambda node: node.keyspaces["carts"].listing, "look"),
}


class Fault:
    """Makes a method raise while `error` is set, and counts its other calls."""

    def __init__(self, owner, name, error):
        self.error, self.call_count, self._method = error, 0, getattr(owner, name)
        setattr(owner, name, self)

    def __call__(self, *args):
        if self.error:
            raise self.error
        self.call_count += 1
        return self._method(*args)


def tolerate_errors(loop):
    reports = []
    loop.set_exception_handler(lambda _loop, context: reports.append(context["exception"]))
    return reports


@pytest.fixture
def one(operate):
    return operate(node_count=1, keyspaces=KEYSPACES)


@pytest.mark.parametrize("work", WORK)
def test_failing_work_is_shown_and_runs_again(one, work):
    node, (owner, name) = one.node(1), WORK[work]
    reports = tolerate_errors(node.failed.get_loop())
    fault = Fault(owner(node), name, OSError(errno.EIO, "Input/output error", "a-secret"))
    one.run(asyncio.sleep(4))
    status, text = probe("/health", node.info())
    assert (status, text.endswith("fails (Input/output error)"), reports) == (503, True, [fault.error])
    overview = one.cluster.live()[1].overview(False)
    assert b"\nquorate_background_failing 1\n" in render_metrics(overview)
    assert [alert[0] for alert in overview.alerts] == ["QuorateBackgroundFailure"]
    fault.error = None
    one.run(asyncio.sleep(6))
    assert fault.call_count > 2
    assert probe("/health", node.info())[1].startswith("ok, but background work")


def test_an_exception_fails_the_simulation(one):
    Fault(one.node(1).members, "look", KeyError("planted"))
    with pytest.raises(ProgramFailed, match="planted"):
        one.run(asyncio.sleep(1))


@pytest.mark.parametrize("error", [Corrupt("planted"), AssertionError("planted")], ids=repr)
def test_a_node_that_cannot_trust_its_state_stops(one, error):
    tolerate_errors((node := one.node(1)).failed.get_loop())
    Fault(node.members, "look", error)
    one.run(asyncio.sleep(1))
    assert "planted" in str(one.cluster.stopped[1])


def test_an_administrator_gets_a_reply_after_an_internal_error(one):
    tolerate_errors((node := one.node(1)).failed.get_loop())
    Fault(node.members, "redis_address", KeyError())
    with pytest.raises(Exception, match="internal error"):
        one.ask(1, "QUORATE.MEMBERS")
    assert node.info().recent_failures == ["background work 'admin' failed in the last minute (KeyError)"]


def test_a_client_renews_its_lock_and_collects_after_an_exception(one):
    async def main():
        reports = tolerate_errors(asyncio.get_running_loop())
        async with one.cluster.connect(one.env) as db, (lock := db.lock("a", lease=6)) as held:
            files = db.objects("files", grace=1)
            faults = [Fault(lock, "_take", OSError()), Fault(files._chunks, "collect", OSError())]
            await files.put("a", b"1")
            await files.delete("a")
            await asyncio.sleep(2.5)
            assert len(reports) == 2
            faults[0].error = faults[1].error = None
            await asyncio.sleep(6)
            assert held.remaining
            assert [item async for item in db.scan("quorate:objects:")] == []

    one.run(main())

"""The programs in examples/durable work as their README says. A test's name begins with the file that it runs."""

import importlib.util
from datetime import timedelta
from pathlib import Path

import pytest

from quorate.kernel.errors import UsageError
from quorate.services.workflows import Failed, new_id, send_signal, sleep, workflow
from quorate.workers import skipping

pytestmark = pytest.mark.real


@pytest.fixture
def sample(request):
    name = request.node.name.split("_")[1]
    spec = importlib.util.spec_from_file_location(name, Path(__file__).parents[2] / f"examples/durable/{name}.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def quorate_app(sample):
    return sample.app


def test_trip_is_undone_without_a_hotel(sample, quorate_db):
    assert quorate_db.start(sample.trip, "Rome").result() == ["flight:Rome", "car:Rome", "hotel:Rome"]
    with pytest.raises(Failed, match="no rooms"):
        quorate_db.start(sample.trip, "Atlantis").result()
    assert (quorate_db.get("booked:car:Rome"), quorate_db.get("booked:car:Atlantis")) == (b"yes", None)


@pytest.mark.anyio
async def test_approval_arrives_or_expires(sample, quorate_async_db):
    tea, rum = [await quorate_async_db.start(sample.order, item) for item in ("tea", "rum")]
    await quorate_async_db.skip("2d")
    assert await tea.query("state") == "waiting"
    await tea.signal("approve", "ann")
    assert (await tea, await rum) == ("tea: approved by ann", "rum: expired")


def test_timer_is_reset(sample, quorate_db):
    run = quorate_db.start(sample.timer, quorate_db.now() + timedelta(hours=1))
    quorate_db.skip("30m")
    run.signal("move", quorate_db.now() + timedelta(hours=2))
    quorate_db.skip("110m")
    assert run.status() == "running"
    quorate_db.skip("11m")
    assert run.status() == "succeeded"
    assert run.result() == 1


def test_mutex_admits_one_run_at_a_time(sample, quorate_db):
    runs = [quorate_db.start(sample.deploy) for _ in range(3)]
    spans = sorted(run.result() for run in runs)
    assert spans[0][1] <= spans[1][0] < spans[1][1] <= spans[2][0]
    assert spans[2][1] - spans[0][0] < timedelta(minutes=40)


def test_approval_can_come_from_another_run(sample, quorate_db):
    @workflow
    async def manager(order_id: str) -> str:
        name = str(await new_id())
        await sleep("1d")
        await send_signal(sample.order, order_id, "approve", name)
        return name

    quorate_db.workflow_worker(manager)
    order = quorate_db.start(sample.order, "tea", id="tea")
    name = quorate_db.start(manager, "tea").result()
    assert order.result() == f"tea: approved by {name}"
    for order_id in ("tea", "missing"):
        with pytest.raises(Failed, match=order_id):
            quorate_db.start(manager, order_id).result()


def test_approval_outlasts_a_wait_with_a_timeout(sample, quorate_db):
    quorate_db.skips_automatically = False
    run = quorate_db.start(sample.order, "tea")
    with pytest.raises(TimeoutError, match="it continues"):
        run.result(timeout="20ms")
    run.signal("approve", "ann")
    assert run.result(timeout="1m") == "tea: approved by ann"


def test_trip_does_not_wait_forever_for_a_child_without_a_worker(quorate_db, monkeypatch):
    @workflow
    async def child() -> int:
        return 1

    @workflow
    async def parent() -> int:
        return await child()

    quorate_db.workflow_worker(parent)
    run = quorate_db.start(parent)
    with monkeypatch.context() as patch, pytest.raises(UsageError, match="children have a worker"):
        patch.setattr(skipping, "_STUCK_S", 0.05)
        run.result(timeout=20)
    quorate_db.workflow_worker(child)
    assert run.result() == 1


def test_subscription_charges_until_the_customer_leaves(sample, quorate_db):
    run = quorate_db.start(sample.subscription, "ann")
    quorate_db.skip("70d")
    run.signal("leave")
    assert (run.result(), quorate_db.get("charged:ann")) == (3, b"30")


@pytest.mark.anyio
async def test_polling_ends_when_the_report_exists(sample, quorate_async_db):
    run = await quorate_async_db.start(sample.poll, "sales")
    await quorate_async_db.skip("5h")
    assert await run.status() == "running"
    await quorate_async_db.put("report:sales", "good")
    assert await run == "good"


def test_batch_runs_three_children_at_a_time(sample, quorate_db):
    run = quorate_db.start(sample.batch, 7)
    quorate_db.skip("150m")
    assert run.status() == "running"
    quorate_db.skip("40m")
    assert run.status() != "running"
    assert run.result() == 91


def test_conversion_continues_at_the_page_that_failed(sample, quorate_db):
    pages = []

    def convert_page(number):
        pages.append(number)
        if pages == [0, 1, 2]:
            raise OSError("the converter crashed")

    sample.convert_page = convert_page
    quorate_db.start(sample.conversion, 4).result()
    assert pages == [0, 1, 2, 2, 3]


def test_checkout_reserves_once_and_can_be_restarted(sample, quorate_db):
    quorate_db.put("stock", 2)
    sample.buy("a")
    sample.buy("a").signal("paid")
    unpaid = sample.buy("b")
    quorate_db.skip()
    with pytest.raises(Failed, match="sold out"):
        sample.buy("c").result()
    with pytest.raises(Failed, match="not paid"):
        unpaid.result()
    assert quorate_db.get("stock") == b"1"
    unpaid.restart()
    unpaid.signal("paid")
    assert (unpaid.result(), quorate_db.get("stock")) == ("dispatched", b"0")


@pytest.mark.anyio
async def test_documents_of_one_tenant_do_not_delay_another(sample, quorate_async_db):
    ids = [await sample.submit(tenant, "two words") for tenant in "aaab"]
    await quorate_async_db.skip()
    assert await quorate_async_db.queue("documents").result(ids[3], timeout=30) == 2
    assert (await sample.documents.job(ids[2])).result is None
    assert await sample.documents.result(ids[2]) == 2


def test_outbox_notifies_after_the_commit(sample, quorate_db, capsys):
    sample.place(7, "tea")
    quorate_db.workflow_run(sample.notify, "order-7").result()
    assert (quorate_db.get("order:7"), capsys.readouterr().out) == (b"tea", "order 7 was placed\n")

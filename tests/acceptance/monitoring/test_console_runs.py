"""An operator repairs an order and a dead letter in Chromium. Screenshots are in pytest's `--basetemp`."""

import base64
import itertools
import json
from contextlib import suppress

import pytest

import quorate.sync
from quorate.services import Drop
from quorate.services.workflows import Paused, Undo, current_step, signal, step, workflow
from tests.acceptance.monitoring.browser import browser_page
from tests.contract.conftest import RealCluster

pytestmark = [pytest.mark.real, pytest.mark.slow]
MARKUP = "<img src=x onerror=alert(1)>"


@step(attempts=2, delays=[0.01])
async def refund(order: dict) -> None:
    raise ConnectionError(f"the bank answered {MARKUP}")


@step(undo=refund, delays=[0.01])
async def charge(order: dict) -> str:
    if current_step().number == 1:
        raise TimeoutError("the bank did not answer")
    return "payment-81"


@workflow
async def approval() -> str:
    return await signal("approved")


@workflow
async def checkout(order: dict) -> None:
    await charge(order)
    raise Undo(f"sold out after approval by {await approval()}")


def send(job):
    raise Drop("no such address")


def press(page, text, within="#application"):
    """Press Enter on the link or button with this text."""
    found = (
        f"[...document.querySelectorAll('{within} :is(a, button)')].find(one => one.textContent == {json.dumps(text)})"
    )
    page.cluster.wait(lambda: page.run(f"{found}?.focus(), document.activeElement === {found}"), text, 60)
    page.call("Input.dispatchKeyEvent", type="keyDown", key="Enter", windowsVirtualKeyCode=13, text="\r")


def enter(page, selector, text):
    page.run(f"document.querySelector('{selector}').select()")
    page.call("Input.insertText", text=text)


def look(page, path):
    for scheme, width in (("dark", 380), ("dark", 1280), ("light", 1280)):
        page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        height = 800 if width > 500 else 1300
        page.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        image = base64.b64decode(page.call("Page.captureScreenshot")["data"])
        path.with_name(f"{path.name}-{scheme}-{width}.png").write_bytes(image)
        assert page.run("[document.documentElement.scrollWidth, document.images.length]") == [width, 0]


@pytest.fixture
def page(tmp_path, http):
    cluster = RealCluster(tmp_path / "cluster", 1)
    node = cluster.nodes[1]
    node.path.write_text('http_password = "hidden"\ngroup_count = 3\n' + node.path.read_text())
    try:
        with browser_page(cluster, http) as made:
            cluster.start()
            made.call("Runtime.enable")
            yield made
    finally:
        cluster.stop()


def test_an_operator_repairs_an_order_and_a_dead_letter_with_the_keyboard(page, tmp_path):
    with quorate.sync.connect(page.cluster.url, timeout=120) as db:
        db.workflow_worker(checkout, approval)
        run = db.start(checkout, {"customer": MARKUP, "items": ["kettle", "mug"], "cents": 2**60 + 1}, id="order-7")
        queue = db.queue("mail")
        queue.put_many([{"to": MARKUP}, {"text": "long " * 9_000}])
        queue.worker()(send)
        page.cluster.wait(lambda: db.workflow_page(approval).runs and queue.counts().failed == 2, "work")
        page.call("Page.navigate", url=f"http://{page.cluster.nodes[1].http}/#/runs")
        page.see("#application", "Sign in to see")
        page.sign_in()
        page.see("#application", "approval")
        look(page, tmp_path / "runs")
        enter(page, "[name=id]", "order-7")
        press(page, "Find")
        page.cluster.wait(lambda: page.run("document.querySelectorAll('[data-head=Run]').length") == 1, "one run")
        press(page, "order-7")
        page.see("#application", str(2**60 + 1))
        press(page, "approval")
        page.see("#application dl", "Parent")
        press(page, "Send signal")
        enter(page, "textarea", '"Ann"')
        press(page, "Send signal", "dialog")
        page.see("#outcome", "was sent")
        with suppress(Paused):
            run.result()
        press(page, "checkout order-7")
        page.see("#application .alert", f"the bank answered {MARKUP}")
        look(page, tmp_path / "run")
        press(page, "Restart here")
        look(page, tmp_path / "confirm")
        press(page, "Back", "dialog")
        press(page, "Resume")
        page.click("[name=skip]")
        press(page, "Resume", "dialog")
        page.see("#application h2", "failed")
        assert run.info().restart_count == 0
        press(page, "Restart here")
        press(page, "Restart here", "dialog")
        page.see("#outcome", "restarted from step 1")

        press(page, "Queues", "#views")
        press(page, "mail")
        page.see("#application", "Cut: this is the beginning")
        look(page, tmp_path / "jobs")
        press(page, "1")
        page.see("#application h2", "dead letter")
        press(page, "Delete")
        press(page, "Delete", "dialog")
        page.see("#application", "Dead letters 1")
        assert queue.job(1) is None
        press(page, "Sign out", "header")
        page.see("#application", "Sign in to see")
    assert [event for event in page.events if event["method"] == "Runtime.exceptionThrown"] == []


@step(attempts=1)
async def convert(amount: int) -> str:
    current_step().emit(f"converting {amount} {MARKUP}")
    return {}["currency"]


@workflow(attributes=lambda tenant: {"tenant": tenant})
async def invoice(tenant: str) -> None:
    await convert(await signal("amount", int))


@pytest.mark.long
def test_an_operator_sees_why_a_step_has_failed_and_finds_one_job_among_many(page, tmp_path):
    with quorate.sync.connect(page.cluster.url, timeout=120) as db:
        db.workflow_worker(invoice, approval)
        runs = [db.start(invoice, tenant, id=f"of-{tenant}") for tenant in ("acme", "other")]
        queue = db.queue("mail-" + "x" * 110)
        queue.put_many([{"to": f"user{number}"} for number in range(200)])
        page.call("Page.navigate", url=f"http://{page.cluster.nodes[1].http}/#/runs?workflow=approval&id=of-other")
        page.see("#application", "Sign in to see")
        page.sign_in()
        page.see("#application", "approval has no run with this id, but another workflow has")
        page.run("location.hash = '#/runs?attribute=tenant%3Dacme'")
        page.cluster.wait(
            lambda: page.run("document.querySelector('[data-head=Run]')?.textContent") == "of-acme", "one"
        )
        press(page, "of-acme")
        page.see("#application", "waiting")
        press(page, "Send signal")
        page.see("dialog", "of the type int")
        enter(page, "textarea", "true")
        press(page, "Send signal", "dialog")
        page.see("dialog .problem", "waits for a value of the type int")
        press(page, "Back", "dialog")

        page.run("window.realFetch = fetch; fetch = () => Promise.reject()")
        page.see("#outcome", "may be outdated")
        page.see("#application h2", "Run of-acme")
        page.run("fetch = realFetch")
        runs[0].signal("amount", 7)
        page.see("#application", f"converting 7 {MARKUP}")
        page.see("#application details", 'in convert\n    return {}["currency"]')
        assert "outdated" not in page.run("byId('outcome').textContent")
        look(page, tmp_path / "traceback")

        press(page, "Node", "#views")
        page.see("#workflows", "invoice" + "1" + "0" + "1" + "0" + "0")  # running, paused, failed, cancelled, succeeded
        assert page.run("byId('queues').scrollWidth <= byId('queues').clientWidth")
        page.run(f"location.hash = '#/jobs?queue={queue._inner.name}&state=ready'")
        for following in ("user50", "user100"):
            press(page, "Next page")
            page.see("#application", following)
        press(page, "Previous page")
        page.see("#application", "user50")
        enter(page, "[name=q]", "user177")
        press(page, "Search")
        page.cluster.wait(lambda: page.run("document.querySelector('[data-head=Job]')?.textContent") == "178", "a job")
        press(page, "Pause")
        press(page, "Pause", "dialog")
        page.see("#application h2", "paused")
        assert queue.is_paused()
        look(page, tmp_path / "search")
    assert [event for event in page.events if event["method"] == "Runtime.exceptionThrown"] == []


@step
async def quote(number: int) -> int:
    return number


NUMBERS = itertools.count()


@workflow
async def unsteady() -> None:
    await quote(next(NUMBERS))
    await signal("go")


@workflow
async def long_run() -> None:
    for number in range(150):
        await quote(number)


def crash(job):
    raise Drop("first line\nsecond line " + "é" * 600)


@pytest.mark.long
def test_an_operator_follows_an_alert_to_a_paused_run_and_reads_long_lists_and_errors(page, tmp_path):
    def texts(selector):
        return page.run(f"[...document.querySelectorAll('{selector}')].map(one => one.innerText)")

    with quorate.sync.connect(page.cluster.url, timeout=120) as db:
        worker, run = db.workflow_worker(unsteady, long_run), db.start(unsteady, id="u")
        db.start(long_run, id="long").result()
        page.cluster.wait(lambda: len(run.steps()) == 2, "the wait")
        worker.stop()
        db.workflow_worker(unsteady)
        run.signal("go")
        page.call("Page.navigate", url=f"http://{page.cluster.nodes[1].http}/")
        page.see("#alerts", "QuorateRunsPaused")
        page.sign_in()
        page.see("#workflows", "unsteady")
        look(page, tmp_path / "alerts")
        press(page, "Paused runs", "#alerts")
        press(page, "u")
        page.see("#application .alert", "OtherArguments")
        press(page, "Resume")
        page.see("dialog", "Use the recorded results")
        page.click("[name=skip]")
        press(page, "Resume", "dialog")
        page.see("#application h2", "succeeded")

        page.run("location.hash = '#/run?workflow=long_run&id=long'")
        page.see("#application", "step 150")
        rows = texts("[data-head=Step]")
        while "Earlier" in texts("#application a"):
            first = texts("[data-head=Step]")[0]
            press(page, "Earlier")
            page.cluster.wait(lambda first=first: texts("[data-head=Step]")[0] != first, "an earlier page")
            rows[:0] = texts("[data-head=Step]")
        assert [row for row in rows if "quote" in row] == [f"quote step {number}" for number in range(1, 151)]

        db.queue("mail").put(1)
        db.queue("mail").worker()(crash)
        db.every("1h", name="report")(send)
        page.cluster.wait(lambda: db.queue("mail").counts().failed, "a dead letter")
        page.run("location.hash = '#/job?queue=mail&id=1'")
        page.see("#application .alert", "é…")
        assert texts("#application .alert")[0].startswith("Drop: first line\nsecond line")
        page.run("location.hash = '#/job?queue=mail&id=0'")
        page.see("#application .alert", "job 0")
        page.run("location.hash = '#/jobs?queue=schedule.report'")
        page.see("#application h2", "next tick")
        assert "done" not in texts("#application h2")[0]

        page.run("location.hash = '#/runbook?alert=QuorateRunsPaused'")
        page.see("#application pre", "quorate workflows list")
        look(page, tmp_path / "runbook")
    assert [event for event in page.events if event["method"] == "Runtime.exceptionThrown"] == []

"""The console in Chromium, through its debugging protocol. Screenshots are in pytest's `--basetemp`."""

import base64
import itertools

import pytest
import redis

import quorate.sync
from tests.acceptance.monitoring.browser import browser_page
from tests.contract.test_sql_activity import blocked

pytestmark = [pytest.mark.long, pytest.mark.real]

MARKUP = "<img/src=x/onerror=alert(1)>"


@pytest.fixture
def page(cluster, http):
    with browser_page(cluster, http) as made:
        yield made


def test_every_section_shows_its_data_as_text_in_all_layouts(page, cluster, tmp_path):
    with quorate.sync.connect(cluster.url, password="hidden", timeout=120) as db:
        for name in ("emails", "workflow.checkout", MARKUP):
            db.queue(name).put(1)
        db.execute("QUORATE.TAKE", MARKUP, "holder", 600_000, 1)
    with redis.Redis.from_url(f"redis://admin:tests@{cluster.nodes[1].redis}") as client:
        client.config_set("slowlog-log-slower-than", 0)
        client.set("cart:1", 1)
    for domain in ("Runtime", "Log", "Network"):
        page.call(f"{domain}.enable")
    page.open(cluster.nodes[1])
    page.see("#queues", "Total")
    assert page.run("byId('drills').disabled")
    page.sign_in()
    sections = {"queues": MARKUP, "locks": MARKUP, "workflows": "checkout", "events": "leads in term", "slow": "SET"}
    for name, text in (sections | {"ranges": "shop", "latencies": "carts", "nodes": "leader"}).items():
        page.see(f"#{name}", text)
    for scheme, width in itertools.product(("light", "dark"), (1280, 360)):
        page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        page.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=2400, deviceScaleFactor=1, mobile=width < 500
        )
        (tmp_path / f"{scheme}-{width}.png").write_bytes(base64.b64decode(page.call("Page.captureScreenshot")["data"]))
        assert page.run("document.documentElement.scrollWidth") == width
        assert page.run("parseInt(getComputedStyle(document.body).backgroundColor.slice(4)) < 50") == (scheme == "dark")
    problems = ("Runtime.exceptionThrown", "Runtime.consoleAPICalled", "Log.entryAdded")
    assert [event for event in page.events if event["method"] in problems and "verbose" not in str(event)] == []
    urls = [event["params"]["request"]["url"] for event in page.events if "request" in event["params"]]
    assert {url.split("/")[2] for url in urls if url != "data:,"} == {cluster.nodes[1].http}
    page.see("#alerts", "QuorateQueueUnattended")
    assert page.run("""[...document.querySelectorAll("#alerts a[href='#/queues']")].length""") == 1
    with quorate.sync.connect(cluster.url, password="hidden", timeout=120) as db:
        for name in ("emails", "workflow.checkout", MARKUP):
            db.queue(name).delete()


def test_a_login_that_lacks_a_view_is_told_which_one_it_needs(page, cluster):
    """This cluster has a password, so http_password does not stand for a user."""
    page.open(cluster.nodes[1])
    page.sign_in()
    page.see("#events", "leads in term")
    page.run("location.hash = '#/queues'")
    page.see("#application", "This password shows only the node")
    assert "sign in" not in page.run("document.body.innerText").lower()
    page.click("#logout")
    page.see("#application", "Sign in to see")
    page.sign_in("default:hidden")
    page.run("location.hash = '#/'")
    page.see("#events", "Events need http_password")
    page.click("#logout")
    page.sign_in("admin:tests")
    page.see("#events", "leads in term")
    assert page.run("[byId('drills').disabled, byId('drill-hint').textContent]") == [True, "only with http_password"]
    assert "sign in" not in page.run("document.body.innerText").lower()


def test_after_sign_out_the_page_is_as_empty_as_before_the_login(page, cluster):
    shown = "document.title + byId('place').textContent + byId('node').textContent"
    page.open(cluster.nodes[2])
    before = page.run(shown)
    page.sign_in()
    page.see("#events", "is up")
    page.click("#logout")
    page.see("#state", "sign in to see")
    assert page.run(shown) == before


def test_a_drill_needs_the_password_and_shows_its_effect(page, cluster):
    page.open(cluster.nodes[2])
    assert page.run("byId('password').validity.customError") is False
    page.sign_in("wrong")
    cluster.wait(lambda: "http_password" in page.run("byId('password').validationMessage"), "refusal", 120)
    page.sign_in()
    page.see("#drill-hint", "on node 2")
    page.click("[value=isolate]")
    page.see("#alerts", "cannot reach a majority")
    page.see("#alerts", "This node serves no writes")
    assert "pre_candidate" not in page.run("byId('alerts').textContent")
    page.click("#alerts a[href$=QuorateNoLeader]")
    page.see("#application pre", "quorate status")
    assert "save the other nodes (docs/operations/restore.md)" in page.run("byId('application').textContent")
    page.click("#views a")
    page.click("[value=move-leader]")
    page.see("#drill-error", "does not lead")
    page.click("[value=stop]")
    page.see("#state", "healthy")


def test_another_site_can_neither_read_nor_start_a_drill(page, cluster, http):
    node = cluster.nodes[3]
    page.call("Page.enable")
    page.call("Page.setBypassCSP", enabled=True)  # the attacker's page has no policy
    page.call("Page.navigate", url=f"http://{node.http.replace('127.0.0.1', 'attacker.test')}/overview")
    page.see("body", "Host header")
    for mode, outcome in (("cors", "TypeError"), ("no-cors", "opaque")):
        options = {"method": "POST", "mode": mode, "headers": {"Authorization": "Bearer hidden"}}
        sent = f"fetch('http://{node.http}/drills/isolate', {options})"
        assert page.run(sent + ".then(response => response.type, error => error.name)") == outcome
    assert http.get(f"http://{node.http}/overview").json()["drill"] == ""


def test_the_sql_view_shows_a_wait_and_ends_the_transaction_in_the_way(page, cluster, tmp_path):
    with quorate.sync.connect(cluster.url, password="hidden", timeout=120) as db, blocked(db.ranges("shop"), "bank"):
        page.open(cluster.nodes[3])
        page.sign_in("default:hidden")
        page.click("#views a:last-child")
        for text in ("shop/bank", "for a row of accounts", "blocks others", "SET balance = ? WHERE id = ?"):
            page.see("#application", text)
        for width in (360, 1280):
            page.call("Emulation.setDeviceMetricsOverride", width=width, height=1000, deviceScaleFactor=1, mobile=False)
            (tmp_path / f"{width}.png").write_bytes(base64.b64decode(page.call("Page.captureScreenshot")["data"]))
            assert page.run("document.documentElement.scrollWidth") == width
        page.click("#application td button")
        page.click("#confirm .danger")
        page.see("#outcome", "was ended")
    page.click("#logout")


def test_the_page_reports_that_its_node_is_gone(page, cluster):
    page.open(cluster.nodes[3])
    cluster.nodes[3].end()
    try:
        page.see("#state", "does not respond")
        assert page.run("byId('node').className") == "stale"
    finally:  # other tests share the cluster
        cluster.nodes[3].start()
        cluster.wait(cluster.nodes[3].status, "answer from the node")

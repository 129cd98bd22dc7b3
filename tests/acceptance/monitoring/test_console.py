"""The console in Chromium, through its debugging protocol. Screenshots are in pytest's `--basetemp`."""

import base64
import itertools
import json
import os
import subprocess

import pytest
import redis
from websockets.sync.client import connect

import quorate.sync
from quorate.lab.processes.programs import program

pytestmark = [pytest.mark.soak, pytest.mark.real]

MARKUP = "<img/src=x/onerror=alert(1)>"
OPTIONS = [
    *("--headless", "--disable-gpu", "--no-first-run", "--no-proxy-server", "--remote-debugging-port=0"),
    *("--disable-background-networking", "--disable-component-update", "--hide-scrollbars"),
    "--host-resolver-rules=MAP attacker.test 127.0.0.1",
    *["--no-sandbox"] * (os.geteuid() == 0),
]


class Page:
    def __init__(self, socket, cluster):
        self.socket, self.cluster, self.events = socket, cluster, []

    def call(self, method, **params):
        self.socket.send(json.dumps({"id": 1, "method": method, "params": params}))
        while "id" not in (message := json.loads(self.socket.recv(120))):
            self.events.append(message)
        return message["result"]

    def run(self, script):
        result = self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def see(self, selector, text):
        script = f"document.querySelector('{selector}')?.textContent ?? ''"
        self.cluster.wait(lambda: text in self.run(script), f"{text!r} in {selector}", 120)

    def click(self, selector):
        self.run(f"document.querySelector('{selector}').click()")

    def open(self, node):
        self.call("Page.navigate", url=f"http://{node.http}/")
        self.see("body", "sign in to see" if node.number == 2 else "sign in first")

    def sign_in(self, password="hidden"):
        self.run("byId('password').select()")
        self.call("Input.insertText", text=password)
        self.click("#login button")


@pytest.fixture(scope="module")
def page(cluster, http):
    profile = cluster.directory / "chromium"
    command = [program("chromium", package="chromium"), *OPTIONS, f"--user-data-dir={profile}", "about:blank"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as browser:
        try:
            file = profile / "DevToolsActivePort"
            port, _ = cluster.wait(lambda: file.exists() and file.read_text().split(), "browser", 120)
            url = http.put(f"http://127.0.0.1:{port}/json/new").json()["webSocketDebuggerUrl"]
            with connect(url, max_size=None, proxy=None, open_timeout=120) as socket:
                yield Page(socket, cluster)
        finally:
            browser.terminate()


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


def test_a_drill_needs_the_password_and_shows_its_effect(page, cluster):
    page.open(cluster.nodes[2])
    assert page.run("byId('password').validity.customError") is False
    page.sign_in("wrong")
    cluster.wait(lambda: "http_password" in page.run("byId('password').validationMessage"), "refusal", 120)
    page.sign_in()
    page.see("#drill-hint", "on node 2")
    page.click("[value=isolate]")
    page.see("#alerts", "cannot reach a majority")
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


def test_the_page_reports_that_its_node_is_gone(page, cluster):
    page.open(cluster.nodes[3])
    cluster.nodes[3].end()
    page.see("#state", "does not respond")

"""Drives Chromium through its debugging protocol."""

import json
import os
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from websockets.sync.client import connect

from quorate.lab.processes.programs import program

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


@contextmanager
def browser_page(cluster, http):
    profile = Path(tempfile.mkdtemp(prefix="chromium-", dir=cluster.directory))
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

"""What is slow in a shop, on the command line and in the console, on three nodes."""

import base64
import contextlib
import json
import re
import ssl
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest

from tests.contract.supervisor.network import host_of
from tests.contract.supervisor.rig import wait_until
from tests.contract.supervisor.slow_shop import MARKUP

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

SUGGESTION = "CREATE INDEX CONCURRENTLY ON public.shop_order (item)"


class Shop:
    def __init__(self, process):
        self.process = process

    def forget_transaction(self):
        print(file=self.process.stdin, flush=True)
        return int(self.process.stdout.readline())


@pytest.fixture(scope="module")
def shop(module_rig):
    module_rig.heal()
    with module_rig.connect() as sql:
        sql.execute("CREATE DATABASE shop")
    command = [sys.executable, Path(__file__).with_name("slow_shop.py"), module_rig.url("shop")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield Shop(process)


def facts(machine, *args):
    return json.loads(machine.rig.access(machine).ask(b"POSTGRESQL", b"ACTIVITY", *args, timeout=5))


def get(machine, path, login, body=None):
    context = ssl.create_default_context(cafile=machine.rig.directory / "ca.pem")
    headers = {"Authorization": f"Bearer {login}", "Quorate-Console": "1"}
    url = f"https://{machine.host.address}:7180/{path}"
    return httpx.request(
        "POST" if body else "GET", url, json=body, headers=headers, verify=context, trust_env=False, timeout=60
    )


def login_of(rig, user):
    return f"{user}:{(rig.directory / ('admin-password' if user == 'admin' else 'password')).read_text()}"


def test_the_commands_show_a_missing_index_and_a_blocking_session(rig, primary, shop):
    wait_until(lambda: facts(rig.others(primary)[0], b"TABLES")["missing_indexes"])
    pid = shop.forget_transaction()
    wait_until(lambda: sum(bool(session["blocked_by"]) for session in facts(primary, b"SESSIONS")["sessions"]) == 2)
    names = ("statements", "tables", "sessions", "history")

    printed = {name: rig.cli(f"quorate postgresql {name}") for name in names}
    parsed = {name: json.loads(rig.cli(f"quorate postgresql {name} --json")) for name in names}

    print(*printed.values(), sep="\n")
    assert re.search(r'(?m)^ *\d+ % .* shop +SELECT .* WHERE "shop_order"."item" = \$1', printed["statements"])
    assert {statement["user"] for statement in parsed["statements"]["statements"]} == {"app"}
    assert f"\n  {SUGGESTION}\n" in printed["tables"]
    assert re.match(rf"{pid} +{re.escape(host_of(100))} +app +shop +idle in tr", printed["sessions"].splitlines()[1])
    assert "<img src=x onerror=alert(1)> [2J" in printed["statements"]
    assert "\x1b" not in "".join(printed.values())
    assert f'SELECT $1 AS "{MARKUP}"' in [statement["text"] for statement in parsed["statements"]["statements"]]
    assert parsed["tables"]["largest"][0]["name"] == "public.shop_order"
    assert parsed["sessions"]["sessions"][1]["blocked_by"] == [pid]
    assert [series["node"] for series in parsed["history"]["free_bytes"]] == [1, 2, 3]
    assert max(value for _time_s, value in parsed["history"]["transactions_per_s"][0]["points"]) > 1
    assert "there is no database 'gone'" in rig.cli("quorate postgresql tables gone", status=1)
    blocker, waiter = (session["id"] for session in parsed["sessions"]["sessions"][:2])
    assert "could meet a later statement" in rig.cli(f"quorate postgresql cancel {pid}", status=1)
    assert "End its session instead" in rig.cli(f"quorate postgresql cancel {blocker}", status=1)
    assert "the statement is cancelled" in rig.cli(f"quorate postgresql cancel {waiter}")
    assert "the session is closed" in rig.cli(f"quorate postgresql cancel {blocker} --end-session")
    wait_until(lambda: pid not in [session["pid"] for session in facts(primary, b"SESSIONS")["sessions"]])


def test_an_index_that_only_a_standby_scans_is_not_called_unused(rig, primary):
    def unused():
        return [index["name"] for index in facts(primary, b"TABLES", b"app")["unused_indexes"]]

    with rig.connect() as sql:
        sql.execute("CREATE TABLE sales AS SELECT generate_series(1, 5000) AS day; CREATE INDEX ON sales (day)")
    assert wait_until(unused) == ["public.sales_day_idx"]

    with rig.others(primary)[0].superuser() as sql:
        wait_until(lambda: sql.execute("SELECT to_regclass('sales')").fetchone()[0])
        sql.execute("SET enable_seqscan = off; SELECT FROM sales WHERE day = 1")

    assert wait_until(lambda: not unused())


def test_only_administrators_see_more_than_the_plots(rig, primary):
    standby, http_password = rig.others(primary)[0], (rig.directory / "http-password").read_text()
    paths = [f"app/postgresql/{name}" for name in ("history", "statements", "sessions", "tables")]
    logins = (login_of(rig, "admin"), login_of(rig, "default"), http_password)

    statuses = [[get(standby, path, login).status_code for path in paths] for login in logins]

    assert statuses == [[200] * 4, [200, 403, 403, 403], [401] * 4]
    for path in ("app/postgresql/cancel", "app/postgresql/end-session"):
        assert [get(standby, path, login, {"id": "1-000000-000000"}).status_code for login in logins] == [409, 403, 401]
    for path in ("overview", "status", "metrics"):
        assert "shop_order" not in get(primary, path, logins[0]).text


def test_the_log_of_any_server_is_printed_and_followed_without_passwords_or_escapes(rig, primary):
    def fail(statement):
        with rig.connect() as sql, pytest.raises(Exception, match="oops"):
            sql.execute(statement)

    standby = rig.others(primary)[0]
    fail("ALTER ROLE app PASSWORD\n'hunter2' oops")
    fail("oops \x1b[2J")

    printed = rig.cli("quorate postgresql logs -n 500")

    assert f"the log of node {primary.node}" in printed
    assert "STATEMENT:  ALTER ROLE app PASSWORD" in printed
    assert "hunter2" not in printed
    assert "STATEMENT:  oops \\u001b[2J" in printed
    lines = rig.cli(f"quorate postgresql logs --node {standby.node} --lines 2 --json").splitlines()
    assert [json.loads(line)["node"] for line in lines] == [standby.node] * 2
    assert "node 9 runs no PostgreSQL" in rig.cli("quorate postgresql logs --node 9", status=1)
    script = f". {rig.directory}/env && exec {sys.executable} -m quorate postgresql logs --follow -n 1"
    with subprocess.Popen(["bash", "-c", script], stdout=subprocess.PIPE, text=True) as follower:
        try:
            follower.stdout.readline()
            fail("oops later")
            assert any("STATEMENT:  oops later" in line for line in follower.stdout)
        finally:
            follower.terminate()


def test_the_hour_survives_a_failover_and_returns_to_the_node_that_was_lost(rig, primary, shop):
    def call_count(machine):
        statements = facts(machine, b"STATEMENTS")["statements"]
        return sum(statement["call_count"] for statement in statements if '"item" = ' in statement["text"])

    standby = rig.others(primary)[0]
    counted, before = wait_until(lambda: call_count(standby)), facts(standby, b"HISTORY")

    epoch = primary.info().epoch
    primary.kill()
    assert call_count(standby) >= counted
    successor, _info = rig.serving(after=epoch)
    wait_until(lambda: len(facts(standby, b"HISTORY")["failovers"]) > len(before["failovers"]))
    rig.heal()

    after = wait_until(lambda: (history := facts(primary, b"HISTORY"))["failovers"] and history)
    assert after["failovers"][-1].items() >= {"primary": successor.node, "former_primary": primary.node}.items()
    first_points = [history["wal_bytes_per_s"][0]["points"][0] for history in (before, after)]
    assert first_points[0][1] == first_points[1][1]
    assert wait_until(lambda: call_count(primary) > counted)


@contextlib.contextmanager
def console_of(machine, directory):
    from tests.acceptance.monitoring.browser import browser_page

    cluster = SimpleNamespace(directory=directory, wait=wait_until)
    with httpx.Client(trust_env=False, timeout=60) as http, browser_page(cluster, http) as page:
        page.call("Security.setIgnoreCertificateErrors", ignore=True)
        page.call("Runtime.enable")
        page.call("Page.navigate", url=f"https://{machine.host.address}:7180/")
        page.see("body", "sign in to see")
        yield page
        assert [event for event in page.events if event["method"] == "Runtime.exceptionThrown"] == []


def look(page, path):
    for scheme, width in (("dark", 380), ("dark", 1280), ("light", 820), ("light", 380), ("light", 1280)):
        page.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        page.call("Emulation.setDeviceMetricsOverride", width=width, height=800, deviceScaleFactor=1, mobile=False)
        clip = {"x": 0, "y": 0, "width": width, "height": page.run("document.body.scrollHeight"), "scale": 1}
        image = page.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]
        path.with_name(f"{path.name}-{scheme}-{width}.png").write_bytes(base64.b64decode(image))
        assert page.run("[document.documentElement.scrollWidth, document.images.length]") == [width, 0]


def test_a_new_user_finds_a_missing_index_and_a_blocking_session_from_the_page(rig, primary, shop, tmp_path):
    """The screenshots are in pytest's `--basetemp`."""
    with console_of(rig.others(primary)[0], tmp_path) as page:
        page.click("#postgresql-tab")
        page.see("#application", "admin-password")
        page.sign_in((rig.directory / "http-password").read_text())
        page.see("#application", "admin-password")
        page.cluster.wait(lambda: page.run("byId('logout').offsetParent && byId('login').offsetParent && 1"), "a form")
        page.sign_in(login_of(rig, "default"))
        page.see("#plots", "Transactions/s")
        page.see("#application", "Only administrators see statements")
        page.click("#logout")
        page.sign_in(login_of(rig, "admin"))

        page.see("#findings", "An index seems to be missing on public.shop_order (item)")
        pid = shop.forget_transaction()
        page.see("#findings", f"Process {pid} blocks 2 sessions")
        page.see("#findings .error", 'SELECT … FROM "shop_counter" WHERE')
        page.see("#sessions", f"waits for {pid}")
        look(page, tmp_path / "findings")
        page.run("document.querySelector('#statements > div > .fold')?.click()")
        page.see("#statements", "<img src=x onerror=alert(1)>")
        assert page.run("document.images.length") == 0
        assert "[object" not in page.run("document.body.textContent")

        page.click("#findings .error .line button")
        page.see("#confirm", f"End the session of process {pid}?")
        page.click("#confirm .danger")
        page.see("#outcome", "the session is closed")
        with rig.connect("shop") as sql:
            sql.execute(page.run("document.querySelector('.remedy').textContent"))
        page.see("#findings", "Nothing stands out")

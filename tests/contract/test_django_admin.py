"""The admin of a Django project in a real browser, with real workers."""

import json
import re

import httpx
import pytest

import quorate.sync
from quorate.base.runtime import free_address
from tests.acceptance.monitoring.browser import browser_page
from tests.contract.postgresql.server import new_database
from tests.contract.test_django import PROBE, Project, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]


class Visitor:
    def __init__(self, page, url):
        self.page = page
        self.url = url

    def go(self, script):
        """Run what leaves the page, and return the text of the page at which the browser stays."""
        self.page.run(f"window.isOld = true; setTimeout(() => {{ {script} }})")
        text = "!window.isOld && !window.retrying && document.readyState == 'complete' && document.body.innerText"

        def read():
            try:
                return self.page.run(text)
            except KeyError:  # there is no result between two pages
                return None

        return wait_until(read)

    def open(self, query=""):
        return self.go(f"location = {json.dumps(self.url + query)}")

    def click(self, selector):
        return self.go(f"document.querySelector({json.dumps(selector)}).click()")

    def type(self, name, text):
        self.page.run(f"document.querySelector('[name={name}]').select()")
        self.page.call("Input.insertText", text=text)

    def search(self, word):
        self.type("q", word)
        return self.click("#search button")


@pytest.fixture
def cluster(make_cluster):
    (made := make_cluster(1)).start()
    return made


@pytest.fixture(params=["postgresql", pytest.param("cluster", marks=pytest.mark.long)])
def project(request, cluster, tmp_path):
    made = Project(PROBE, "browser_settings", f"{cluster.url}/app", tmp_path)
    if request.param == "cluster":
        yield made
        return
    with new_database() as made.environment["PROBE_POSTGRESQL"]:
        yield made


def test_a_person_finds_retries_and_cancels_tasks(project, cluster):
    done_id, later_id = project.shell("from probe.admin_site import fill; print(fill())").split()[:2]
    address = free_address()
    with (
        project.start("django", "quorate_worker"),
        project.start("django", "runserver", "--noreload", str(address)) as site,
        quorate.sync.connect(cluster.url) as db,
        httpx.Client(trust_env=False, timeout=120) as http,
        browser_page(cluster, http) as page,
    ):
        queue = db.queue("app:default")
        wait_until(lambda: queue.counts()[:6] == (0, 1, 0, 0, 12, 56) and "Quit the server" in site.text())
        wait_until(lambda: db.queue("schedule.app:yearly").counts().workers)
        visitor = Visitor(page, f"http://{address}/admin/quorate_work/job/")
        visitor.open()
        visitor.type("username", "ann")
        visitor.type("password", "secret")
        assert re.search(r"app:yearly.*-02-01 08:00:00", visitor.click("[type=submit]"))

        first = visitor.click("a[href$='default&state=successful']")
        assert len(re.findall(r"(\d\d:\d\d:\d\d.*){3}\d\.\d{3} s", first)) == 50
        assert sorted(map(int, re.findall(r"<b>(\d+)", first + visitor.click("#next")))) == [*range(55)]
        assert visitor.search("DIVIDE").count("probe.tasks.") == 1
        assert "0.125" in visitor.search(done_id)
        assert "No job matches" in visitor.search("unheard of")
        assert visitor.search("divide").count("probe.tasks.divide(") == 7

        visitor.click("h2 a[href*='state=failed']")
        assert len(re.findall(r"charge.*\d\.\d{3} s.*the bank is closed", visitor.search("bank is"))) == 6
        page.call("Emulation.setDeviceMetricsOverride", width=1280, height=800, deviceScaleFactor=1, mobile=False)
        assert page.run("(rows => rows.scrollWidth <= rows.clientWidth)(document.querySelector('.rows'))")
        assert "Asked to retry 6 jobs" in visitor.click("[value=retry_all]")
        wait_until(lambda: queue.counts().done == 62)
        visitor.search("divide")
        assert "Asked to retry 6 jobs" in visitor.click("[value=retry_all]")  # once, although they fail again

        visitor.open("?in=app:idle")
        assert "delayed" in visitor.search(later_id)
        page.run("window.confirm = text => !(window.question = text); document.querySelector('[value=cancel]').click()")
        assert (page.run("window.question"), queue.counts().delayed) == ("Cancel 1 selected? This cannot be undone.", 1)
        page.run("window.confirm = () => true")
        assert "Asked to cancel 1 job" in visitor.click("[value=cancel]")
        assert later_id in visitor.open("?in=app:default&state=cancelled")

    code = "from probe.models import Row; print(sorted(Row.objects.values_list('value', flat=True)))"
    assert project.shell(code) == "[0, 1, 2, 3, 4, 5]"

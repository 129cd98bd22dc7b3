"""The document pipeline, with the commands of its README."""

import contextlib
import os
import shutil
import signal
import socket
from pathlib import Path

import httpx
import pytest

import quorate.sync
from tests.acceptance.monitoring.browser import browser_page
from tests.contract.postgresql.server import new_database
from tests.contract.test_django import Project, wait_until
from tests.contract.tickets.test_alchemy_tickets import column

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]
EXAMPLE = Path(__file__).parents[3] / "examples" / "pipeline"


@pytest.fixture
def url():
    with new_database() as made:
        yield made


def release(tmp_path, url, version, at=""):
    """Return a copy of the example. Each version has another price."""
    folder = Path(shutil.copytree(EXAMPLE, tmp_path / f"version-{version}"))
    code = (folder / "pipeline.py").read_text().replace("version=1", f"version={version}")
    (folder / "pipeline.py").write_text(code.replace("PAGE_CENTS = 3", f"PAGE_CENTS = {3 * version}"))
    project = Project(folder, "", "", tmp_path)
    project.environment |= {"DATABASE_URL": url.replace("postgresql:", "postgresql+asyncpg:"), "QUORATE_AT": at}
    with project.start("pipeline") as creation:
        assert creation.wait(120) == 0
    return project


def test_its_own_tests_pass(url, tmp_path):
    project = release(tmp_path, url, 1)
    project.environment.pop("PYTEST_ADDOPTS", None)  # it turns the plugin of anyio off
    with project.start("pytest", "-q") as tests:
        assert tests.wait(300) == 0
        assert "3 passed" in tests.text()


def test_three_tenants_get_each_page_once_through_kills_and_a_new_version(make_cluster, url, tmp_path):
    (cluster := make_cluster(1)).start()
    old, new = (release(tmp_path, url, version, cluster.at) for version in (1, 2))
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        address = f"http://127.0.0.1:{listener.getsockname()[1]}"
        options = {"headers": {"Connection": "close"}, "timeout": 120, "trust_env": False}
        http = stack.enter_context(httpx.Client(base_url=address, **options))
        db, page = (
            stack.enter_context(quorate.sync.connect(cluster.url)),
            stack.enter_context(browser_page(cluster, http)),
        )

        def serve(project):
            fd = listener.fileno()
            return stack.enter_context(project.start("uvicorn", f"--fd={fd}", "web:api", pass_fds=[fd]))

        def work(project):
            return stack.enter_context(project.start("quorate", "worker", "pipeline"))

        def upload(tenant, page_count):
            return http.post("/documents", json={"tenant": tenant, "page_count": page_count}).json()["id"]

        def kill_after(process, page_count):
            wait_until(lambda: column(url, "SELECT count(*) FROM pages WHERE document = 1")[0] >= page_count)
            os.killpg(process.pid, signal.SIGKILL)

        site, worker = serve(old), work(old)
        assert [upload("large", 60), upload("small", 4), upload("cancelled", 30)] == [1, 2, 3]
        wait_until(lambda: http.get("/tenants/large").json())
        page.call("Page.navigate", url=f"{address}/documents/1")
        kill_after(worker, 8)
        http.post("/documents/3/cancel").raise_for_status()
        worker = work(old)
        kill_after(site, 20)
        serve(new)
        work(new)
        assert upload("small", 5) == 4
        kill_after(worker, 30)
        work(old)
        for document in (1, 2, 4):
            http.post(f"/documents/{document}/approve").raise_for_status()
        page.see("#status", "succeeded")
        wait_until(lambda: not any(version.open_count for version in db.workflow_versions("process")))
        shown = page.run("[...document.querySelectorAll('#read_page li')].map(one => one.textContent)")
        assert sorted(shown) == sorted(f"Page {number} of document 1. " for number in range(1, 61))
        assert http.get("/tenants/small").json() == {"2": "succeeded", "4": "succeeded"}

    pages = "SELECT array[document, count(*), count(DISTINCT number)] FROM pages GROUP BY document ORDER BY document"
    assert column(url, pages) == [[1, 60, 60], [2, 4, 4], [4, 5, 5]]
    assert column(url, "SELECT array[document, cents] FROM bills ORDER BY document") == [[1, 180], [2, 12], [4, 30]]

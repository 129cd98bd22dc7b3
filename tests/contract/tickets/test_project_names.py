"""Production and staging in one cluster, with processes of this release and of the previous one."""

import contextlib
import re

import psycopg
import pytest

import quorate
import quorate.sync
from tests.contract.postgresql.server import new_database
from tests.contract.test_django import wait_until
from tests.contract.tickets.test_django_tickets import MIGRATE, NOTES, Site
from tests.releases.trees import PREVIOUS, environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]

CASES = "from name_cases import *\n"
HOLD = f"{CASES}import time\nwith client().lock('report'):\n    print('holding')\n    time.sleep(300)"


@pytest.fixture
def sites(make_cluster, tmp_path):
    cluster = make_cluster(1)
    cluster.start()
    with contextlib.ExitStack() as stack:
        found = []
        for name in ("shop", "staging"):
            url = stack.enter_context(new_database())
            site = Site(cluster, url, stack.enter_context(psycopg.connect(url, autocommit=True)), tmp_path)
            site.environment |= {"SHOP_DATABASE": f"{cluster.url}/{name}", "WORKFLOWS": "name_cases.deliver"}
            site.sql.execute(NOTES)
            found.append(site)
        yield found


@contextlib.contextmanager
def previous_release(site):
    own = site.environment
    site.environment = own | environment_of(source_tree(PREVIOUS))
    yield
    site.environment = own


@contextlib.contextmanager
def lock_held_by(site):
    with site.start("django", "shell", "-v0", "-c", HOLD) as holder:
        wait_until(lambda: "holding" in holder.text())
        yield


def look(site):
    return site.shell(f"{CASES}look()")


def refusal(site):
    return site.shell(f"{CASES}import quorate\ntry:\n    look()\nexcept quorate.UsageError as error:\n    print(error)")


@pytest.fixture
def command(quorate_command):
    def run(cluster, *args):
        done = quorate_command(*args, "--at", cluster.at)
        return done.stdout + done.stderr

    return run


@pytest.mark.long
def test_two_names_in_a_new_cluster_share_no_service(sites, command):
    production, staging = sites
    for site in sites:
        site.shell(f"{MIGRATE}{CASES}order(1)")
    with production.start("django", "quorate_worker"), staging.start("django", "quorate_worker"):
        wait_until(lambda: production.notes() and staging.notes())
    with lock_held_by(production):
        assert [look(production), look(staging)] == ["shop held", "staging free"]

    assert [production.notes(), staging.notes()] == [["shop 1"], ["staging 1"]]
    assert [site.shell(f"{CASES}print(len(list(client().workflow_runs())))") for site in sites] == ["1", "1"]
    with quorate.sync.connect(production.cluster.url) as db:
        assert {run.address.workflow for run in db.workflow_runs()} == {"deliver", "staging::deliver"}
        for prefix, name in (("", "shop"), ("staging::", "staging")):
            assert [job.payload for job in db.queue(f"{prefix}mails").jobs("ready").jobs] == [name]
            assert [event.payload for event in db.stream(f"{prefix}orders").read()] == [name]
    assert "several projects" not in command(production.cluster, "status")


@pytest.mark.long
def test_the_only_project_of_the_previous_release_keeps_its_keys_although_a_new_one_comes_first(sites):
    production, staging = sites
    with previous_release(production):
        production.shell(f"{MIGRATE}{CASES}write.enqueue('task'); order(1); look()")
        holder = contextlib.ExitStack()
        holder.enter_context(lock_held_by(production))
    with holder:
        assert "quorate cluster owner" in refusal(staging)
        assert [look(production), look(staging)] == ["shop held", "staging free"]
    with production.start("django", "quorate_worker"):
        wait_until(lambda: production.notes() == ["shop 1", "task"])


@pytest.mark.long
def test_a_project_without_tasks_keeps_its_keys_although_a_queue_has_a_colon(sites, command):
    production, _ = sites
    with previous_release(production):
        production.shell(f"{CASES}client().queue('mails:high').put(1); look()")

    assert "quorate cluster owner shop --force" in refusal(production)
    assert "shop is the owner" in command(production.cluster, "cluster", "owner", "shop", "--force")

    assert production.shell(f"{CASES}print(client().queue('mails:high').counts().ready)") == "1"


@pytest.mark.long
def test_nothing_changes_for_several_projects_until_a_command_chooses_the_owner(sites, command):
    production, staging = sites
    for number, site in enumerate(sites):
        with previous_release(site):
            site.shell(f"{MIGRATE}{CASES}write.enqueue('task'); order({number}); look()")
    with contextlib.ExitStack() as stack:
        with previous_release(production):
            stack.enter_context(lock_held_by(production))
        assert look(staging) == "shop held"
        assert "quorate cluster owner" in command(production.cluster, "status")
        assert "has no queue of tasks" in command(production.cluster, "cluster", "owner", "shpo")
        assert "shop is the owner" in command(production.cluster, "cluster", "owner", "shop")
        assert "another project is the owner" in command(production.cluster, "cluster", "owner", "staging")
        assert [look(staging), look(production)] == ["staging free", "shop held"]
    assert "quorate cluster owner" not in command(production.cluster, "status")

    with production.start("django", "quorate_worker") as worker:
        wait_until(lambda: "leaving run 'order-1' to a worker that has its database" in worker.text())
        wait_until(lambda: len(production.notes()) == 2)
    assert production.notes() == ["shop 0", "task"]


@pytest.mark.long
def test_a_worker_runs_a_job_of_another_database_only_from_a_shared_queue(sites):
    production, staging = sites
    production.shell(f"{MIGRATE}{CASES}order(1)")
    staging.environment["SHOP_DATABASE"] = production.environment["SHOP_DATABASE"]
    output = staging.shell(
        f"{MIGRATE}{CASES}import io, logging\nfrom cases import until\n"
        "logging.getLogger('quorate').addHandler(logging.StreamHandler(log := io.StringIO()))\n"
        "mails = client().queue('mails', attempts=1)\n"
        "worker = mails.worker()(lambda job: note('not shared'))\n"
        "until(lambda: 'shared=True' in log.getvalue())\nworker.stop()\nprint(log.getvalue(), mails.counts())\n"
        "client().queue('mails', shared=True).worker()(lambda job: note('shared'))\n"
        "until(lambda: mails.counts().done)"
    )
    assert re.search("shared=True.*failed=0", output, re.DOTALL), "it has used no attempt"
    assert staging.notes() == ["shared"]


def test_apps_with_names_have_their_own_services(make_cluster):
    cluster = make_cluster(1)
    cluster.start()
    apps = [quorate.App(cluster.url + path) for path in ("/shop", "/staging", "")]
    try:
        for number, app in enumerate(apps):
            app.queue("mails").sync.put(number)
        assert [app.queue("mails").sync.counts().ready for app in apps] == [2, 1, 2]
        assert [app.sync.queue_names() for app in apps] == [["mails"], ["mails"], ["mails", "staging::mails"]]
        shop, staging = (app.sync for app in apps[:2])
        with shop.lock("report"), staging.lock("report", wait=False) as held:
            assert held.name == b"staging::report"
        with shop.leadership("cron", "a"), staging.leadership("cron", "b"):
            assert [app.sync.leader("cron") for app in apps] == ["a", "b", "a"]
    finally:
        for app in apps:
            app.close()


@pytest.mark.long
def test_the_login_of_a_project_finds_the_owner_and_reaches_its_own_services(sites, command):
    production, staging = sites
    with previous_release(production):
        production.shell(f"{MIGRATE}{CASES}write.enqueue('task'); look()")
    look(production)
    printed = command(production.cluster, "security", "login", "staging")
    staging.environment |= dict(line.split("=") for line in printed.splitlines() if line.startswith("QUORATE_"))
    staging.shell(f"{MIGRATE}{CASES}order(1)")
    with staging.start("django", "quorate_worker"):
        wait_until(staging.notes)

    assert [look(production), look(staging), staging.notes()] == ["shop free", "staging free", ["staging 1"]]

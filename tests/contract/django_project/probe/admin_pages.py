import io

from django.contrib import admin
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import Permission, User
from django.core.management import call_command
from django.test import Client, TransactionTestCase
from django.urls import path

from probe import tasks
from probe.check_tasks import finished, queue_of, working
from quorate.django import client
from quorate.django.work_admin.sources import JobSource
from quorate.services import operating
from quorate.services.workflows import Failed, signal, workflow

urlpatterns = [path("admin/", admin.site.urls)]
JOBS, RUNS = "/admin/quorate_work/job/", "/admin/quorate_work/run/"


@workflow
async def trip(city: str) -> None:
    await signal("approved")


class Pages(TransactionTestCase):
    databases = "__all__"

    def setUp(self):
        self.user = User.objects.create(username="ann", is_staff=True)
        self.client.force_login(self.user)

    def allow(self, name):
        self.user.user_permissions.add(Permission.objects.get(codename=name))

    def press(self, url, action, one, permission):
        assert self.client.post(url, {"action": action, "id": one}).status_code == 403
        self.allow(permission)
        self.assertContains(self.client.post(url, {"action": action, "id": one}, follow=True), f"{action} 1 ")

    def test_jobs(self):
        with working():
            failed = finished(tasks.divide.enqueue("<b>"))
        waiting, url = tasks.echo.enqueue(), f"{JOBS}?in=test_app:default"
        queue_of().put_many(range(60))
        assert self.client.get(JOBS).status_code == 403
        self.allow("view_job")
        self.assertContains(self.client.get(JOBS), 'state=ready">61<')
        self.assertContains(self.client.get(JOBS), '<td class="workers">0<')
        self.assertContains(page := self.client.get(url), "probe.tasks.divide(&#x27;&lt;b&gt;&#x27;)")
        self.assertNotContains(page, "Retry")
        self.assertContains(self.client.get(f"{url}&id=1"), "return 1 / by")
        after = self.client.get(f"{url}&state=ready").context["after"]
        assert len(self.client.get(f"{url}&state=ready&after={after}").context["rows"]) == 11
        for wrong in ("x", "&id=x", "&id=0", "&id=99", "&state=x", "&after=x"):
            self.assertContains(self.client.get(url + wrong), '<li class="error">')

        self.press(url, "retry", 1, "retry_job")
        self.press(url, "cancel", 2, "cancel_job")

        assert [one.refresh() or one.status for one in (failed, waiting)] == ["READY", "FAILED"]
        assert sorted(LogEntry.objects.values_list("change_message", flat=True)) == ["cancel", "retry"]
        self.assertContains(self.client.get("/admin/"), JOBS)
        (forged := Client(enforce_csrf_checks=True)).force_login(self.user)
        assert forged.post(url, {"action": "cancel", "id": 1}).status_code == 403
        call_command("dumpdata", "--all", stdout=io.StringIO())
        call_command("makemigrations", "--check", stdout=io.StringIO())

    def test_tasks_that_are_removed_without_django_keep_their_results(self):
        """The console and the command line call the same function, with nothing but the queue."""
        waiting, queue = tasks.echo.enqueue("x" * 1_000), queue_of()
        self.allow("view_job")
        url = f"{JOBS}?in=test_app:default"
        self.assertContains(self.client.get(f"{url}&id={waiting.id}"), "x" * 1_000)
        queue._loop.run(operating.cancel_job(queue._inner, queue.id_of(waiting.id), running=False))
        assert (waiting.refresh() or waiting.status, waiting.errors[0].message) == ("FAILED", "the task was cancelled")
        self.assertContains(self.client.get(f"{url}&state=cancelled"), waiting.id)

    def test_only_queues_of_djangos_tasks_have_lists_of_ended_tasks(self):
        """An empty list for a queue of Celery would say that none of its tasks has succeeded."""
        queue_of("celery:mail").put(1)
        counts = JobSource().counts()
        assert [counts[queue_of(name)._inner.name]["successful"] for name in ("default", "celery:mail")] == ["list", ""]

    def test_runs(self):
        self.addCleanup(client().workflow_worker(trip).stop)
        run, url = client().start(trip, "Rome", id="a&b"), f"{RUNS}?in=trip&state=running"
        self.allow("view_run")
        self.assertContains(self.client.get(RUNS), 'state=running">1<')
        self.assertContains(self.client.get(url), "id=a%26b")
        self.press(url, "cancel", run.id, "cancel_run")
        self.assertRaisesMessage(Failed, "Cancelled", run.result, timeout=120)
        self.assertContains(self.client.get(f"{url}&id=a%26b"), "1 approved")
        self.press(url, "retry", run.id, "retry_run")
        assert run.status() == "running"

"""The views, tasks and tests of the project."""

import os

import celery
import pytest
from django.conf import settings
from django.core.cache import cache
from django.db import transaction
from django.db.models import F
from django.db.models.functions import Now
from django.http import JsonResponse
from django.test import TestCase, TransactionTestCase
from django.urls import path
from django.utils.module_loading import import_string
from jobs.models import Album

from quorate.kernel.errors import UsageError
from quorate.races import crash, race

task = import_string(f"{settings.TASK_PACKAGE}.task")
app = celery.Celery()
app.config_from_object("django.conf:settings", namespace="CELERY")


def count(pk, albums=Album.objects):
    [album] = albums.filter(pk=pk).iterator()
    album.done += 1
    album.save()
    return album.done


@transaction.atomic
def view(request, pk):
    albums = Album.objects.select_for_update() if request.POST else Album.objects
    return JsonResponse({"done": count(pk, albums)})


urlpatterns = [path("<int:pk>", view)]


@task
def resize(pk):
    count(pk)


@task
@transaction.atomic
def resize_once(pk):
    count(pk, Album.objects.select_for_update())


@celery.shared_task
def publish(pk):
    count(pk)


def upload(enqueue):
    @transaction.atomic
    def request():
        enqueue(Album.objects.create().pk)

    return request


def expect(verdict, card, text=""):
    assert card.verdict == verdict and text in str(card), str(card)


class Uncommitted(TestCase):
    def test_the_error_names_the_line(self):
        pk = Album.objects.create().pk
        with pytest.raises(UsageError, match=r"proofs.py:\d+, write `class Uncommitted\(TransactionTestCase\):`"):
            race(lambda: count(pk))
        assert Album.objects.get().done == 0


class Inline(TestCase):
    """It has no fixtures, so its transaction hides nothing."""

    def test_a_task_can_come_before_the_commit(self):
        assert not Album.objects.exists()
        expect("refuted", race(upload(resize.enqueue)), "ValueError")
        assert not Album.objects.exists()


class Views(TransactionTestCase):
    def test_a_view_needs_its_lock(self):
        url = f"/{Album.objects.create().pk}"
        expect("refuted", race(*[lambda: self.client.post(url)] * 2))
        expect("held", race(*[lambda: self.client.post(url, {"lock": 1})] * 2))

    def test_a_cache_keeps_a_stale_value(self):
        def change():
            Album.objects.update(done=F("done") + 1)
            cache.delete("done")

        def fill():
            cache.get_or_set("done", lambda: Album.objects.get().done)

        Album.objects.create()
        expect("refuted", race(change, fill, redis=os.environ["KEYS"]), "cache")
        assert cache.get("done") is None

    def test_the_clock_of_the_server_is_not_behind(self):
        def request():
            Album.objects.create()
            assert Album.objects.filter(changed__lte=Now()).exists()

        expect("held", race(request, request, switches=1))


class Tasks(TransactionTestCase):
    def test_a_backend_that_never_runs_tasks(self):
        expect("refuted", race(upload(resize.using(backend="never").enqueue)))

    def test_a_backend_in_the_database_commits_its_tasks(self):
        request = upload(resize.using(backend="table").enqueue)
        expect("held", race(request, invariant=lambda: Album.objects.get().done == 1))

    def test_a_task_is_sent_by_name(self):
        expect("refuted", race(upload(lambda pk: app.send_task("proofs.publish", [pk]))), "ValueError")

    def test_on_commit_ends_the_race_but_a_crash_loses_the_task(self):
        request = upload(publish.delay_on_commit)
        expect("held", race(request, invariant=lambda: Album.objects.get().done == 1))
        expect("refuted", crash(request), "done=0")


class Tickets(TransactionTestCase):
    def test_two_tasks_race(self):
        expect("refuted", race(upload(lambda pk: [resize.enqueue(pk), resize.enqueue(pk)])), "done=1")
        request = upload(lambda pk: [resize_once.enqueue(pk), resize_once.enqueue(pk)])
        expect("held", race(request, invariant=lambda: Album.objects.get().done == 2))

    def test_a_crash_loses_only_the_task_of_a_callback_that_calls_a_helper(self):
        def helper(pk):
            resize_once.enqueue(pk)

        def is_resized():
            return not Album.objects.exclude(done=1)

        upload(resize.enqueue)()  # this binds the database to the cluster of the test
        Album.objects.all().delete()
        proved = upload(lambda pk: transaction.on_commit(lambda: resize_once.enqueue(pk)))
        expect("held", crash(proved, invariant=is_resized))
        expect("refuted", crash(upload(lambda pk: transaction.on_commit(lambda: helper(pk))), invariant=is_resized))

    def test_only_an_atomic_task_writes_once(self):
        upload(resize.enqueue)()  # this binds the database to the cluster of the test
        Album.objects.all().delete()
        expect("held", crash(upload(resize_once.enqueue), invariant=lambda: not Album.objects.exclude(done=1)))
        expect("refuted", crash(upload(resize.enqueue)), "done=2")

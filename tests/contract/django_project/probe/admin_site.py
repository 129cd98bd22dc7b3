"""The admin with some tasks in each state, for a browser."""

from datetime import timedelta

from django.contrib import admin
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import transaction
from django.urls import path
from django.utils import timezone

from probe import tasks
from probe.models import Row
from quorate.django import exactly_once
from quorate.django.tasks.framework import base
from quorate.django.work_admin import admin as pages
from quorate.services import job_searches

urlpatterns = [path("admin/", admin.site.urls)]
# So that a retry of a few jobs needs several requests.
pages._RETRY_S_MAX = 0
job_searches._RETRY_COUNT = 4


@base.task(takes_context=True)
@exactly_once
def charge(context, number):
    Row.objects.create(value=number)
    if context.attempt == 1:
        raise ConnectionError("the bank is closed")


def fill():
    call_command("migrate", run_syncdb=True, verbosity=0)
    User.objects.create_superuser("ann", password="secret")
    with transaction.atomic():
        for number in range(6):
            charge.enqueue(number)
            tasks.divide.enqueue(0)
        for number in range(55):
            tasks.echo.enqueue(f"<b>{number}")
        later = tasks.add_row.using(run_after=timezone.now() + timedelta(days=1)).enqueue(-1)
        return f"{tasks.divide.enqueue(8).id} {later.id}"

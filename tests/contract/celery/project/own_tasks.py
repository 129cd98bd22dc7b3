"""A task of Django's own interface, beside those of Celery."""

import calls
from shop import write

from quorate.django import exactly_once
from quorate.django.tasks.framework import base


@base.task
@exactly_once
def invoice(text):
    write(text)


@base.task
def note(text):
    calls.record(text)

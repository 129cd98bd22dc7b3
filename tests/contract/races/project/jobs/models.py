"""An app with a table, and a backend for tasks that belongs to it."""

from django.conf import settings
from django.db import models
from django.utils.module_loading import import_string


class Album(models.Model):
    done = models.IntegerField(default=0)
    changed = models.DateTimeField(auto_now=True)


class TableBackend(import_string(f"{settings.TASK_PACKAGE}.backends.base.BaseTaskBackend")):
    def enqueue(self, task, args, kwargs):
        raise NotImplementedError("a proof does not call it")

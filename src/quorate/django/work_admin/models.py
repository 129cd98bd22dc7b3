"""Models without tables. Django needs them for permissions, the index of the admin, and its log."""

from django.db import models


class _NoRows(models.Manager[models.Model]):
    """Keeps commands that read all models, such as `dumpdata`, from looking for a table."""

    def get_queryset(self) -> models.QuerySet[models.Model]:
        return super().get_queryset().none()


class _Work(models.Model):
    objects = _NoRows()

    class Meta:
        abstract, managed, base_manager_name = True, False, "objects"
        default_permissions = ("view", "retry", "cancel")


class Job(_Work):
    """A task, or a job of another queue."""


class Run(_Work):
    """A run of a workflow."""

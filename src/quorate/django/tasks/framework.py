"""The tasks framework that the project uses: `django.tasks` of Django 6, or the package django-tasks."""

import importlib
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured


def _package() -> str:
    # The settings, and not `apps`, because tasks may be defined while the apps are loaded.
    is_chosen = any(name.partition(".")[0] == "django_tasks" for name in settings.INSTALLED_APPS)
    if not is_chosen and find_spec("django.tasks"):
        return "django.tasks"
    if find_spec("django_tasks"):
        return "django_tasks"
    raise ImproperlyConfigured("tasks need Django 6, or the package django-tasks: pip install django-tasks")


if TYPE_CHECKING:
    from django.tasks import base, signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
    from django.utils.json import normalize_json

    AnyTask = base.Task[..., Any]
    AnyResult = base.TaskResult[Any, Any]
else:
    _PACKAGE: Final = _package()
    _exceptions: Final = importlib.import_module(f"{_PACKAGE}.exceptions")

    base = importlib.import_module(f"{_PACKAGE}.base")
    signals = importlib.import_module(f"{_PACKAGE}.signals")
    task_backends = importlib.import_module(_PACKAGE).task_backends
    BaseTaskBackend = importlib.import_module(f"{_PACKAGE}.backends.base").BaseTaskBackend
    InvalidTask = getattr(_exceptions, "InvalidTask", None) or _exceptions.InvalidTaskError
    TaskResultDoesNotExist = _exceptions.TaskResultDoesNotExist
    normalize_json = base.normalize_json
    AnyTask = base.Task
    AnyResult = base.TaskResult

"""The backend for Django's tasks framework, on Quorate's queues.

Celery imports the module `tasks` of each installed app, also in a project that lacks this framework. So nothing is
imported before its first use.
"""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.django.tasks.backend import QuorateBackend
    from quorate.django.tasks.immediate import ImmediateBackend
    from quorate.django.tasks.options import Retry, task_options, with_options
    from quorate.django.tasks.reports import report_progress

__all__ = ["ImmediateBackend", "QuorateBackend", "Retry", "report_progress", "task_options", "with_options"]

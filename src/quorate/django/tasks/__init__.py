"""The backend for Django's tasks framework, on Quorate's queues."""

from quorate.django.tasks.backend import QuorateBackend
from quorate.django.tasks.immediate import ImmediateBackend
from quorate.django.tasks.options import Retry, task_options, with_options
from quorate.django.tasks.reports import report_progress

__all__ = ["ImmediateBackend", "QuorateBackend", "Retry", "report_progress", "task_options", "with_options"]

"""The backend for Django's tasks framework, on Quorate's queues."""

from quorate.django.tasks.backend import QuorateBackend
from quorate.django.tasks.immediate import ImmediateBackend

__all__ = ["ImmediateBackend", "QuorateBackend"]

"""The backend for Django's tasks framework, on Quorate's queues."""

from quorate.django.tasks.backend import QuorateBackend

__all__ = ["QuorateBackend"]

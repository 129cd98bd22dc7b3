"""Registers the scheme in each process that imports Kombu, such as `celery -b URL inspect ping` or an exporter.

Kombu has no entry point for transports. It loads only those for serializers, so this is one that has no functions.
"""

from typing import Final

from quorate.api.celery_scheme import register_scheme

SERIALIZER: Final = (None, None, "application/x-quorate-unused")

register_scheme()

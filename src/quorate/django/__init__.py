"""Backends for Django: this package for the database, `cache.QuorateCache` and `tasks.QuorateBackend`."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from quorate.api import SyncDatabase

__all__ = ["client"]


def client() -> "SyncDatabase":
    """Return the client for the cluster of the project's database. The process shares it, so do not close it."""
    from quorate.django.locations import locate_service

    return locate_service("").client
